//! The control envelope, which shows whether a refusal concerns a message or this relay. Pure.
//!
//! The words of a reply do not show that: servers use the same ones for junk and for clients. So
//! after a doubtful refusal of an envelope, the server is asked about one in which no stranger has
//! chosen anything: from the postmaster of this host, to a mailbox that has received mail. No text
//! follows it.

use mxfleet_base::smtp::{Failure, Response, Stage};

use super::classify::{Class, classify};
use super::grounds::Grounds;

/// What a server has done with the control envelope.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Control {
    /// So it has refused the message for the sender or the recipient.
    Accepted,
    /// It has refused both in the same way, so the cause is this relay or the server itself.
    Refused,
}

impl Control {
    /// Compare the response to the control envelope with the `failure` of a message. `None` if it
    /// shows nothing, as after greylisting.
    pub(crate) fn of(response: &Response, failure: &Failure) -> Option<Self> {
        let features = |one: &Failure| {
            let found = one.reply.as_ref().map(|reply| classify(one.stage, reply));
            (one.cause, one.status, found.map(|found| (found.class, found.grounds)))
        };
        match response {
            Response::Accepted { .. } => Some(Self::Accepted),
            // The server has not seen the envelope. Rule 2 applies if it stays down.
            Response::Failed(own) if own.stage < Stage::Mail => None,
            Response::Failed(own) => (features(own) == features(failure)).then_some(Self::Refused),
            Response::NotTried => None,
        }
    }
}

/// Whether a failure is a rejection that may concern this relay. The smarthost's policy always may.
pub(crate) fn is_doubtful(failure: &Failure, is_smarthost: bool) -> bool {
    let Some(reply) = failure.reply.as_ref().filter(|reply| reply.is_permanent()) else {
        return false;
    };
    let found = classify(failure.stage, reply);
    matches!(found.grounds, Some(Grounds::Client | Grounds::Unclear))
        || (is_smarthost && found.class != Class::UnknownUser)
}

/// Whether a failure is a rejection that gives this relay as its reason.
pub(crate) fn names_relay(failure: &Failure) -> bool {
    let grounds = failure.reply.as_ref().and_then(|reply| classify(failure.stage, reply).grounds);
    grounds == Some(Grounds::Client)
}
