//! Interprets the reply to a control envelope, which shows whether a refusal concerns one message
//! or this relay. This module does no I/O.
//!
//! Servers use the same words to reject junk and to reject clients. So after an ambiguous refusal,
//! the server is offered an envelope in which no stranger has chosen anything: from the postmaster
//! of this host, to a mailbox that has received mail. No message text follows.

use mxfleet_base::smtp::{Failure, Response, Stage};

use super::classify::{RejectionClass, classify};
use super::grounds::RejectionGrounds;

/// How a server has answered the control envelope, a harmless MAIL and RCPT that is sent after an
/// ambiguous refusal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControlOutcome {
    /// The server has accepted the control envelope, so it refused the message because of the
    /// sender or the recipient.
    Accepted,
    /// The server has refused the control envelope in the same way as the message, so the cause is
    /// this relay or the server itself.
    Refused,
}

impl ControlOutcome {
    /// Compares the response to the control envelope with the `failure` of a message. Returns
    /// `None` if the response is inconclusive, as after greylisting.
    pub(crate) fn of(response: &Response, failure: &Failure) -> Option<Self> {
        let features = |one: &Failure| {
            let found = one.reply.as_ref().map(|reply| classify(one.stage, reply));
            (one.cause, one.status, found.map(|found| (found.class, found.grounds)))
        };
        match response {
            Response::Accepted { .. } => Some(Self::Accepted),
            // The server has not seen the control envelope. If the server stays down, rule 2 in
            // `judge.rs` applies.
            Response::Failed(own) if own.stage < Stage::Mail => None,
            Response::Failed(own) => (features(own) == features(failure)).then_some(Self::Refused),
            Response::NotTried => None,
        }
    }
}

/// Returns whether a failure is a rejection that may concern this relay. From the smarthost, every
/// rejection may, except that of an unknown mailbox.
pub(crate) fn may_concern_relay(failure: &Failure, is_smarthost: bool) -> bool {
    let Some(reply) = failure.reply.as_ref().filter(|reply| reply.is_permanent()) else {
        return false;
    };
    let found = classify(failure.stage, reply);
    matches!(found.grounds, Some(RejectionGrounds::Client | RejectionGrounds::Unclear))
        || (is_smarthost && found.class != RejectionClass::UnknownUser)
}

/// Returns whether a failure is a rejection that gives this relay as its reason.
pub(crate) fn blames_relay(failure: &Failure) -> bool {
    let grounds = failure.reply.as_ref().and_then(|reply| classify(failure.stage, reply).grounds);
    grounds == Some(RejectionGrounds::Client)
}
