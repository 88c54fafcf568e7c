//! Plans a migration, and chooses the MX names that each customer will have afterward.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use mxfleet_util::UnixTime;

use super::{Migration, MigrationStage, MigrationStep};
use crate::names::{Assignment, Chooser, FIRST_NAME_WEIGHT, NameStage, new_name};
use crate::text::{abbreviated_list, format_customer_count};
use crate::{CommandError, CommandResult, State, notices};

const NAMES_MAX: usize = 100;
const TEXT_BYTES_MAX: usize = 4000;
/// The bytes reserved for the fixed wording of a migration's notice, besides the MX names and the
/// reason.
const NOTICE_PHRASES_BYTES: usize = 500;

pub(super) fn plan(
    state: &mut State,
    retire: &[String],
    introduce: &[(String, String)],
    ends_at: UnixTime,
    text: &str,
) -> CommandResult {
    if let Some(open) = state.migrations.open() {
        return Err(CommandError::conflict(format!(
            "migration {} is open; finish or cancel it first",
            open.id
        )));
    }
    check_cancellation_notifications(state)?;
    check_request(state, retire, introduce, ends_at, text)?;
    let id = state.migrations.newest().map_or(1, |newest| newest.id + 1);
    for name in retire {
        if state.names.require(name)?.stage != NameStage::Active {
            return Err(CommandError::conflict(format!(
                "{name} is not active, so a migration cannot retire it"
            )));
        }
    }
    for (name, host) in introduce {
        let row = new_name(state, name, host)?;
        if row.is_being_removed() {
            return Err(CommandError::conflict(format!(
                "{name} is being removed; `mxfleet name add {name} --host {host}` restores it"
            )));
        }
        state.names.put(row);
    }
    state.migrations.clear_steps();
    let migration = Migration {
        id,
        retire: retire.to_vec(),
        introduce: introduce.iter().map(|(name, _)| name.clone()).collect(),
        ends_at,
        text: text.to_owned(),
        stage: MigrationStage::Planned,
        planned_at: state.clock,
        pending_notice: None,
        notice: None,
        rounds: 0,
        overdue_at: None,
    };
    plan_steps(state, &migration)?;
    state.migrations.put(migration);
    Ok(id)
}

fn check_request(
    state: &State,
    retire: &[String],
    introduce: &[(String, String)],
    ends_at: UnixTime,
    text: &str,
) -> Result<(), CommandError> {
    let introduced = introduce.iter().map(|(name, _)| name);
    let names: BTreeSet<&String> = retire.iter().chain(introduced).collect();
    if names.is_empty() || names.len() > NAMES_MAX {
        return Err(CommandError::invalid("a migration retires or introduces 1 to 100 names"));
    }
    if names.len() < retire.len() + introduce.len() {
        return Err(CommandError::invalid("a name is given twice"));
    }
    if ends_at <= state.clock {
        return Err(CommandError::invalid("the date is in the past"));
    }
    if text.len() > TEXT_BYTES_MAX || text.chars().any(|c| c.is_control() && c != '\n') {
        return Err(CommandError::invalid("the reason is at most 4000 bytes of plain text"));
    }
    // In the notice, each MX name is followed by a comma and a space.
    let bytes: usize = names.iter().map(|name| name.len() + 2).sum();
    if bytes + text.len() + NOTICE_PHRASES_BYTES > notices::TEXT_BYTES_MAX {
        return Err(CommandError::invalid(
            "the names and the reason are too long for one notice; plan fewer names, or shorten \
             the reason",
        ));
    }
    Ok(())
}

/// Checks that no notification about the last migration's cancellation is still pending. A new
/// migration deletes the customer records that those notifications need.
fn check_cancellation_notifications(state: &State) -> Result<(), CommandError> {
    let newest = state.migrations.newest();
    let Some(last) = newest.filter(|last| last.announces_cancellation(state.clock)) else {
        return Ok(());
    };
    let waiting = state.migrations.steps().filter(|(customer, step)| {
        step.round < last.rounds && last.concerns(step) && state.customers.is_active(customer)
    });
    let waiting: Vec<&str> = waiting.map(|(customer, _)| customer).collect();
    if waiting.is_empty() {
        return Ok(());
    }
    Err(CommandError::conflict(format!(
        "{} must first be notified that migration {} is canceled: {}; `mxfleet migration \
         status` shows the progress",
        format_customer_count(waiting.len()),
        last.id,
        abbreviated_list(&waiting)
    )))
}

/// Chooses the MX names that each customer will have after `migration`. Earlier choices that are
/// still valid stay, because an operator may have reviewed them.
pub(super) fn plan_steps(state: &mut State, migration: &Migration) -> Result<(), CommandError> {
    let now = state.clock;
    let new = migration.introduce.iter().filter_map(|name| state.names.get(name));
    let stays = state.names().offered().filter(|(name, _)| !migration.retire.contains(&name.name));
    let offered = stays.chain(new.map(|name| (name, name.desired_host().unwrap_or(name.home))));
    let offered = offered.map(|(name, host)| (name.name.clone(), host, 0));
    let mut chooser = Chooser::new(offered, FIRST_NAME_WEIGHT);
    let count = state.names().count_per_customer();
    let mut open = Vec::new();
    for customer in state.customers.iter() {
        let id = customer.id.as_str();
        let before = state.assignments.of(id);
        let load = 1 + state.names().load_of_customer(id, now);
        match state.migrations.step(id) {
            Some(step) if step.before == before && step.after.iter().all(|n| chooser.offers(n)) => {
                chooser.add_customer(&step.after, load);
            }
            _ => open.push((load, id.to_owned(), before.to_vec())),
        }
    }
    // Customers that keep their MX names come first, then the largest customers, so that the small
    // ones even out the load.
    let moves = |names: &[String]| names.iter().any(|name| !chooser.offers(name));
    open.sort_by_cached_key(|(load, customer, before)| {
        (before.is_empty() || moves(before), Reverse(*load), customer.clone())
    });
    let (mut left, mut chosen) = (Vec::new(), Vec::new());
    for (load, customer, before) in open {
        let count = if before.is_empty() { count } else { before.len() };
        let names = chooser.choose(&before, count, load);
        if names.is_empty() && !before.is_empty() {
            left.push(customer);
            continue;
        }
        chosen.push((Assignment { names, load }, customer, before));
    }
    // If no MX name is retired, customers move only to give the new names some load.
    if migration.retire.is_empty() {
        let assignments = chosen.iter_mut().map(|(assignment, ..)| assignment).collect();
        chooser.relieve(&migration.introduce, assignments);
    }
    for (Assignment { names: after, .. }, customer, before) in chosen {
        let step = MigrationStep { before, after, ..MigrationStep::default() };
        state.migrations.put_step(&customer, step);
    }
    refuse_without_names(left)
}

fn refuse_without_names(mut customers: Vec<String>) -> Result<(), CommandError> {
    if customers.is_empty() {
        return Ok(());
    }
    customers.sort_unstable();
    let customers: Vec<&str> = customers.iter().map(String::as_str).collect();
    Err(CommandError::conflict(format!(
        "{} would have no name left: {}; introduce more names",
        format_customer_count(customers.len()),
        abbreviated_list(&customers)
    )))
}
