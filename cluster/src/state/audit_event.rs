//! The kinds of records in the audit log, and the events that hosts send for it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::text::clip;
use crate::clocks::UnixTime;

pub(super) const ACTOR_BYTES_MAX: usize = 128;
/// The text of an event or of a refused command. That of an applied one is never cut.
pub(super) const WHAT_BYTES_MAX: usize = 512;

/// What a record is about.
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
)]
#[serde(rename_all = "kebab-case")]
pub enum AuditKind {
    /// A change, or an attempt that was refused.
    #[default]
    Change,
    /// A login or logout.
    Login,
    /// Attempts with a link or token that is not valid.
    FailedLogin,
    /// A visitor had a login link mailed to a customer.
    LinkRequest,
    /// Somebody searched for mail, or looked at a message.
    Search,
    /// A call or page that the role of its user does not allow.
    Denied,
}

/// Something that happened on one host and changes no table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    pub kind: AuditKind,
    /// When it happened.
    pub at: UnixTime,
    /// Who did it.
    pub actor: String,
    /// What was done, as a command line if there is one.
    pub what: String,
    /// Why it was refused, if it was.
    pub refused: Option<String>,
}

impl AuditKind {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::Change,
        Self::Login,
        Self::FailedLogin,
        Self::LinkRequest,
        Self::Search,
        Self::Denied,
    ];

    /// Its name, as in JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Change => "change",
            Self::Login => "login",
            Self::FailedLogin => "failed-login",
            Self::LinkRequest => "link-request",
            Self::Search => "search",
            Self::Denied => "denied",
        }
    }
}

impl AuditEvent {
    /// Texts are cut to the length that the log keeps.
    pub fn new(kind: AuditKind, at: UnixTime, actor: &str, what: &str) -> Self {
        let (actor, what) = (clip(actor, ACTOR_BYTES_MAX), clip(what, WHAT_BYTES_MAX));
        Self { kind, at, actor: actor.to_owned(), what: what.to_owned(), refused: None }
    }

    /// The same event, refused for this reason.
    #[must_use]
    pub fn refused(self, why: &str) -> Self {
        Self { refused: Some(clip(why, WHAT_BYTES_MAX).to_owned()), ..self }
    }
}
