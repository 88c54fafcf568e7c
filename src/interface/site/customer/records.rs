//! What is still to be changed in a domain's MX records. Pure.

use crate::service::mx::advice::MxRecord;

/// Records that are named at most.
const RECORDS_MAX: usize = 20;

/// Lines as a zone file has them.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Changes {
    /// What is to be added.
    pub(super) add: Vec<String>,
    /// What is to be taken away.
    pub(super) remove: Vec<String>,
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
        Self {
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
