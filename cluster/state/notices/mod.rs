//! Notices on the status page, about outages, planned work and migrations.

mod commands;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use commands::NoticeCommand;
use mxfleet_util::{UnixTime, to_the_second};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::table::{Table, save_fields};
use crate::text::clip;
use crate::{CommandError, CommandResult, State};

const TITLE_BYTES_MAX: usize = 200;
pub(super) const TEXT_BYTES_MAX: usize = 10_000;
const COMPONENT_BYTES_MAX: usize = 100;
const UPDATES_MAX: usize = 200;
/// The most notices that are stored. A further notice replaces the oldest resolved notice.
const NOTICES_MAX: usize = 500;

/// A notice on the status page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notice {
    /// The sequence number of the notice, starting at 1.
    pub id: u64,
    /// The title of the notice: one line of plain text.
    pub title: String,
    /// The body of the notice: plain text that may have several lines.
    pub text: String,
    /// The affected part of the service, for example a host or an MX name.
    pub component: Option<String>,
    /// When the outage or work starts.
    #[serde(rename = "starts", serialize_with = "to_the_second")]
    pub starts_at: UnixTime,
    /// When the outage or work is expected to end.
    #[serde(rename = "ends", serialize_with = "to_the_second")]
    pub ends_at: Option<UnixTime>,
    /// When the notice was opened.
    #[serde(rename = "opened", serialize_with = "to_the_second")]
    pub opened_at: UnixTime,
    pub kind: NoticeKind,
    /// When the notice was explicitly resolved, if it was.
    #[serde(rename = "resolved", serialize_with = "to_the_second")]
    pub resolved_at: Option<UnixTime>,
    /// The texts that were added to the notice later, oldest first.
    pub updates: Vec<NoticeUpdate>,
}

/// What a notice is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NoticeKind {
    /// The notice reports a problem, or planned work if it starts later. Only this kind changes the
    /// service's status.
    Disruption,
    /// The notice announces a change of MX names.
    Migration,
    /// The notice is about something that has no effect on mail.
    Information,
}

/// A text that was added to a notice after it was opened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoticeUpdate {
    #[serde(serialize_with = "to_the_second")]
    pub at: UnixTime,
    /// The body of the update, in plain text.
    pub text: String,
}

/// Whether the event that a notice describes is upcoming, ongoing or over.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NoticeStatus {
    /// The start time of the notice is in the future.
    Planned,
    /// The notice has started, and has not ended yet.
    Open,
    /// The notice was resolved, or its expected end has passed.
    Resolved,
}

impl Notice {
    /// Returns whether the notice is about something intended, not an unexpected problem.
    pub fn is_planned(&self) -> bool {
        self.kind != NoticeKind::Disruption || self.starts_at > self.opened_at
    }

    /// Returns the status of the notice at `now`. A notice ends at its expected time, or when an
    /// operator resolves it.
    pub fn status(&self, now: UnixTime) -> NoticeStatus {
        if self.resolved_at.is_some() || self.ends_at.is_some_and(|ends_at| ends_at <= now) {
            NoticeStatus::Resolved
        } else if self.starts_at > now {
            NoticeStatus::Planned
        } else {
            NoticeStatus::Open
        }
    }
}

/// The table of the notices on the status page.
#[derive(Debug, Clone, Default)]
pub struct Notices {
    rows: Arc<BTreeMap<u64, Arc<Notice>>>,
    last_id: u64,
}

impl Table for Notices {
    save_fields!(rows, last_id);
}

impl Notices {
    fn get(&self, id: u64) -> Option<&Notice> {
        self.rows.get(&id).map(Arc::as_ref)
    }

    /// Returns all notices, newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Notice> {
        self.rows.values().rev().map(Arc::as_ref)
    }

    /// Prefixes the title of notice `id` with `word` and a colon.
    pub(super) fn prefix_title(&mut self, id: u64, word: &str) {
        if let Some(notice) = Arc::make_mut(&mut self.rows).get_mut(&id) {
            let title = format!("{word}: {}", notice.title);
            clip(&title, TITLE_BYTES_MAX).clone_into(&mut Arc::make_mut(notice).title);
        }
    }

    /// Opens a notice about a migration, and returns its ID.
    pub(super) fn announce(
        &mut self,
        title: &str,
        text: &str,
        about: &str,
        now: UnixTime,
    ) -> CommandResult {
        let (title, text) = (title.to_owned(), text.to_owned());
        let mut notice = self.draft(title, text, Some(about.to_owned()), now);
        notice.kind = NoticeKind::Migration;
        self.open(notice, now)
    }

    fn draft(
        &self,
        title: String,
        text: String,
        component: Option<String>,
        now: UnixTime,
    ) -> Notice {
        Notice {
            id: self.last_id + 1,
            title,
            text,
            component,
            starts_at: now,
            ends_at: None,
            opened_at: now,
            kind: NoticeKind::Disruption,
            resolved_at: None,
            updates: Vec::new(),
        }
    }

    fn open(&mut self, notice: Notice, now: UnixTime) -> CommandResult {
        check(&notice, now)?;
        if self.rows.len() >= NOTICES_MAX {
            let resolved = self.rows.values().find(|n| n.status(now) == NoticeStatus::Resolved);
            let Some(oldest) = resolved.map(|notice| notice.id) else {
                return Err(CommandError::conflict("500 notices are open; resolve some first"));
            };
            Arc::make_mut(&mut self.rows).remove(&oldest);
        }
        self.last_id = notice.id;
        self.put(notice)?;
        Ok(self.last_id)
    }

    fn require_open(&self, id: u64, now: UnixTime) -> Result<&Notice, CommandError> {
        let notice = self.get(id);
        let notice =
            notice.ok_or_else(|| CommandError::not_found(format!("there is no notice {id}")))?;
        if notice.status(now) == NoticeStatus::Resolved {
            return Err(CommandError::conflict(format!("notice {id} is resolved; open a new one")));
        }
        Ok(notice)
    }

    fn put(&mut self, notice: Notice) -> CommandResult {
        Arc::make_mut(&mut self.rows).insert(notice.id, Arc::new(notice));
        Ok(1)
    }
}

