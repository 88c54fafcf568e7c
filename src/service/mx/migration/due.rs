//! Decides which customers are notified of a migration next. This module does no I/O.

use std::collections::BTreeSet;

use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_state::State;
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::migrations::{Migration, MigrationStage, MigrationStep};
use mxfleet_util::UnixTime;

/// Returns whether the notifications of `migration` can be sent at `now`: the names that they
/// announce must serve mail. After the migration has ended, customers that were suspended until
/// then are notified.
pub(super) fn is_ready(state: &State, migration: &Migration, now: UnixTime) -> bool {
    match migration.stage {
        MigrationStage::Announced { .. } => state.migrations().unready_name().is_none(),
        MigrationStage::Cancelled { .. } => migration.announces_cancellation(now),
        MigrationStage::Finished { .. } => true,
        MigrationStage::Planned => false,
    }
}

/// Returns the active customers that may have to act, and have not received the notification of the
/// latest round.
pub(super) fn customers_to_notify<'a>(
    state: &'a State,
    migration: &'a Migration,
) -> impl Iterator<Item = &'a Customer> {
    let never_notified = |(id, step): (&str, &MigrationStep)| {
        let customer = state.customers().get(id);
        step.round == 0
            && customer.is_some_and(|row| row.status == CustomerStatus::Active)
            && state.migrations().should_notify(id)
    };
    let matters = match migration.stage {
        MigrationStage::Announced { .. } => migration.rounds > 1,
        MigrationStage::Finished { .. } => state.migrations().steps().any(never_notified),
        MigrationStage::Planned | MigrationStage::Cancelled { .. } => false,
    };
    let late = if matters { state.migrations().blocking_customers() } else { Vec::new() };
    let late: BTreeSet<String> = late.into_iter().map(|(customer, _)| customer).collect();
    state.migrations().steps().filter_map(move |(id, step)| {
        let customer = state.customers().get(id)?;
        let is_active = customer.status == CustomerStatus::Active;
        let is_due = is_active && is_due(migration, customer, step, &late);
        (is_due && state.migrations().should_notify(id)).then_some(customer)
    })
}

fn is_due(
    migration: &Migration,
    customer: &Customer,
    step: &MigrationStep,
    late: &BTreeSet<String>,
) -> bool {
    let is_next = step.round < migration.rounds;
    match () {
        () if migration.is_cancelled() => is_next,
        // After the migration has ended, only customers that were never notified, because they were
        // suspended, are due. The others had time to move.
        () if !migration.is_open() => step.round == 0 && late.contains(&customer.id),
        // A customer that could not be notified for lack of a contact may have added one by now.
        () if !step.is_notified() => is_next || !contacts(customer).is_empty(),
        () => is_next && late.contains(&customer.id),
    }
}
