//! Builds the progress report of a migration for the admin API.

use std::collections::BTreeMap;

use mxfleet_base::system::clock::wall_time;
use mxfleet_service::customers::mail::are_notifications_on;
use mxfleet_service::mx::mta_sts;
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::migrations::{
    Migration, MigrationStage, MigrationStep, MxChangeNeed, NotificationResult, Notified, Survey,
};
use mxfleet_state::plan::{Fleet, FleetHost};
use mxfleet_state::{State, abbreviated_list};
use mxfleet_util::UnixTime;

use super::super::names::{LoadRow, holds, waits_for};
use super::super::time::to_rfc3339;
use super::{MigrationCustomerRow, MigrationRow, MigrationState, MxRecords, NotificationState};

pub(super) fn row(state: &State, migration: &Migration) -> MigrationRow {
    let now = wall_time();
    let is_finished = matches!(migration.stage, MigrationStage::Finished { .. });
    let by_customer = |rows: Vec<(String, String)>, is_shown: bool| -> BTreeMap<String, String> {
        rows.into_iter().filter(|_| is_shown).collect()
    };
    let breaks = by_customer(state.migrations().blocking_customers(), migration.is_open());
    // Suspended customers lose mail when they are resumed, which may be after the migration has
    // ended.
    let left_out =
        by_customer(state.migrations().suspended_dependents(), migration.is_open() || is_finished);
    let step = |(customer, step): (&str, &MigrationStep)| {
        let gets_none = !step.is_notified() && !state.migrations().should_notify(customer);
        let row = customer_row(state, customer, step);
        let why = breaks.get(customer).cloned();
        let once_resumed = left_out.get(customer).map(|why| format!("when it is resumed: {why}"));
        let is_active = |row: &Customer| row.status == CustomerStatus::Active;
        MigrationCustomerRow {
            notified: if gets_none { NotificationState::NotNeeded } else { row.notified },
            must_act: match state.migrations().mx_change_need(customer) {
                _ if migration.is_cancelled() => Some(false),
                MxChangeNeed::Change => Some(true),
                MxChangeNeed::Unknown => None,
                MxChangeNeed::Nothing => Some(false),
            },
            would_break: why.is_some(),
            why: why.or(once_resumed),
            suspended: state.customers().get(customer).is_some_and(|row| !is_active(row)),
            ..row
        }
    };
    // Customers that were added after the announcement are listed too if they use an old name.
    let later = breaks.keys().filter(|customer| state.migrations().step(customer).is_none());
    let later = later.map(|customer| {
        let names = state.names().of_customer(customer).to_vec();
        let row = MigrationStep { before: names.clone(), after: names, ..MigrationStep::default() };
        MigrationCustomerRow { notified: NotificationState::NotNeeded, ..step((customer, &row)) }
    });
    let stage = match migration.stage {
        MigrationStage::Planned if migration.pending_notice.is_some() => MigrationState::Announced,
        MigrationStage::Planned => MigrationState::Planned,
        MigrationStage::Announced { .. } => MigrationState::Announced,
        MigrationStage::Finished { .. } => MigrationState::Finished,
        MigrationStage::Cancelled { .. } => MigrationState::Canceled,
    };
    let after = Fleet::after_migration(state, now);
    // Moving names between hosts balances the load without any action of customers.
    let is_plan = stage == MigrationState::Planned;
    let plan = is_plan.then(|| after.rebalance()).flatten();
    let is_retiring = migration.is_open() && !migration.retire.is_empty();
    let wildcards = state.domains().iter().filter(|row| is_retiring && row.is_wildcard());
    MigrationRow {
        wildcards: wildcards.map(|row| row.name.clone()).collect(),
        id: migration.id,
        state: stage,
        retire: migration.retire.clone(),
        introduce: migration.introduce.clone(),
        ends: to_rfc3339(migration.ends_at),
        text: migration.text.clone(),
        notice: migration.notice,
        rounds: migration.rounds,
        reminder: state.reminder_at().filter(|_| now < migration.ends_at).map(to_rfc3339),
        waits_for: notifications_wait_for(state, migration, now)
            .or_else(|| policies_wait_for(state, migration, now)),
        holds: if migration.is_open() { holds(state, &migration.retire) } else { Vec::new() },
        is_overdue: stage == MigrationState::Announced && migration.ends_at <= now,
        loads: load_rows(&Fleet::observed(state, now), &after),
        rebalance: plan.map(|plan| plan.moves).unwrap_or_default(),
        customers: state.migrations().steps().map(step).chain(later).collect(),
    }
}

