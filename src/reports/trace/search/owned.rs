//! Limits a search to the mail of a customer. On one day, a domain may have had several customers.

use mxfleet_cluster::wildcard_parent;
use rusqlite::Connection;

use super::super::days::DAY_US;
use super::super::record::OwnDomain;
use super::{list, word};

/// The domains that belonged to a customer on one day.
#[derive(Default)]
pub(super) struct Owned {
    /// Their rows.
    pub(super) ids: Vec<i64>,
    /// Those of wildcards among them.
    pub(super) wildcards: Vec<i64>,
    /// The periods of those that belonged to somebody else for a part of the day.
    periods: Vec<(i64, u64, u64)>,
}

impl Owned {
    pub(super) fn find(
        db: &Connection,
        start_us: u64,
        domains: &[OwnDomain],
    ) -> rusqlite::Result<Self> {
        let mut owned = Self::default();
        let end_us = start_us + DAY_US;
        for domain in domains {
            let OwnDomain { name, since_us, until_us } = domain;
            if *since_us >= end_us || *until_us <= start_us {
                continue;
            }
            let Some(id) = word(db, name)? else { continue };
            owned.ids.push(id);
            owned.wildcards.extend(wildcard_parent(name).map(|_| id));
            if *since_us > start_us || *until_us < end_us {
                owned.periods.push((id, *since_us, *until_us));
            }
        }
        owned.ids.dedup(); // the periods of a domain follow each other
        Ok(owned)
    }

    /// The condition for a recipient's address `a`. `row`: a column with its row, if that is not
    /// its domain. `at`: a column with a time, and `stored` converts microseconds since 1970 to its
    /// values.
    pub(super) fn condition(&self, row: &str, at: &str, stored: impl Fn(u64) -> i64) -> String {
        let row = format!("ifnull({row}, a.domain)");
        let owned = format!(" AND {row} IN ({})", list(&self.ids));
        if self.periods.is_empty() {
            return owned;
        }
        let ids: Vec<i64> = self.periods.iter().map(|(id, ..)| *id).collect();
        let periods = self.periods.iter();
        let rows = periods
            .map(|(id, since, until)| format!("({id},{},{})", stored(*since), stored(*until)));
        format!(
            "{owned} AND ({row} NOT IN ({}) OR EXISTS (SELECT 1 FROM (VALUES {}) \
             WHERE column1 = {row} AND {at} >= column2 AND {at} < column3))",
            list(&ids),
            rows.collect::<Vec<_>>().join(",")
        )
    }
}
