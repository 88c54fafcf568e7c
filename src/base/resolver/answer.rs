//! Finds the answer to a question in the responses of name servers. Pure.

use std::net::IpAddr;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use hickory_proto::rr::RecordType;

use super::wire::{Data, Response};

/// Maximum time in the cache, so that operators who repair a zone do not wait longer.
const TTL_MAX: Duration = Duration::from_hours(1);
/// Maximum time of negative answers, which are more likely to be repaired.
const NEGATIVE_TTL_MAX: Duration = Duration::from_mins(5);
/// Minimum time of negative answers. Without an SOA record they have no TTL, and would be repeated
/// for each connection.
const NEGATIVE_TTL_MIN: Duration = Duration::from_secs(5);
/// Aliases that are followed, as in BIND. A longer chain, or a loop, leads to no records.
const ALIASES_MAX: usize = 16;
/// What an allocator may add to a string.
const ALLOCATION_BYTES: usize = 32;

/// The records of one name and type.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Answer {
    /// The targets of the aliases that lead to the records.
    pub(super) aliases: Vec<String>,
    pub(super) records: Vec<Data>,
    /// The name does not exist, for any type (NXDOMAIN).
    pub(super) is_missing: bool,
}

impl Answer {
    /// Add what a response contains about `name`. If the last alias has neither records nor a proof
    /// that there are none, the result is its target, which must be looked up.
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
                Data::Alias(target) if record.owner == name => Some(target),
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
        self.select(|data| if let Data::Address(ip) = data { Some(*ip) } else { None })
    }

    /// The records for which `wanted` has a value.
    pub(super) fn select<T>(&self, wanted: impl Fn(&Data) -> Option<T>) -> Vec<T> {
        self.records.iter().filter_map(wanted).collect()
    }

    /// The memory that it refers to.
    pub(super) fn bytes(&self) -> usize {
        let texts = self.records.iter().filter_map(|data| match data {
            Data::Alias(text) | Data::Exchanger(_, text) | Data::Name(text) | Data::Text(text) => {
                Some(text)
            }
            Data::Address(_) | Data::Authority(_) | Data::Other => None,
        });
        let texts = texts.chain(&self.aliases).map(|text| text.capacity() + ALLOCATION_BYTES);
        texts.sum::<usize>()
            + self.records.capacity() * size_of::<Data>()
            + self.aliases.capacity() * size_of::<String>()
    }
}

/// How long a response is valid.
pub(super) fn ttl(response: &Response) -> Duration {
    let seconds = |ttl: u32| Duration::from_secs(ttl.into());
    match response.answers.iter().map(|record| record.ttl).min() {
        Some(ttl) => seconds(ttl).min(TTL_MAX),
        None => seconds(negative_ttl(response).unwrap_or_default())
            .clamp(NEGATIVE_TTL_MIN, NEGATIVE_TTL_MAX),
    }
}

/// RFC 2308 section 5.
fn negative_ttl(response: &Response) -> Option<u32> {
    response.authorities.iter().find_map(|record| match record.data {
        Data::Authority(minimum) => Some(record.ttl.min(minimum)),
        _ => None,
    })
}
