//! Extracts the answer to a DNS question from the responses of name servers.

use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use super::wire::{RecordData, Response};

/// The longest time that an answer is cached, so that the repair of a zone takes effect within this
/// time.
const TTL_MAX: Duration = Duration::from_hours(1);
/// The longest time that a negative answer is cached. Missing records are more likely to be
/// repaired than others.
const NEGATIVE_TTL_MAX: Duration = Duration::from_mins(5);
/// The shortest time that a negative answer is cached. Without an SOA record it has no TTL, and the
/// query would be repeated for each connection.
pub const NEGATIVE_TTL_MIN: Duration = Duration::from_secs(5);
/// The maximum number of CNAME records that are followed, as in BIND. A longer chain, or a loop,
/// yields no records.
const ALIASES_MAX: usize = 16;
/// The estimated allocator overhead for each string.
const ALLOCATION_OVERHEAD_BYTES: usize = 32;

/// The DNS records of one name and type.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Answer {
    /// The targets of the CNAME records that were followed to reach the records.
    pub(super) aliases: Vec<String>,
    pub(super) records: Vec<RecordData>,
    /// Whether the name does not exist at all (NXDOMAIN).
    pub(super) is_missing: bool,
}

impl Answer {
    /// Adds a response's aliases and records for `name`. Returns the target of the last alias if it
    /// must be looked up next, because the response has neither its records nor a proof that there
    /// are none.
    pub(super) fn add(
        &mut self,
        mut response: Response,
        mut name: String,
        kind: RecordType,
    ) -> Option<String> {
        let before = self.aliases.len();
        loop {
            let own = response.answers.extract_if(.., |r| r.kind == kind && r.owner == name);
            self.records = own.map(|record| record.data).collect();
            if !self.records.is_empty() || self.aliases.len() == ALIASES_MAX {
                return None;
            }
            let target = response.answers.iter().find_map(|record| match &record.data {
                RecordData::Alias(target) if record.owner == name => Some(target),
                _ => None,
            });
            let Some(target) = target else { break };
            name.clone_from(target);
            self.aliases.push(name.clone());
        }
        let is_nxdomain = response.code == ResponseCode::NXDomain;
        self.is_missing = is_nxdomain && self.aliases.is_empty();
        let is_proven = is_nxdomain || negative_ttl(&response).is_some();
        (self.aliases.len() > before && !is_proven).then_some(name)
    }

    pub(super) fn addresses(&self) -> Vec<IpAddr> {
        self.select(|data| if let RecordData::Address(ip) = data { Some(*ip) } else { None })
    }

    /// Returns the values that `wanted` extracts from the records.
    pub(super) fn select<T>(&self, wanted: impl Fn(&RecordData) -> Option<T>) -> Vec<T> {
        self.records.iter().filter_map(wanted).collect()
    }

    /// Estimates the heap memory that this answer uses.
    pub(super) fn heap_bytes(&self) -> usize {
        let texts = self.records.iter().filter_map(|data| match data {
            RecordData::Alias(text)
            | RecordData::Exchanger(_, text)
            | RecordData::Name(text)
            | RecordData::Text(text) => Some(text),
            RecordData::Address(_) | RecordData::Authority(_) | RecordData::Other => None,
        });
        let texts =
            texts.chain(&self.aliases).map(|text| text.capacity() + ALLOCATION_OVERHEAD_BYTES);
        texts.sum::<usize>()
            + self.records.capacity() * size_of::<RecordData>()
            + self.aliases.capacity() * size_of::<String>()
    }
}

/// Returns how long a response may be cached. Behind aliases, an answer can have records and still
/// be negative (RFC 2308 section 2.1).
pub(super) fn ttl(response: &Response) -> Duration {
    let seconds = |ttl: u32| Duration::from_secs(ttl.into());
    let of_records = response.answers.iter().map(|record| seconds(record.ttl)).min();
    let is_missing = of_records.is_none() || response.code == ResponseCode::NXDomain;
    let of_absence = negative_ttl(response).or(is_missing.then_some(0));
    let of_absence = of_absence.map(|ttl| seconds(ttl).clamp(NEGATIVE_TTL_MIN, NEGATIVE_TTL_MAX));
    of_records.into_iter().chain(of_absence).fold(TTL_MAX, Duration::min)
}

/// Returns the TTL of a negative answer, in seconds, from its SOA record (RFC 2308 section 5).
fn negative_ttl(response: &Response) -> Option<u32> {
    response.authorities.iter().find_map(|record| match record.data {
        RecordData::Authority(minimum) => Some(record.ttl.min(minimum)),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::super::wire::ResourceRecord;
    use super::*;

    #[test]
    fn a_name_that_is_missing_behind_an_alias_is_cached_like_any_missing_name() {
        let record =
            |ttl, data| ResourceRecord { owner: String::new(), kind: RecordType::A, ttl, data };
        for (code, alias_ttl, minimum, expected) in [
            (ResponseCode::NXDomain, 3600, Some(7), 7),
            (ResponseCode::NoError, 3600, Some(7), 7),
            (ResponseCode::NXDomain, 3600, Some(9999), 300),
            (ResponseCode::NXDomain, 3600, None, 5),
            (ResponseCode::NXDomain, 2, Some(7), 2),
            (ResponseCode::NoError, 3600, None, 3600),
        ] {
            let answers = vec![record(alias_ttl, RecordData::Alias(String::new()))];
            let authorities = Vec::from_iter(minimum.map(|n| record(n, RecordData::Authority(n))));
            let response =
                Response { code, is_competent: true, question: None, answers, authorities };
            assert_eq!(ttl(&response).as_secs(), expected, "{response:?}");
        }
    }
}
