//! Announces a migration, and begins it once its new MX names serve mail.
//!
//! **Invariant:** customers see nothing of a migration until all of its new names serve mail. Then
//! it begins in one step: assignments, dates, the notice and the notifications.

use super::plan::plan_steps;
use super::{Migration, MigrationStage, MigrationsView};
use crate::names::{MxName, NameStage, edit};
use crate::{CommandError, CommandResult, State};

/// Starts to publish the new MX names of the open migration, and stores its notice until they serve
/// mail.
pub(super) fn announce(
    state: &mut State,
    mut migration: Migration,
    title: &str,
    text: &str,
) -> CommandResult {
    if migration.stage != MigrationStage::Planned || migration.pending_notice.is_some() {
        return Err(CommandError::conflict(format!(
            "migration {} is already announced",
            migration.id
        )));
    }
    if migration.ends_at <= state.clock {
        return Err(CommandError::conflict(
            "the planned date has passed; plan the migration again",
        ));
    }
    for name in &migration.introduce {
        let home = state.hosts.name_of(state.names.require(name)?.home);
        let id = state.hosts.require_mx_target(&home)?.id;
        state.check_notice(&home, state.clock)?;
        edit(state, name, |row, now| row.point(Some(id), now, true, now))?;
    }
    migration.pending_notice = Some((title.to_owned(), text.to_owned()));
    state.migrations.put(migration);
    state.migrations().check_can_begin().map(|()| 1)
}

/// Begins the announced migration if its new MX names serve mail.
pub(crate) fn begin_if_ready(state: &mut State) {
    let is_waiting = state.migrations.open().is_some_and(|open| open.pending_notice.is_some());
    if is_waiting && state.migrations().unready_name().is_none() {
        // If `begin` fails, the migration keeps waiting, and `check_can_begin` reports why.
        let _ = state.all_or_nothing(begin);
    }
}

fn begin(state: &mut State) -> CommandResult {
    let Some(mut migration) = state.migrations.open().cloned() else { return Ok(0) };
    let Some((title, text)) = migration.pending_notice.take() else { return Ok(0) };
    plan_steps(state, &migration)?;
    let (at, now) = (migration.ends_at, state.clock);
    for name in &migration.retire {
        edit(state, name, |row, _| row.stage = NameStage::Retiring { at })?;
    }
    for (customer, step) in state.migrations.step_rows().collect::<Vec<_>>() {
        state.assignments.put(&customer, step.after);
    }
    migration.notice = Some(state.notices.announce(&title, &text, "mx names", now)?);
    migration.stage = MigrationStage::Announced { at: now };
    migration.rounds = 1;
    state.migrations.put(migration);
    Ok(1)
}

impl<'a> MigrationsView<'a> {
    /// Returns the first new MX name of the open migration that does not serve mail yet.
    pub fn unready_name(self) -> Option<&'a MxName> {
        let (names, open) = (self.state.names(), self.state.migrations.open()?);
        open.introduce
            .iter()
            .filter(|name| !names.serves_mail(name))
            .find_map(|name| names.get(name))
    }

    /// Checks, on a copy of the state, that a migration that waits for its new MX names can begin
    /// once they serve mail.
    ///
    /// # Errors
    ///
    /// Fails if a customer would be left without an MX name, if a name to retire no longer exists,
    /// or if the notice for the status page is refused.
    pub fn check_can_begin(self) -> Result<(), CommandError> {
        begin(&mut self.state.clone()).map(drop)
    }
}
