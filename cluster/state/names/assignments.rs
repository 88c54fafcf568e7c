//! The MX names that each customer puts in its MX records.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use crate::collections::{Sharded, VersionedRow};
use crate::parts::{Reader, Writer};
use crate::table::Table;

/// The MX names of each customer in order of preference, and the number of customers of each name.
#[derive(Debug, Clone, Default)]
pub(crate) struct Assignments {
    rows: Sharded<Arc<str>, Arc<[String]>>,
    counts: Arc<BTreeMap<String, CustomerCount>>,
}

impl Table for Assignments {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        self.rows.save(out)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|row: VersionedRow<String, _>| self.put(&row.key, row.value))
    }

    fn forget_customer(&mut self, customer: &str) {
        self.put(customer, Vec::new());
    }
}

/// How many customers have an MX name, and for how many of them it is the primary.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct CustomerCount {
    all: u64,
    first: u64,
}

impl Assignments {
    /// Returns a customer's MX names in order of preference.
    pub(crate) fn of(&self, customer: &str) -> &[String] {
        self.rows.get(customer).map_or(&[], |row| &row.value)
    }

    /// Returns how many customers are assigned this MX name.
    pub(crate) fn count(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or_default().all
    }

    /// Returns how many customers have this MX name as their primary.
    pub(super) fn count_primary(&self, name: &str) -> u64 {
        self.counts.get(name).copied().unwrap_or_default().first
    }

    /// Returns all customers that have MX names, with those names, sorted by customer ID.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &[String])> {
        self.rows.sorted().into_iter().map(|row| (row.key.as_ref(), row.value.as_ref()))
    }

    /// Replaces a customer's MX names.
    pub(crate) fn put(&mut self, customer: &str, names: Vec<String>) {
        let old = if names.is_empty() {
            self.rows.remove(customer)
        } else {
            self.rows.put(customer.into(), 0, names.as_slice().into())
        };
        let counts = Arc::make_mut(&mut self.counts);
        for (position, name) in names.into_iter().enumerate() {
            let count = counts.entry(name).or_default();
            count.all += 1;
            count.first += u64::from(position == 0);
        }
        for (position, name) in old.iter().flat_map(|row| row.value.iter()).enumerate() {
            if let Some(count) = counts.get_mut(name) {
                count.all -= 1;
                count.first -= u64::from(position == 0);
            }
        }
        counts.retain(|_, count| count.all > 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::testing::restored;

    #[test]
    fn names_are_counted_as_customers_change() {
        let mut table = Assignments::default();
        let names = |names: &[&str]| names.iter().map(ToString::to_string).collect::<Vec<_>>();
        table.put("acme", names(&["a", "b"]));
        table.put("bolt", names(&["b", "c"]));
        table.put("acme", names(&["c", "b"]));
        assert_eq!(["a", "b", "c"].map(|name| table.count(name)), [0, 2, 2]);
        assert_eq!(["a", "b", "c"].map(|name| table.count_primary(name)), [0, 1, 1]);
        table.put("acme", Vec::new());
        assert_eq!(["a", "b", "c"].map(|name| table.count(name)), [0, 1, 1]);
        let copy = restored(&table);
        assert_eq!((copy.of("acme"), copy.of("bolt")), (table.of("acme"), table.of("bolt")));
        assert_eq!(copy.counts, table.counts);
    }
}
