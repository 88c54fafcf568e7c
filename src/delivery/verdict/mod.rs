//! Decides what a server's response means for one recipient, without any I/O.
//!
//! `judge.rs` has all the rules, as a table and as one function. [`classify()`] interprets the text
//! of a rejection, and [`dsn`] interprets the text of a bounce.

pub mod classify;
pub mod dsn;
mod grounds;
mod judge;
mod normalize;
mod patterns;

pub use classify::{
    Classification, RejectionClass, classify, classify_deferral, classify_text,
    mentions_greylisting,
};
pub(crate) use classify::{greylisting_max, may_concern_one_recipient};
pub use dsn::{DsnEntry, DsnRecipient, classify_dsn, parse_dsn};
pub use grounds::RejectionGrounds;
pub use judge::{FailureContext, HopRole, RevisionCause, judge};
pub(crate) use judge::{is_server_down, pause_after_unconfirmed, revise};
use mxfleet_base::smtp::failure::status_of;
use mxfleet_base::smtp::{Enhanced, Failure, Reply, Stage};
pub(crate) use normalize::normalize;
use strum::IntoStaticStr;

/// The outcome of a delivery attempt for one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The server accepted the message, with this reply to the final dot.
    Delivered { reply: Reply },
    /// The recipient is deferred, and there will be another attempt.
    Retry { scope: DeferralScope, failure: Failure },
    /// The recipient has failed permanently.
    Fail { reason: Reason, failure: Failure },
}

impl Verdict {
    /// Returns the enhanced status code for the delivery log and for bounces. The code's class (2,
    /// 4 or 5) follows the verdict.
    pub fn enhanced_status(&self) -> Enhanced {
        let with_class = |class, Enhanced(_, subject, detail)| Enhanced(class, subject, detail);
        match self {
            Self::Delivered { reply } => status_of(Stage::FinalDot, reply),
            Self::Retry { failure, .. } => with_class(4, failure.status),
            Self::Fail { reason: Reason::Expired, .. } => crate::kept::EXPIRED,
            Self::Fail { failure, .. } => with_class(5, failure.status),
        }
    }

    /// Returns the server's reply, or a description of the failure, as one line.
    pub fn text(&self) -> String {
        match self {
            Self::Delivered { reply } => reply.to_string(),
            Self::Fail { reason: Reason::Expired, failure } => {
                format!("delivery time expired: {failure}")
            }
            Self::Fail { reason: Reason::Unconfirmed, failure } => format!(
                "the server received the message twice, and probably delivered it, but its replies \
                 are unclear: {}",
                failure.text
            ),
            Self::Retry { failure, .. } | Self::Fail { failure, .. } => failure.to_string(),
        }
    }

    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Delivered { .. } => None,
            Self::Retry { failure, .. } | Self::Fail { failure, .. } => Some(failure),
        }
    }

    /// Returns what a deferral applies to, or `None` if the verdict is not a deferral.
    pub fn scope(&self) -> Option<DeferralScope> {
        match self {
            Self::Retry { scope, .. } => Some(*scope),
            Self::Delivered { .. } | Self::Fail { .. } => None,
        }
    }

    /// Returns whether the next server of the route may be tried without the risk that the
    /// recipient gets the message twice.
    pub(crate) fn may_try_next_server(&self) -> bool {
        self.scope().is_some_and(|scope| scope != DeferralScope::Unconfirmed)
    }
}

/// What a deferral applies to. The scope determines what the `health` module concludes about the
/// server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeferralScope {
    /// The deferral applies only to this recipient. The server works.
    Recipient,
    /// The deferral appears to apply only to this message.
    Message,
    /// The server received the whole message, and did not confirm that it accepted it.
    Unconfirmed,
    /// This server will never accept the message, but another server may.
    Unsupported,
    /// The reply names this relay as the reason for a rejection.
    Relay,
    /// SPF or DMARC fails at the server, as it does behind any relay.
    Authentication,
    /// The server rejects the original client, whose address it sees instead of this relay's.
    Client,
}

/// Why a recipient failed permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Reason {
    /// The mailbox does not exist. Only this reason counts toward the blacklist.
    UnknownUser,
    /// The server rejected the message or recipient for another reason.
    OtherPermanent,
    /// The server received the message twice, and its replies are unclear.
    Unconfirmed,
    /// The message has been queued for longer than `queue.lifetime`.
    Expired,
    /// The domain has no server that accepts mail.
    Unroutable,
    /// The server lacks an SMTP extension that the message needs.
    Unsupported,
    /// The message is in a mail loop.
    Loop,
    /// An operator returned the message to its sender.
    Operator,
}

impl Reason {
    /// Returns the label of this reason in metrics.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}
