//! Commands that open, update and resolve notices on the status page.

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{NoticeKind, NoticeUpdate, Notices, check};
use crate::table::TableCommand;
use crate::{CommandResult, State};

/// A command that opens, updates or resolves a notice on the status page.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NoticeCommand {
    /// Opens a notice. The outcome is its ID.
    Open {
        /// The title of the notice: one line of plain text.
        title: String,
        /// The body of the notice: plain text that may have several lines.
        text: String,
        /// The affected part of the service.
        component: Option<String>,
        /// When the outage or work starts; `None` means now.
        starts_at: Option<UnixTime>,
        /// When the outage or work is expected to end.
        ends_at: Option<UnixTime>,
        /// Whether the notice is only informational, and leaves the service's status unchanged.
        information: bool,
    },
    /// Adds a text to a notice, and optionally changes its times.
    Update {
        /// The ID of the notice to update.
        id: u64,
        /// The text to add to the notice.
        text: String,
        /// The new start time; `None` leaves it unchanged.
        starts_at: Option<UnixTime>,
        /// The new expected end; `None` leaves it unchanged.
        ends_at: Option<UnixTime>,
    },
    /// Marks a notice as resolved.
    Resolve {
        /// The ID of the notice to resolve.
        id: u64,
        /// A final update to add to the notice.
        text: Option<String>,
    },
}

impl TableCommand for NoticeCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        self.change(&mut state.notices, state.clock)
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Open { title, .. } => format!("notice open {title}"),
            Self::Update { id, .. } => format!("notice update {id}"),
            Self::Resolve { id, .. } => format!("notice resolve {id}"),
        })
    }
}

impl NoticeCommand {
    /// Returns the text for customers that the command carries, or an empty string.
    pub(crate) fn text(&self) -> &str {
        match self {
            Self::Open { text, .. } | Self::Update { text, .. } => text,
            Self::Resolve { text, .. } => text.as_deref().unwrap_or_default(),
        }
    }

    pub(super) fn change(&self, notices: &mut Notices, now: UnixTime) -> CommandResult {
        match self.clone() {
            Self::Open { title, text, component, starts_at, ends_at, information } => {
                let mut notice = notices.draft(title, text, component, now);
                notice.starts_at = starts_at.unwrap_or(now);
                notice.ends_at = ends_at;
                if information {
                    notice.kind = NoticeKind::Information;
                }
                notices.open(notice, now)
            }
            Self::Update { id, text, starts_at, ends_at } => {
                let mut notice = notices.require_open(id, now)?.clone();
                notice.starts_at = starts_at.unwrap_or(notice.starts_at);
                notice.ends_at = ends_at.or(notice.ends_at);
                notice.updates.push(NoticeUpdate { at: now, text });
                check(&notice, now)?;
                notices.put(notice)
            }
            Self::Resolve { id, text } => {
                let mut notice = notices.require_open(id, now)?.clone();
                notice.updates.extend(text.map(|text| NoticeUpdate { at: now, text }));
                check(&notice, UnixTime::EPOCH)?;
                notice.resolved_at = Some(now);
                notices.put(notice)
            }
        }
    }
}
