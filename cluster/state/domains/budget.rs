//! Each customer's budget of bytes for its domains, with their sender rules and recipient lists.
//!
//! Every host keeps domains, sender rules and recipient lists in memory and writes them into each
//! snapshot. A customer's other data has a small fixed size, or is learned and has limits of its
//! own.

use compact_str::CompactString;
use mxfleet_util::codec;

use super::Domain;
use crate::CommandError;
use crate::collections::Sharded;
use crate::settings::Settings;
use crate::settings::customer::BUDGET_MIB;

/// The memory that a domain's row takes in addition to its encoded values.
const ROW_OVERHEAD_BYTES: u64 = 256;
/// The memory that a sender rule takes in addition to its encoded values.
const RULE_OVERHEAD_BYTES: u64 = 64;
/// The budget of all customers together, in MiB. It keeps a snapshot small enough to be sent.
const TOTAL_MIB_MAX: u64 = 2048;

/// The bytes that each customer uses of its budget, derived from the domains, the recipient lists
/// and the settings.
#[derive(Debug, Clone)]
pub(crate) struct Budgets {
    budget_mib: u64,
    all: u64,
    customers: Sharded<CompactString, u64>,
    /// The size of each domain's recipient list.
    lists: Sharded<CompactString, u64>,
}

impl Default for Budgets {
    fn default() -> Self {
        let (all, customers, lists) = Default::default();
        Self { budget_mib: Settings::default().get(BUDGET_MIB), all, customers, lists }
    }
}

impl Budgets {
    pub(crate) fn read_settings(&mut self, settings: &Settings) {
        self.budget_mib = settings.get(BUDGET_MIB);
    }

    /// Checks that replacing the row `old` with `new` stays within the budgets.
    pub(super) fn check_row(&self, old: Option<&Domain>, new: &Domain) -> Result<(), CommandError> {
        let freed = old.filter(|old| old.customer == new.customer).map_or(0, |old| self.size(old));
        self.check(&new.customer, self.size(new).saturating_sub(freed))
    }

    /// Checks that a recipient list of `bytes` bytes for this domain stays within the budgets.
    pub(super) fn check_list(&self, row: &Domain, bytes: u64) -> Result<(), CommandError> {
        self.check(&row.customer, bytes.saturating_sub(self.list_bytes(row)))
    }

    /// Checks that `growth` more bytes fit into the customer's budget and the total budget. Only
    /// growth is refused, so a customer beyond a lowered budget can still clean up.
    fn check(&self, customer: &str, growth: u64) -> Result<(), CommandError> {
        let exceeds = |used: u64, mib: u64| growth > 0 && used + growth > mib << 20;
        let what = "the domains, sender rules and recipient lists";
        if exceeds(self.used(customer), self.budget_mib) {
            return Err(CommandError::OverBudget(format!(
                "{what} of customer {customer} would exceed its budget of {} MiB",
                self.budget_mib
            )));
        }
        if exceeds(self.all, TOTAL_MIB_MAX) {
            return Err(CommandError::OverBudget(format!(
                "{what} of all customers would take more than {TOTAL_MIB_MAX} MiB"
            )));
        }
        Ok(())
    }

    pub(super) fn add(&mut self, row: &Domain) {
        self.charge(&row.customer, 0, self.size(row));
    }

    pub(super) fn remove(&mut self, row: &Domain) {
        self.charge(&row.customer, self.size(row), 0);
    }

    pub(super) fn set_list(&mut self, row: &Domain, bytes: u64) {
        self.charge(&row.customer, self.list_bytes(row), bytes);
        set(&mut self.lists, &row.name, bytes);
    }

    fn charge(&mut self, customer: &str, old: u64, new: u64) {
        self.all = self.all + new - old;
        let used = self.used(customer) + new - old;
        set(&mut self.customers, customer, used);
    }

    fn used(&self, customer: &str) -> u64 {
        self.customers.get(customer).map_or(0, |row| row.value)
    }

    fn list_bytes(&self, row: &Domain) -> u64 {
        self.lists.get(row.name.as_str()).map_or(0, |list| list.value)
    }

    /// Returns the bytes that a domain counts, with its sender rules and its recipient list.
    pub(crate) fn size(&self, row: &Domain) -> u64 {
        let encoded = codec::size(row).unwrap_or_default(); // texts and numbers always encode
        ROW_OVERHEAD_BYTES
            + encoded as u64
            + RULE_OVERHEAD_BYTES * row.senders.len() as u64
            + self.list_bytes(row)
    }
}

fn set(table: &mut Sharded<CompactString, u64>, key: &str, bytes: u64) {
    match bytes {
        0 => table.remove(key),
        _ => table.put(key.into(), 0, bytes),
    };
}
