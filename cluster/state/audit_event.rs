//! The kinds of records in the audit log, and the events that hosts send for it.

use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crate::table::TableCommand;
use crate::text::clip;
use crate::{CommandResult, State};

pub(super) const ACTOR_BYTES_MAX: usize = 128;
/// The maximum length of the text of an event or a refused command. The text of an applied command
/// is never truncated.
pub(super) const WHAT_BYTES_MAX: usize = 512;

/// The kind of action that an audit record describes.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    IntoStaticStr,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum AuditKind {
    /// Somebody made a change, or attempted a change that was refused.
    #[default]
    Change,
    /// Somebody logged in or out.
    Login,
    /// Somebody tried to log in with an invalid link or token.
    FailedLogin,
    /// A visitor had a login link mailed to a customer.
    LinkRequest,
    /// Somebody searched for mail, or looked at a message.
    Search,
    /// A user requested a call or page that the user's role does not allow.
    Denied,
}

/// An action for the audit log that happened on one host and changes no table, such as a login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    pub kind: AuditKind,
    /// When the action happened.
    pub at: UnixTime,
    /// Who performed the action.
    pub actor: String,
    /// What was done, as a command line if there is one.
    pub what: String,
    /// Why the action was refused, if it was.
    pub refused: Option<String>,
}

impl AuditKind {
    /// All kinds of audit records.
    pub const ALL: [Self; 6] = [
        Self::Change,
        Self::Login,
        Self::FailedLogin,
        Self::LinkRequest,
        Self::Search,
        Self::Denied,
    ];

    /// Returns the name of the kind, as it appears in JSON.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

impl AuditEvent {
    /// Creates an event, truncating its texts to the lengths that the audit log keeps.
    pub fn new(kind: AuditKind, at: UnixTime, actor: &str, what: &str) -> Self {
        let (actor, what) = (clip(actor, ACTOR_BYTES_MAX), clip(what, WHAT_BYTES_MAX));
        Self { kind, at, actor: actor.to_owned(), what: what.to_owned(), refused: None }
    }

    /// Marks the event as refused for the reason `why`.
    #[must_use]
    pub fn refused(self, why: &str) -> Self {
        Self { refused: Some(clip(why, WHAT_BYTES_MAX).to_owned()), ..self }
    }
}

/// The audit log records these events itself, as it does every request.
impl TableCommand for Vec<AuditEvent> {
    fn apply(&self, _: &mut State) -> CommandResult {
        Ok(0)
    }
}
