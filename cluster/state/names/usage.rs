//! The MX names that customers really have in their MX records.
//!
//! A customer is assigned the MX names that it already uses, so nobody has to change records that
//! work. If those are too few, it is advised to add others.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{MxName, NameStage, NamesView};
use crate::collections::Sharded;
use crate::table::{Table, TableCommand, save_fields};
use crate::{CommandError, CommandResult, State};

/// The most MX names that are recorded as used by one customer. All of a customer's domains
/// together rarely have ten.
pub const USED_NAMES_MAX: usize = 64;
/// The cluster version from which a customer that uses too few names is assigned further ones.
const COMPLETED_SINCE: u16 = 19;

/// The names that a survey found in the MX records of a customer's domains.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedNames {
    /// The customer's ID.
    pub customer: String,
    /// The MX names that were found, in order of preference; at most [`USED_NAMES_MAX`].
    pub names: Vec<String>,
    /// Whether an MX lookup failed, so that the customer may use further names.
    pub is_incomplete: bool,
}

/// What is known about a customer's MX records.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Usage {
    /// The fleet's names in the customer's MX records, in order of preference.
    pub(crate) names: Vec<String>,
    /// Whether an MX lookup for the customer failed in the last survey.
    pub(crate) is_incomplete: bool,
    /// Whether an operator has assigned names that the customer's MX records do not have yet.
    is_overruled: bool,
}

/// What is known about each customer's MX records, keyed by customer ID.
#[derive(Debug, Clone, Default)]
pub(crate) struct Usages(Sharded<Arc<str>, Arc<Usage>>);

impl Table for Usages {
    save_fields!(0);

    fn forget_customer(&mut self, customer: &str) {
        self.0.remove(customer);
    }
}

static UNKNOWN: Usage = Usage { names: Vec::new(), is_incomplete: false, is_overruled: false };

impl Usages {
    pub(crate) fn of(&self, customer: &str) -> &Usage {
        self.0.get(customer).map_or(&UNKNOWN, |row| &row.value)
    }

    fn put(&mut self, customer: &str, usage: Usage) {
        match usage == UNKNOWN {
            true => self.0.remove(customer),
            false => self.0.put(customer.into(), 0, Arc::new(usage)),
        };
    }

    /// Marks the customer's MX names as chosen by an operator, so that surveys do not undo the
    /// assignment.
    pub(super) fn pin_assignment(&mut self, customer: &str) {
        self.put(customer, Usage { is_overruled: true, ..self.of(customer).clone() });
    }
}

/// Returns a customer's usage and assigned MX names after the survey result `row`, or `None` if
/// neither would change.
fn updated_usage(state: &State, row: &UsedNames) -> Option<(Usage, Vec<String>)> {
    let customer = &state.customers.get(&row.customer)?.id;
    let (before, assigned) = (state.usages.of(customer), state.assignments.of(customer));
    // A failed lookup is no evidence that an MX name is gone, so the earlier names are kept.
    let found = match row.is_incomplete {
        true => before.names.iter().chain(&row.names),
        false => [].iter().chain(&row.names),
    };
    let mut names: Vec<String> = Vec::new();
    for name in found {
        let exists = state.names.get(name).and_then(MxName::desired_host).is_some();
        if exists && !names.contains(name) && names.len() < USED_NAMES_MAX {
            names.push(name.clone());
        }
    }
    let is_overruled = before.is_overruled && names != assigned;
    let is_retiring = |name: &String| {
        state.names.get(name).is_some_and(|row| matches!(row.stage, NameStage::Retiring { .. }))
    };
    let is_unpublished = |name: &String| state.names().published_host(name).is_none();
    // The assignment is kept if all names found are retiring or unpublished: a customer needs a
    // lasting MX name for new domains, and to replace those names.
    let stays = names.iter().all(|name| is_retiring(name) || is_unpublished(name))
        || is_overruled
        || state.migrations().asks_to_move(customer, &names);
    let after = if stays { assigned.to_vec() } else { completed(state, &names, assigned) };
    let usage = Usage { names, is_incomplete: row.is_incomplete, is_overruled };
    (usage != *before || after != assigned).then_some((usage, after))
}

/// Returns the names that a customer uses, and then as many as it lacks: those that it was
/// `assigned` before, or else the least used ones.
fn completed(state: &State, used: &[String], assigned: &[String]) -> Vec<String> {
    let (names, mut all) = (state.names(), used.to_vec());
    let count = names.count_per_customer();
    if all.len() >= count || !state.has_version(COMPLETED_SINCE) {
        return all;
    }
    let host = |name: &str| state.names.get(name).and_then(MxName::desired_host);
    let offered = |name: &&String| names.offered().any(|(row, _)| row.name == **name);
    let chosen = names.chooser().choose(used, count, 1);
    for name in assigned.iter().chain(&chosen).filter(offered) {
        if all.len() < count && all.iter().all(|other| host(other) != host(name)) {
            all.push(name.clone());
        }
    }
    all
}

impl<'a> NamesView<'a> {
    /// Returns the names that were last seen in a customer's MX records, in order of preference.
    pub fn used_by(self, customer: &str) -> &'a [String] {
        &self.state.usages.of(customer).names
    }

    /// Returns whether recording the survey result `row` would change anything.
    pub fn is_changed_by(self, row: &UsedNames) -> bool {
        updated_usage(self.state, row).is_some()
    }
}

/// Records which MX names a survey found in customers' records. Returns the number of customers
/// whose assigned names changed.
fn record_usage(state: &mut State, rows: &[UsedNames]) -> CommandResult {
    let mut reassigned = 0;
    for row in rows {
        if row.names.len() > USED_NAMES_MAX {
            return Err(CommandError::invalid("a customer uses at most 64 names"));
        }
        let Some((usage, names)) = updated_usage(state, row) else { continue };
        reassigned += u64::from(names != state.assignments.of(&row.customer));
        state.names.record_dropped(
            &state.usages.of(&row.customer).names,
            &usage.names,
            state.clock,
        );
        state.usages.put(&row.customer, usage);
        state.assignments.put(&row.customer, names);
    }
    Ok(reassigned)
}

impl TableCommand for Vec<UsedNames> {
    fn apply(&self, state: &mut State) -> CommandResult {
        state.all_or_nothing(|state| record_usage(state, self))
    }
}
