//! What the fleet does by itself at a later date: the drain of a host, and the reminder of a
//! migration.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use serde::{Deserialize, Serialize};

use crate::hosts::{Host, HostState, require_other_in_service};
use crate::migrations::{MigrationStage, remind_remaining};
use crate::notices::NoticeCommand;
use crate::table::{Table, TableCommand, save_fields};
use crate::{CommandError, CommandResult, HostId, State};

/// How long before the end of a migration the customers that have not moved are reminded.
const REMINDER_LEAD: Duration = days(7);
/// The time that customers get after the announcement before a reminder makes sense.
const REMINDER_PAUSE: Duration = days(2);
const NOTICE_TEXT: &str = "Its MX names move to other servers, which also take over its queued \
    mail. Your mail is not affected, and you do not have to do anything.";
const CANCELED_TEXT: &str = "The work is canceled. The server stays in service.";

/// A drain with a date. The row stays until the host is retired or resumed, which ends the notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledDrain {
    pub starts_at: UnixTime,
    /// When the drain should be complete.
    pub deadline: Option<UnixTime>,
    /// The ID of its notice on the status page.
    pub notice: u64,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Schedule {
    drains: Arc<BTreeMap<HostId, ScheduledDrain>>,
    /// The ID of the newest migration whose reminder is done.
    reminded: u64,
}

impl Table for Schedule {
    save_fields!(drains, reminded);

    fn expire(state: &mut State) {
        let removed = state.schedule.drains.keys().filter(|id| state.hosts.get(**id).is_none());
        for id in Vec::from_iter(removed.copied()) {
            state.complete_scheduled_drain(id);
        }
    }
}

/// A command about work at a later date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleCommand {
    /// Schedules the drain of a host with a public notice, or gives it another date.
    Drain { name: String, starts_at: UnixTime, deadline: Option<UnixTime> },
    /// Reminds the customers that still use the old MX names, once for each migration.
    Remind,
}

impl TableCommand for ScheduleCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        state.all_or_nothing(|state| match self {
            Self::Drain { name, starts_at, deadline } => drain(state, name, *starts_at, *deadline),
            Self::Remind => remind(state),
        })
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Drain { name, .. } => format!("host drain {name}, at a later date"),
            Self::Remind => "migration remind, before its end".to_owned(),
        })
    }
}

fn drain(
    state: &mut State,
    name: &str,
    starts_at: UnixTime,
    deadline: Option<UnixTime>,
) -> CommandResult {
    let &Host { id, state: HostState::InService, .. } = state.hosts.require(name)? else {
        return Err(CommandError::conflict(format!("host {name} is out of service already")));
    };
    if starts_at <= state.clock {
        return Err(CommandError::invalid("the start is in the past"));
    }
    if deadline.is_some_and(|deadline| deadline <= starts_at) {
        return Err(CommandError::invalid("the deadline is before the start"));
    }
    require_other_in_service(&state.hosts, id, name)?;
    let notice = match state.schedule.drains.get(&id).copied() {
        Some(old) if old.starts_at == starts_at => old.notice,
        Some(old) if postpone_notice(state, old.notice, starts_at) => old.notice,
        Some(_) | None => NoticeCommand::Open {
            title: format!("{name} will be taken out of service"),
            text: NOTICE_TEXT.to_owned(),
            component: Some(name.to_owned()),
            starts_at: Some(starts_at),
            ends_at: None,
            information: false,
        }
        .apply(state)?,
    };
    let row = ScheduledDrain { starts_at, deadline, notice };
    Ok((Arc::make_mut(&mut state.schedule.drains).insert(id, row) != Some(row)).into())
}

/// Gives a notice another start. Returns `false` if an operator has resolved it.
fn postpone_notice(state: &mut State, id: u64, starts_at: UnixTime) -> bool {
    let (text, starts_at) = ("The date has changed.".to_owned(), Some(starts_at));
    NoticeCommand::Update { id, text, starts_at, ends_at: None }.apply(state).is_ok()
}

/// Deletes the row of a host, resolves its notice with `text`, and returns the notice's ID.
fn end_drain(state: &mut State, host: HostId, text: &str) -> Option<u64> {
    let id = state.schedule.drains.get(&host)?.notice;
    Arc::make_mut(&mut state.schedule.drains).remove(&host);
    // A refusal means that an operator has resolved the notice already.
    let _ = NoticeCommand::Resolve { id, text: Some(text.to_owned()) }.apply(state);
    Some(id)
}

fn remind(state: &mut State) -> CommandResult {
    let open = state.migrations.open().filter(|_| due(state, state.clock).is_some());
    let migration = open.ok_or_else(|| CommandError::conflict("no reminder is due"))?.clone();
    state.schedule.reminded = migration.id;
    Ok(remind_remaining(state, migration))
}

/// Returns the reminder if it is due at `now`. After the end of a migration, its date would be of
/// no use to a customer.
pub(crate) fn due(state: &State, now: UnixTime) -> Option<ScheduleCommand> {
    let period = state.reminder_at()?..state.migrations.open()?.ends_at;
    period.contains(&now).then_some(ScheduleCommand::Remind)
}

impl State {
    /// Cancels the scheduled drain of a host. Returns whether it had one.
    pub(crate) fn cancel_scheduled_drain(&mut self, id: HostId) -> bool {
        let notice = end_drain(self, id, CANCELED_TEXT);
        notice.inspect(|id| self.notices.prefix_title(*id, "Canceled")).is_some()
    }

    /// Resolves the notice of a host that has left.
    pub(crate) fn complete_scheduled_drain(&mut self, id: HostId) {
        end_drain(self, id, "The server is out of service.");
    }

    /// Returns the drain of `host` if it has not begun yet.
    pub fn scheduled_drain(&self, host: &Host) -> Option<ScheduledDrain> {
        self.schedule.drains.get(&host.id).copied().filter(|_| host.is_in_service())
    }

    /// Returns the host whose drain the notice `id` announces, if that has not begun yet.
    pub fn host_of_notice(&self, id: u64) -> Option<&Host> {
        self.hosts.iter().find(|host| self.scheduled_drain(host).is_some_and(|it| it.notice == id))
    }

    /// Returns when the customers that have not moved will be reminded, if that is still to come.
    pub fn reminder_at(&self) -> Option<UnixTime> {
        let migration = self.migrations.open().filter(|_| self.has_version(19))?;
        let MigrationStage::Announced { at } = migration.stage else { return None };
        let is_needed = !migration.retire.is_empty() && self.schedule.reminded != migration.id;
        let remind_at = (migration.ends_at - REMINDER_LEAD).max(at + REMINDER_PAUSE);
        (is_needed && remind_at < migration.ends_at).then_some(remind_at)
    }
}