/// Validates the texts and times of a notice. An end before `now` is refused.
fn check(notice: &Notice, now: UnixTime) -> Result<(), CommandError> {
    let is_line = |text: &str, max: usize| {
        (1..=max).contains(&text.trim().len()) && !text.chars().any(char::is_control)
    };
    if !is_line(&notice.title, TITLE_BYTES_MAX) {
        return Err(CommandError::invalid("a title is one line of 1 to 200 bytes of plain text"));
    }
    if notice.component.as_ref().is_some_and(|c| !is_line(c, COMPONENT_BYTES_MAX)) {
        return Err(CommandError::invalid("a component is one line of at most 100 bytes"));
    }
    let last = notice.updates.last().map(|update| &update.text);
    for text in std::iter::once(&notice.text).chain(last) {
        let plain = !text.chars().any(|c| c.is_control() && c != '\n');
        if !plain || text.len() > TEXT_BYTES_MAX {
            return Err(CommandError::invalid("a text is at most 10,000 bytes of plain text"));
        }
    }
    if notice.updates.len() > UPDATES_MAX {
        return Err(CommandError::conflict("the notice has 200 updates; open a new one"));
    }
    if notice.ends_at.is_some_and(|ends_at| ends_at <= notice.starts_at) {
        return Err(CommandError::invalid("the end is before the start"));
    }
    if notice.ends_at.is_some_and(|ends_at| ends_at <= now) {
        return Err(CommandError::invalid("the end is in the past"));
    }
    Ok(())
}

impl State {
    /// Returns the notices on the status page.
    pub fn notices(&self) -> &Notices {
        &self.notices
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::testing::at_ms;

    use super::*;

    fn apply(notices: &mut Notices, command: &NoticeCommand, now: UnixTime) -> CommandResult {
        command.change(notices, now)
    }

    fn open(starts_at: Option<UnixTime>, ends_at: Option<UnixTime>) -> NoticeCommand {
        let (title, text) = ("mx1 is moved".to_owned(), "Mail is late.\nSorry.".to_owned());
        NoticeCommand::Open {
            title,
            text,
            component: Some("mx1".to_owned()),
            starts_at,
            ends_at,
            information: false,
        }
    }

    #[test]
    fn planned_work_starts_and_ends_at_its_times() {
        let mut notices = Notices::default();
        assert_eq!(
            apply(&mut notices, &open(Some(at_ms(100)), Some(at_ms(200))), at_ms(10)),
            Ok(1)
        );
        let at = |now| notices.get(1).unwrap().status(at_ms(now));
        assert_eq!(
            [99, 100, 199, 200].map(at),
            [NoticeStatus::Planned, NoticeStatus::Open, NoticeStatus::Open, NoticeStatus::Resolved]
        );
    }

    #[test]
    fn a_notice_is_open_until_it_is_resolved_and_keeps_its_updates() {
        let mut notices = Notices::default();
        let id = apply(&mut notices, &open(None, None), at_ms(10)).unwrap();
        let text = "found it".to_owned();
        let update = NoticeCommand::Update { id, text, starts_at: None, ends_at: None };
        assert_eq!(apply(&mut notices, &update, at_ms(20)), Ok(1));
        let resolve = NoticeCommand::Resolve { id, text: Some("fixed".to_owned()) };
        assert_eq!(apply(&mut notices, &resolve, at_ms(30)), Ok(1));
        assert!(apply(&mut notices, &update, at_ms(40)).is_err());
        let texts: Vec<_> = notices.get(id).unwrap().updates.iter().map(|u| &u.text).collect();
        assert_eq!(texts, ["found it", "fixed"]);
    }

    #[test]
    fn invalid_times_and_control_characters_are_refused() {
        let mut notices = Notices::default();
        assert!(apply(&mut notices, &open(Some(at_ms(100)), Some(at_ms(100))), at_ms(10)).is_err());
        assert!(apply(&mut notices, &open(Some(at_ms(5)), Some(at_ms(9))), at_ms(10)).is_err());
        let NoticeCommand::Open { text, component, .. } = open(None, None) else { panic!() };
        let title = "a\r\nb".to_owned();
        let (starts_at, ends_at) = (None, None);
        let bad =
            NoticeCommand::Open { title, text, component, starts_at, ends_at, information: false };
        assert!(apply(&mut notices, &bad, at_ms(10)).is_err());
        assert_eq!(notices.iter().count(), 0);
    }

    #[test]
    fn the_oldest_resolved_notice_makes_room() {
        let mut notices = Notices::default();
        for n in 0..NOTICES_MAX as u64 {
            apply(&mut notices, &open(None, Some(at_ms(1000 + n))), at_ms(10)).unwrap();
        }
        assert!(apply(&mut notices, &open(None, None), at_ms(11)).is_err());
        assert!(apply(&mut notices, &open(None, None), at_ms(1001)).is_ok());
        assert!(notices.get(1).is_none() && notices.get(2).is_some());
    }
}
