//! Decides whether customers' MX records contain names that a migration retires. Pure.

use std::collections::BTreeSet;
use std::net::IpAddr;

use mxfleet_cluster::{HostId, Migration, MxName, NameStage, State, Survey};

/// The MX names of the fleet, and the addresses of their hosts.
#[derive(Debug)]
pub(super) struct Names {
    retire: Vec<String>,
    introduce: Vec<String>,
    ours: Vec<String>,
    /// Addresses of hosts that have only retired names.
    retired_at: BTreeSet<IpAddr>,
    /// Addresses of hosts that have other names.
    stays_at: BTreeSet<IpAddr>,
}

impl Names {
    pub(super) fn new(state: &State, migration: &Migration) -> Self {
        let is_ours = |row: &&MxName| !matches!(row.stage, NameStage::Removed { .. });
        let is_retired = |row: &&MxName| migration.retire.contains(&row.name);
        let (retired, staying): (Vec<&MxName>, Vec<&MxName>) =
            state.names().iter().filter(is_ours).partition(is_retired);
        let at = |names: &[&MxName]| -> BTreeSet<IpAddr> {
            let hosts: BTreeSet<HostId> =
                names.iter().filter_map(|row| row.desired_host()).collect();
            let hosts = hosts.into_iter().filter_map(|host| state.hosts().get(host));
            hosts.flat_map(|host| host.addresses.iter().copied()).collect()
        };
        let stays_at = at(&staying);
        let retired_at = at(&retired).difference(&stays_at).copied().collect();
        let ours = retired.iter().chain(&staying).map(|row| row.name.clone()).collect();
        let (retire, introduce) = (migration.retire.clone(), migration.introduce.clone());
        Self { retire, introduce, ours, retired_at, stays_at }
    }

    /// Whether a name is an MX name of the fleet.
    pub(super) fn contains(&self, host: &str) -> bool {
        self.ours.iter().any(|name| name == host)
    }

    /// Classify MX records by their hosts, the targets of aliases, and their addresses.
    pub(super) fn classify(&self, hosts: &[String], addresses: &[IpAddr]) -> Records {
        let has = |names: &[String]| names.iter().any(|name| hosts.contains(name));
        let at = |known: &BTreeSet<IpAddr>| addresses.iter().any(|address| known.contains(address));
        let whose = match () {
            () if has(&self.retire) || at(&self.retired_at) => Whose::Old,
            () if has(&self.ours) || at(&self.stays_at) => Whose::Ours,
            () => Whose::Others,
        };
        let adopted = self.introduce.iter().filter(|name| hosts.contains(name));
        Records { whose, adopted: adopted.cloned().collect() }
    }
}

/// The MX records of a domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Records {
    pub(super) whose: Whose,
    /// Names in them that the migration introduces.
    pub(super) adopted: Vec<String>,
}

/// Where the MX records of a domain lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Whose {
    /// To a retired name, at least one of them.
    Old,
    /// To other names of the fleet.
    Ours,
    /// To other servers, or there are no records.
    Others,
}

/// The result for a customer: one domain with a retired name decides it; a domain without an answer
/// makes it unknown.
pub(super) fn summarize(answers: &[Option<Records>], at_ms: u64) -> Survey {
    let any = |whose| answers.iter().flatten().any(|records| records.whose == whose);
    match () {
        () if any(Whose::Old) => Survey::Old { at_ms },
        () if answers.contains(&None) => Survey::Unknown,
        () if any(Whose::Ours) => Survey::Moved { at_ms },
        () => Survey::Elsewhere { at_ms },
    }
}

/// The introduced names in the records of any domain.
pub(super) fn adopted(answers: &[Option<Records>]) -> Vec<String> {
    let names = answers.iter().flatten().flat_map(|records| records.adopted.iter().cloned());
    names.collect::<BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn one_domain_with_a_retired_name_decides_the_result_of_its_customer() {
        let at_ms = 5;
        let records = |whose| Some(Records { whose, adopted: Vec::new() });
        let (old, ours, others) =
            (records(Whose::Old), records(Whose::Ours), records(Whose::Others));
        for (answers, expected) in [
            (vec![], Survey::Elsewhere { at_ms }),
            (vec![others.clone(), others.clone()], Survey::Elsewhere { at_ms }),
            (vec![ours.clone(), others.clone()], Survey::Moved { at_ms }),
            (vec![ours.clone(), None], Survey::Unknown),
            (vec![others, None], Survey::Unknown),
            (vec![None, old, ours], Survey::Old { at_ms }),
        ] {
            assert_eq!(summarize(&answers, at_ms), expected, "{answers:?}");
        }
    }

    #[test]
    fn records_are_classified_by_names_and_addresses() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let known = Names {
            retire: names(&["mx1.test"]),
            introduce: names(&["mx2.test"]),
            ours: names(&["mx1.test", "mx2.test", "mx3.test"]),
            retired_at: [address("192.0.2.1")].into(),
            stays_at: [address("192.0.2.2")].into(),
        };
        for (hosts, addresses, whose, adopted) in [
            (&["mx1.test", "mx2.test"][..], &[][..], Whose::Old, &["mx2.test"][..]),
            (&["mx2.test", "mail.other.example"], &[], Whose::Ours, &["mx2.test"]),
            (&["mx3.test"], &[], Whose::Ours, &[]),
            (&["mail.other.example"], &["198.51.100.1"], Whose::Others, &[]),
            (&["mx3.test", "mail.other.example"], &["192.0.2.1"], Whose::Old, &[]),
            (&["mail.other.example"], &["192.0.2.2"], Whose::Ours, &[]),
            (&[], &["192.0.2.1"], Whose::Old, &[]), // no MX records: the domain's address is used
            (&[], &[], Whose::Others, &[]),
        ] {
            let found: Vec<IpAddr> = addresses.iter().map(|text| address(text)).collect();
            let expected = Records { whose, adopted: names(adopted) };
            assert_eq!(known.classify(&names(hosts), &found), expected, "{hosts:?} {addresses:?}");
        }
    }

    #[test]
    fn a_name_is_adopted_as_soon_as_one_domain_has_it() {
        let records = |whose, has: &[&str]| Some(Records { whose, adopted: names(has) });
        let answers = [records(Whose::Old, &[]), None, records(Whose::Ours, &["mx2.test"])];
        assert_eq!(adopted(&answers), ["mx2.test"]);
    }
}
