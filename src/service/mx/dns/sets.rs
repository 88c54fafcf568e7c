//! The desired and observed DNS record sets of MX names. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use data_encoding::HEXLOWER;
use hickory_proto::rr::rdata::tlsa::{CertUsage, Matching, Selector};
use hickory_proto::rr::rdata::{A, AAAA, CNAME, TLSA, TXT};
use hickory_proto::rr::{Name, RData, RecordType};
use mxfleet_state::names::NameStage;
use mxfleet_state::{State, settings};
use mxfleet_util::UnixTime;

use crate::mx::records::{RecordData, desired_records, mx_name_of, tlsa_owner};

/// The owner and type of a record set.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SetName {
    /// The MX name, or a name below it.
    pub(super) name: String,
    pub(super) kind: RecordType,
}

impl SetName {
    /// Returns the MX name that the record set belongs to.
    pub(super) fn mx_name(&self) -> &str {
        mx_name_of(&self.name)
    }
}

/// The TTL and data of the DNS records with one name and type (an RRset). The data is empty if
/// there are no such records.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct RecordSet {
    pub(super) ttl_s: u32,
    pub(super) data: BTreeSet<Data>,
}

impl RecordSet {
    /// Returns whether both sets have the same records and, unless they are empty, the same TTL.
    pub(super) fn is_same_as(&self, other: &Self) -> bool {
        self.data == other.data && (self.data.is_empty() || self.ttl_s == other.ttl_s)
    }
}

/// The data of a DNS record (RDATA).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Data {
    Address(IpAddr),
    /// A TLSA record has a usage, a selector, a matching type and data. The fleet publishes
    /// [`Data::key`].
    Tlsa(u8, u8, u8, Vec<u8>),
    /// A TXT record has its strings joined into one.
    Text(String),
    /// A CNAME record points to the given name.
    Alias(String),
    /// A record of a type that the fleet never publishes is kept as text.
    Other(String),
}

pub(super) type RecordSets = BTreeMap<SetName, RecordSet>;

/// The maximum length of one string in a TXT record (RFC 1035 section 3.3).
const STRING_BYTES_MAX: usize = 255;
/// The types of the address records of an MX name.
const ADDRESS_TYPES: [RecordType; 2] = [RecordType::A, RecordType::AAAA];

impl Data {
    /// Creates the data of a `TLSA 3 1 1` record from the SHA-256 hash of a public key (RFC 7671
    /// section 5.1).
    pub(super) fn key(hash: [u8; 32]) -> Self {
        let (usage, selector, matching) = (CertUsage::DaneEe, Selector::Spki, Matching::Sha256);
        Self::Tlsa(usage.into(), selector.into(), matching.into(), hash.to_vec())
    }

    pub(super) fn of(data: &RData) -> Self {
        match data {
            RData::A(A(ip)) => Self::Address((*ip).into()),
            RData::AAAA(AAAA(ip)) => Self::Address((*ip).into()),
            RData::TLSA(TLSA { cert_usage, selector, matching, cert_data, .. }) => Self::Tlsa(
                (*cert_usage).into(),
                (*selector).into(),
                (*matching).into(),
                cert_data.clone(),
            ),
            RData::TXT(text) => String::from_utf8(text.txt_data.concat())
                .map_or_else(|_| Self::Other(text.to_string()), Self::Text),
            RData::CNAME(CNAME(name)) => Self::Alias(name.to_ascii()),
            other => Self::Other(other.to_string()),
        }
    }

    /// Converts the data for a dynamic update. Returns `None` for types that the fleet never
    /// publishes.
    pub(super) fn to_rdata(&self) -> Option<RData> {
        match self {
            Self::Address(IpAddr::V4(ip)) => Some(RData::A(A(*ip))),
            Self::Address(IpAddr::V6(ip)) => Some(RData::AAAA(AAAA(*ip))),
            Self::Tlsa(usage, selector, matching, data) => Some(RData::TLSA(TLSA::new(
                (*usage).into(),
                (*selector).into(),
                (*matching).into(),
                data.clone(),
            ))),
            Self::Text(text) => {
                let strings = text.as_bytes().chunks(STRING_BYTES_MAX);
                TXT::try_new(strings).ok().map(RData::TXT)
            }
            Self::Alias(name) => Name::from_ascii(name).ok().map(|name| RData::CNAME(CNAME(name))),
            Self::Other(_) => None,
        }
    }
}

impl std::fmt::Display for Data {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Address(ip) => ip.fmt(f),
            Self::Tlsa(usage, selector, matching, data) => {
                write!(f, "{usage} {selector} {matching} {}", HEXLOWER.encode(data))
            }
            Self::Text(text) | Self::Other(text) => text.fmt(f),
            Self::Alias(name) => write!(f, "an alias of {name}"),
        }
    }
}