/// Returns what delays the notifications of an announced migration, such as new names that do not
/// serve mail yet.
fn notifications_wait_for(state: &State, migration: &Migration, now: UnixTime) -> Option<String> {
    let has_begun = matches!(migration.stage, MigrationStage::Announced { .. });
    if !has_begun && migration.pending_notice.is_none() {
        return None;
    }
    if !are_notifications_on(state) {
        return Some("the setting service.notifications, which is off".to_owned());
    }
    let Some(missing) = state.migrations().unready_name() else {
        return state.migrations().check_can_begin().err().map(|why| format!("you: {why}"));
    };
    let what = waits_for(state, missing, now).unwrap_or_else(|| "its host to accept mail".into());
    Some(format!("{}, which waits for {what}", missing.name))
}

/// Returns what delays the notifications to customers with a hosted MTA-STS policy, which wait
/// until senders accept the new names.
fn policies_wait_for(state: &State, migration: &Migration, now: UnixTime) -> Option<String> {
    let is_announced = matches!(migration.stage, MigrationStage::Announced { .. });
    let steps = state
        .migrations()
        .steps()
        .filter(|(_, step)| is_announced && step.round < migration.rounds)
        .filter(|(id, _)| state.migrations().should_notify(id));
    let waits = steps.filter_map(|(id, _)| Some((id, state.mta_sts().wait_of_customer(id, now)?)));
    let (customers, waits): (Vec<&str>, Vec<_>) = waits.unzip();
    let what = mta_sts::describe_wait(state, waits.into_iter().max()?);
    Some(format!("{what}; this concerns only {}", abbreviated_list(&customers)))
}

fn customer_row(state: &State, customer: &str, step: &MigrationStep) -> MigrationCustomerRow {
    let (notified, reply) = match (step.notified, step.result().cloned()) {
        (Notified::No, _) => (NotificationState::NotYet, None),
        (Notified::NoContact, _) => (NotificationState::NoContact, None),
        (Notified::Yes { .. }, result) => match result {
            None => (NotificationState::Queued, None),
            Some(NotificationResult::Deferred(why)) => (NotificationState::Deferred, Some(why)),
            Some(NotificationResult::Failed(why)) => (NotificationState::Failed, Some(why)),
            Some(NotificationResult::Sent) => (NotificationState::Sent, None),
        },
    };
    let records = match step.survey {
        Survey::Unknown => MxRecords::Unknown,
        Survey::Old { .. } => MxRecords::Old,
        Survey::Moved { .. } if state.names().has_wrong_records(customer) => MxRecords::Wrong,
        Survey::Moved { .. } => MxRecords::Moved,
        Survey::Elsewhere { .. } => MxRecords::Elsewhere,
    };
    MigrationCustomerRow {
        customer: customer.to_owned(),
        before: step.before.clone(),
        after: step.after.clone(),
        must_act: None,
        notified,
        notified_at: match step.notified {
            Notified::Yes { at } => Some(to_rfc3339(at)),
            Notified::No | Notified::NoContact => None,
        },
        reply,
        records,
        disallowed_by: step.disallowed_by.clone(),
        would_break: false,
        why: None,
        suspended: false,
    }
}

fn load_rows(before: &Fleet, after: &Fleet) -> Vec<LoadRow> {
    let load = |fleet: &Fleet, at: usize| {
        let on = fleet.names.iter().filter(|name| name.host == Some(at));
        on.map(|name| name.load).sum()
    };
    let row = |(at, host): (usize, &FleetHost)| LoadRow {
        host: host.name.clone(),
        before: load(before, at),
        after: load(after, at),
    };
    after.hosts.iter().enumerate().map(row).collect()
}
