//! From a response to a verdict: delivered, deferred or failed.

use std::time::Duration;

use super::classify::{Class, classify};
use super::grounds::Grounds;
use crate::base::smtp::failure::status_of;
use crate::base::smtp::{Cause, Enhanced, Failure, FailureKind, Reply, Stage};

/// After each unconfirmed delivery, the next pause is longer by this factor. A server that never
/// confirms receives six copies in five days instead of 120.
const UNCONFIRMED_FACTOR: u32 = 6;

/// The pause before a message is sent again that a server received and did not confirm. `last` has
/// the last failure and the pause after it, `usual` is the pause after a deferral.
pub fn pause_after_unconfirmed(last: Option<(FailureKind, Duration)>, usual: Duration) -> Duration {
    let last = last.filter(|(failure, _)| failure.is_unconfirmed());
    last.map_or(usual, |(_, pause)| usual.max(pause.saturating_mul(UNCONFIRMED_FACTOR)))
}

/// What an attempt means for one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The server accepted the message, with this reply to the final dot.
    Delivered { reply: Reply },
    /// There will be another attempt.
    Retry { scope: Scope, failure: Failure },
    /// The recipient has failed for good.
    Fail { reason: Reason, failure: Failure },
}

impl Verdict {
    /// The status code for the delivery log and for bounces. Its class follows the verdict.
    pub fn dsn(&self) -> Enhanced {
        let with_class = |class, Enhanced(_, subject, detail)| Enhanced(class, subject, detail);
        match self {
            Self::Delivered { reply } => status_of(Stage::FinalDot, reply),
            Self::Retry { failure, .. } => with_class(4, failure.status),
            // RFC 3463 section 3.5: delivery time expired.
            Self::Fail { reason: Reason::Expired, .. } => Enhanced(5, 4, 7),
            Self::Fail { failure, .. } => with_class(5, failure.status),
        }
    }

    /// The reply, or a description of the failure, in one line.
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

    /// The verdict after an earlier attempt that ended with `last`. A server that received the whole
    /// message twice, and whose replies are unclear, has probably delivered it twice. It does not
    /// receive it a third time.
    #[must_use]
    pub fn after(self, last: Option<FailureKind>) -> Self {
        let unclear = FailureKind { stage: Stage::FinalDot, cause: Cause::Garbled };
        match self {
            Self::Retry { failure, .. } if failure.kind() == unclear && last == Some(unclear) => {
                Self::Fail { reason: Reason::Unconfirmed, failure }
            }
            verdict => verdict,
        }
    }

    /// Whether another server of the route may accept the recipient, without the risk that it
    /// receives the message twice.
    pub fn may_try_next_server(&self) -> bool {
        match self {
            Self::Delivered { .. } => false,
            Self::Retry { scope, .. } => *scope != Scope::Unconfirmed,
            Self::Fail { reason, .. } => *reason == Reason::Unsupported,
        }
    }

    /// The verdict after the next server of the route could not accept the recipient either.
    /// `self` is that of the server before. What one server does not support may be accepted by
    /// another one later.
    #[must_use]
    pub fn then(self, next: Self) -> Self {
        match (&self, &next) {
            (Self::Retry { .. }, Self::Fail { reason: Reason::Unsupported, .. }) => self,
            _ => next,
        }
    }
}

/// What a temporary failure affects, so that other mail is not delayed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Scope {
    Recipient,
    /// This message, for all its recipients at this server.
    Message,
    /// This message, unless the server treats others alike: it closed the connection when it saw
    /// the sender or a recipient.
    Envelope,
    /// This message: the server received all of it, and did not confirm that it accepted it.
    /// Another attempt may deliver it twice.
    Unconfirmed,
    /// All mail to this server.
    Destination,
    /// All mail from this relay: the server rejects it permanently.
    Relay,
    /// Relayed mail of this sender's domain: SPF or DMARC fails at the server.
    Authentication,
}

/// Why a recipient failed permanently.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Reason {
    /// The mailbox does not exist. The only reason that counts for the blacklist.
    UnknownUser,
    /// The server rejected the message or recipient for another reason.
    OtherPermanent,
    /// The server rejected the message or this relay; its reply does not show which.
    Unclear,
    /// The server received the message twice, and its replies are unclear.
    Unconfirmed,
    /// `queue.lifetime` is over.
    Expired,
    /// The domain has no server that accepts mail.
    Unroutable,
    /// The server lacks an SMTP extension that the message needs.
    Unsupported,
    /// The message is in a mail loop.
    Loop,
    /// An operator returned it.
    Operator,
}

impl Reason {
    /// The name in metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::UnknownUser => "unknown_user",
            Self::OtherPermanent | Self::Unclear => "other_permanent",
            Self::Unconfirmed => "unconfirmed",
            Self::Expired => "expired",
            Self::Unroutable => "unroutable",
            Self::Unsupported => "unsupported",
            Self::Loop => "loop",
            Self::Operator => "operator",
        }
    }
}

impl From<Failure> for Verdict {
    fn from(mut failure: Failure) -> Self {
        let stage = failure.stage;
        let reason = match &failure.reply {
            Some(reply) if reply.is_permanent() && stage >= Stage::Mail => {
                let found = classify(stage, reply);
                failure.status = match (reply.enhanced, found.class, failure.status) {
                    (None, Class::UnknownUser, _) => Enhanced(5, 1, 1),
                    (None, Class::RelayRejected, Enhanced(_, 0, 0)) => Enhanced(5, 7, 1),
                    (_, _, status) => status,
                };
                match (found.class, found.grounds) {
                    _ if lacks_smtputf8(reply) => Reason::Unsupported,
                    (Class::UnknownUser, _) => Reason::UnknownUser,
                    (_, Some(Grounds::Authentication)) => {
                        return Self::Retry { scope: Scope::Authentication, failure };
                    }
                    (Class::RelayRejected, _) => {
                        return Self::Retry { scope: Scope::Relay, failure };
                    }
                    (_, Some(Grounds::Unclear)) => Reason::Unclear,
                    (Class::OtherPermanent | Class::Temporary, _) => Reason::OtherPermanent,
                }
            }
            None if failure.status.0 == 5 => Reason::Unsupported,
            _ => return Self::Retry { scope: scope(&failure), failure },
        };
        Self::Fail { reason, failure }
    }
}

/// Whether a server rejects SMTPUTF8, which it may have announced: X.6.7 and X.6.9 of RFC 6531
/// section 3.7, or an unknown parameter.
fn lacks_smtputf8(reply: &Reply) -> bool {
    matches!(reply.enhanced, Some(Enhanced(_, 6, 7 | 9)))
        || (matches!(reply.code, 500..=504 | 555)
            && reply.text().to_ascii_uppercase().contains("SMTPUTF8"))
}

fn scope(failure: &Failure) -> Scope {
    match failure.stage {
        _ if failure.kind().is_unconfirmed() => Scope::Unconfirmed,
        Stage::Queue | Stage::Connect | Stage::Banner | Stage::Helo | Stage::StartTls => {
            Scope::Destination
        }
        Stage::Mail | Stage::Rcpt if failure.ends_connection() => Scope::Envelope,
        Stage::Rcpt => Scope::Recipient,
        Stage::Mail | Stage::Data | Stage::FinalDot => Scope::Message,
    }
}