/// Returns the desired record sets at `now`, with empty sets for names that must not be in DNS.
pub(super) fn desired_sets(state: &State, now: UnixTime) -> RecordSets {
    let mut sets = RecordSets::new();
    // If `mx.tlsa` is `ignore`, third parties may publish TLSA records, so the fleet leaves them
    // alone.
    let with_keys = state.settings().get(settings::mx::TLSA) != settings::TlsaMode::Ignore;
    for row in state.names().iter() {
        let is_removed = matches!(row.stage, NameStage::Removed { .. });
        let is_published = row.observed_host.is_some() || row.is_moving(now);
        if !is_removed && is_published && !state.names().is_unmanaged(row, now) {
            for kind in ADDRESS_TYPES {
                sets.insert(SetName { name: row.name.clone(), kind }, RecordSet::default());
            }
            if with_keys {
                let name = tlsa_owner(&row.name);
                sets.insert(SetName { name, kind: RecordType::TLSA }, RecordSet::default());
            }
        }
    }
    for record in desired_records(state, now) {
        let (kind, data) = match record.data {
            RecordData::Address(ip @ IpAddr::V4(_)) => (RecordType::A, Data::Address(ip)),
            RecordData::Address(ip @ IpAddr::V6(_)) => (RecordType::AAAA, Data::Address(ip)),
            RecordData::Key(hash) => (RecordType::TLSA, Data::key(hash)),
            RecordData::Text(text) => (RecordType::TXT, Data::Text(text)),
        };
        let set = sets.entry(SetName { name: record.name, kind }).or_default();
        set.ttl_s = record.ttl_s;
        set.data.insert(data);
    }
    sets
}

/// Returns the observed record sets that differ from the desired sets, each with a description.
pub(super) fn differences(desired: &RecordSets, observed: &RecordSets) -> Vec<(SetName, String)> {
    let mut differences = Vec::new();
    for (name, expected) in desired {
        let Some(found) = observed.get(name) else { continue };
        if !expected.is_same_as(found) {
            differences.push((name.clone(), describe(name, expected, found)));
        }
    }
    differences
}

/// Describes how the record set `found` differs from `expected`, for logs and errors.
pub(super) fn describe(name: &SetName, expected: &RecordSet, found: &RecordSet) -> String {
    format!(
        "{} {} is {}, expected {}",
        name.name,
        name.kind,
        format_set(found),
        format_set(expected)
    )
}

/// Formats the data and the TTL of a record set, for logs and errors.
pub(super) fn format_set(set: &RecordSet) -> String {
    if set.data.is_empty() {
        return "nothing".to_owned();
    }
    let data: Vec<String> = set.data.iter().map(ToString::to_string).collect();
    format!("{} with TTL {}", data.join(" "), set.ttl_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ttl_s: u32, addresses: &[&str]) -> RecordSet {
        let data = addresses.iter().map(|text| Data::Address(text.parse().unwrap())).collect();
        RecordSet { ttl_s, data }
    }

    #[test]
    fn data_survives_the_wire_format() {
        for data in [
            Data::Address("192.0.2.1".parse().unwrap()),
            Data::Address("2001:db8::1".parse().unwrap()),
            Data::key([7; 32]),
            Data::Tlsa(2, 0, 1, vec![9; 32]), // published by others
            Data::Text("token".to_owned()),
            Data::Text("long".repeat(100)),
            Data::Alias("other.relay.test.".to_owned()),
        ] {
            assert_eq!(Data::of(&data.to_rdata().unwrap()), data);
        }
    }

    #[test]
    fn a_set_differs_by_its_data_or_its_time_to_live() {
        let name = || SetName { name: "mx-a.relay.test".to_owned(), kind: RecordType::A };
        let sets = |set: RecordSet| RecordSets::from([(name(), set)]);
        let differ = |a: RecordSet, b: RecordSet| differences(&sets(a), &sets(b)).len();
        assert_eq!(differ(set(60, &["192.0.2.1"]), set(60, &["192.0.2.1"])), 0);
        assert_eq!(differ(set(60, &["192.0.2.1"]), set(30, &["192.0.2.1"])), 1);
        assert_eq!(differ(set(60, &["192.0.2.1"]), set(60, &["192.0.2.2"])), 1);
        assert_eq!(differ(set(0, &[]), set(60, &[])), 0);
        let nothing = sets(RecordSet::default());
        let words = differences(&sets(set(60, &["192.0.2.1"])), &nothing).remove(0).1;
        assert_eq!(words, "mx-a.relay.test A is nothing, expected 192.0.2.1 with TTL 60");
    }
}
