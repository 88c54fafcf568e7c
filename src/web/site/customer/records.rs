//! What was found in the DNS of a domain, and what is still to be changed there. Pure.

use mxfleet_admin::domains::OwnershipRow;
use mxfleet_service::mx::advice::{MxRecord, NoOwnServer};
use mxfleet_service::mx::mta_sts::AliasRow;

/// Records that are named at most.
const RECORDS_MAX: usize = 20;

/// The records of a domain.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) mx: Checked,
    /// Whether it is verified; `None` if the lookup took too long.
    pub(super) ownership: Option<OwnershipRow>,
    /// The records that its MTA-STS policy needs.
    pub(super) mta_sts: Vec<AliasRow>,
}

/// The result of a check of a domain's MX records.
#[derive(Debug)]
pub(super) enum Checked {
    Compared(Changes),
    Unusable(NoOwnServer),
    /// Why they must not be changed yet.
    Waiting(String),
    /// Why the lookup failed.
    Failed(String),
}

impl Records {
    pub(super) fn has_wrong_mx(&self) -> bool {
        match &self.mx {
            Checked::Compared(changes) => !changes.is_none(),
            Checked::Unusable(_) => true,
            Checked::Waiting(_) | Checked::Failed(_) => false,
        }
    }
}

/// Lines as a zone file has them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Changes {
    /// What is to be added.
    pub(super) add: Vec<String>,
    /// What is to be taken away.
    pub(super) remove: Vec<String>,
    /// What is right already.
    pub(super) keep: Vec<String>,
}

impl Changes {
    /// From what a domain has now to what it should have. Preferences matter only if the fleet is
    /// its backup MX.
    pub(super) fn between(
        domain: &str,
        now: &[MxRecord],
        wanted: &[MxRecord],
        is_backup: bool,
    ) -> Self {
        let has = |records: &[MxRecord], (preference, name): &MxRecord| {
            records.iter().any(|other| other.1 == *name && (other.0 == *preference || !is_backup))
        };
        let line = |(preference, name): &(u16, String)| {
            format!("{domain}. IN MX {preference} {}", absolute(name))
        };
        let missing = wanted.iter().filter(|record| !has(now, record));
        let extra = now.iter().filter(|record| !has(wanted, record));
        let right = now.iter().filter(|record| has(wanted, record));
        Self {
            keep: right.take(RECORDS_MAX).map(line).collect(),
            add: missing.take(RECORDS_MAX).map(line).collect(),
            remove: extra.take(RECORDS_MAX).map(line).collect(),
        }
    }

    pub(super) fn is_none(&self) -> bool {
        self.add.is_empty() && self.remove.is_empty()
    }
}

/// The null MX (RFC 7505) is the root.
fn absolute(name: &str) -> String {
    format!("{}.", name.escape_debug())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(records: &[(u16, &str)]) -> Vec<(u16, String)> {
        records.iter().map(|&(preference, name)| (preference, name.to_owned())).collect()
    }

    #[test]
    fn each_line_can_be_copied() {
        let wanted = records(&[(10, "mx-c.relay.test"), (20, "mx-b.relay.test")]);
        let now = records(&[(5, "mx-b.relay.test"), (10, "mx-a.relay.test")]);
        let changes = Changes::between("acme.test", &now, &wanted, false);
        assert_eq!(changes.add, ["acme.test. IN MX 10 mx-c.relay.test."]);
        assert_eq!(changes.remove, ["acme.test. IN MX 10 mx-a.relay.test."]);
        assert_eq!(changes.keep, ["acme.test. IN MX 5 mx-b.relay.test."]);
        assert!(Changes::between("acme.test", &wanted, &wanted, false).is_none());
        let null = Changes::between("acme.test", &records(&[(0, "")]), &wanted, false);
        assert_eq!((null.remove, null.add.len()), (vec!["acme.test. IN MX 0 .".to_owned()], 2));
        let many: Vec<_> = (0..90).map(|n| (n, format!("mx{n}.other.test"))).collect();
        let changes = Changes::between("acme.test", &many, &wanted, false);
        assert_eq!((changes.add.len(), changes.remove.len()), (2, RECORDS_MAX));
    }

    #[test]
    fn a_backup_mx_that_is_ahead_gets_another_preference() {
        let now = records(&[(10, "mx-a.relay.test"), (20, "mail.acme.test")]);
        let wanted = records(&[(20, "mail.acme.test"), (30, "mx-a.relay.test")]);
        let changes = Changes::between("acme.test", &now, &wanted, true);
        assert_eq!(changes.add, ["acme.test. IN MX 30 mx-a.relay.test."]);
        assert_eq!(changes.remove, ["acme.test. IN MX 10 mx-a.relay.test."]);
    }
}
