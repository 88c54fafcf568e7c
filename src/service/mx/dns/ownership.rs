//! Decides which DNS records the fleet may change. A new MX name can already have foreign records,
//! such as those of a web site or a name server, and any name can have foreign TXT records. This
//! module does no I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::rr::RecordType;
use mxfleet_state::State;
use mxfleet_state::names::NameStage;

use super::sets::{Data, RecordSet, RecordSets, SetName};

/// The prefix of the MTA-STS TXT record (RFC 8461 section 3.1), the only permanent TXT record of
/// the fleet.
const MTA_STS_PREFIX: &str = "v=STSv1";

/// The facts that distinguish the fleet's DNS records from foreign records.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    /// Names that the fleet has not published yet.
    new: BTreeSet<String>,
    /// Addresses of the fleet's hosts.
    addresses: BTreeSet<IpAddr>,
    /// The prefix of the TXT records that belong to the fleet.
    text: String,
}

impl Ownership {
    pub(super) fn of(state: &State) -> Self {
        let new = state
            .names()
            .iter()
            .filter(|row| row.stage == NameStage::Planned && row.observed_host.is_none());
        Self {
            new: new.map(|row| row.name.clone()).collect(),
            addresses: state
                .hosts()
                .iter()
                .flat_map(|host| host.addresses.iter().copied())
                .collect(),
            text: MTA_STS_PREFIX.to_owned(),
        }
    }

    /// Claims only the TXT record `text` for the fleet, because other ACME clients may use the same
    /// name.
    pub(super) fn of_text(text: &str) -> Self {
        Self { text: text.to_owned(), ..Self::default() }
    }

    /// Returns the desired record sets plus the foreign TXT records found at any server. Sets with
    /// such records keep their observed TTL.
    pub(super) fn with_foreign_texts<'a>(
        &self,
        desired: &RecordSets,
        observed: impl Iterator<Item = (&'a SetName, &'a RecordSet)>,
    ) -> RecordSets {
        let mut sets = desired.clone();
        for (name, found) in observed {
            let Some(set) = sets.get_mut(name) else { continue };
            for data in &found.data {
                if matches!(data, Data::Text(text) if !text.starts_with(&self.text)) {
                    set.data.insert(data.clone());
                    set.ttl_s = found.ttl_s;
                }
            }
        }
        sets
    }

    /// Returns the foreign records found in the `sets` of one name as text, or `None` if there are
    /// none.
    pub(super) fn describe_foreign(&self, sets: &[SetName], found: &RecordSets) -> Option<String> {
        let set = |name: &SetName| found.get(name).filter(|is| self.is_foreign(name, is));
        let theirs: BTreeSet<String> =
            sets.iter().filter_map(set).flat_map(|is| &is.data).map(ToString::to_string).collect();
        (!theirs.is_empty()).then(|| theirs.into_iter().collect::<Vec<_>>().join(" "))
    }

    /// Removes from `found` the foreign records of new names that are no longer to be published.
    /// These records then stay in DNS, as do the TLSA records of such a name.
    pub(super) fn ignore_foreign(&self, desired: &RecordSets, found: &mut RecordSets) {
        let stays = |(name, set): (&SetName, &RecordSet)| {
            (!set.data.is_empty()).then(|| name.mx_name().to_owned())
        };
        let stay: BTreeSet<String> = desired.iter().filter_map(stays).collect();
        let taken = found.iter().filter(|(name, is)| self.is_foreign(name, is));
        let taken: BTreeSet<String> = taken.map(|(name, _)| name.mx_name().to_owned()).collect();
        for (name, is) in found {
            if !stay.contains(name.mx_name()) && taken.contains(name.mx_name()) {
                *is = RecordSet::default();
            }
        }
    }

    fn is_foreign(&self, name: &SetName, is: &RecordSet) -> bool {
        if name.kind == RecordType::TXT {
            return is.data.iter().any(|data| !matches!(data, Data::Text(_))); // such as an alias
        }
        let is_ours =
            |data: &Data| matches!(data, Data::Address(ip) if self.addresses.contains(ip));
        let is_address = [RecordType::A, RecordType::AAAA].contains(&name.kind);
        is_address && self.new.contains(&name.name) && !is.data.iter().all(is_ours)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, kind: RecordType, addresses: &[&str]) -> (SetName, RecordSet) {
        let data = addresses.iter().map(|text| Data::Address(text.parse().unwrap())).collect();
        (SetName { name: name.to_owned(), kind }, RecordSet { ttl_s: 60, data })
    }

    #[test]
    fn only_new_names_can_have_foreign_records() {
        let ownership = Ownership {
            new: BTreeSet::from(["mx-a.relay.test".to_owned()]),
            addresses: BTreeSet::from(["192.0.2.1".parse().unwrap()]),
            ..Ownership::default()
        };
        for (name, addresses, expected) in [
            ("mx-a.relay.test", &["192.0.2.9"][..], Some("192.0.2.9")),
            ("mx-a.relay.test", &["192.0.2.1"], None),
            ("mx-a.relay.test", &[], None),
            ("mx-b.relay.test", &["192.0.2.9"], None),
        ] {
            let (name, is) = set(name, RecordType::A, addresses);
            let foreign = ownership.describe_foreign(
                std::slice::from_ref(&name),
                &RecordSets::from([(name.clone(), is)]),
            );
            assert_eq!(foreign.as_deref(), expected, "{addresses:?}");
        }
    }

    #[test]
    fn foreign_records_stay_when_a_new_name_is_removed() {
        let name = "mx-a.relay.test";
        let ownership =
            Ownership { new: BTreeSet::from([name.to_owned()]), ..Ownership::default() };
        let found = RecordSets::from([set(name, RecordType::A, &["192.0.2.9"])]);
        for (desired, left) in [(&[][..], 0), (&["192.0.2.1"][..], 1)] {
            let mut found = found.clone();
            let desired = RecordSets::from([set(name, RecordType::A, desired)]);
            ownership.ignore_foreign(&desired, &mut found);
            assert_eq!(found.values().map(|is| is.data.len()).sum::<usize>(), left);
        }
    }
}
