//! Finds the refusals that never count against a server, and explains all others. This module does
//! no I/O.

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Reply, Stage};
use mxfleet_state::incidents::ProblemKind;

use crate::verdict::{
    DeferralScope, Reason, RejectionClass, RejectionGrounds, Verdict, classify, classify_deferral,
    greylisting_max,
};

/// What a refusal means if it concerns more than one message.
#[derive(Debug, Clone, Copy)]
pub struct Symptom {
    pub(super) kind: ProblemKind,
    pub(super) grounds: RejectionGrounds,
}

impl Symptom {
    /// Returns the symptom in the verdict about a message of this age. Returns `None` for a delivery,
    /// for greylisting, and for a reply that clearly concerns one mailbox or one message.
    pub fn of(verdict: &Verdict, age: Duration) -> Option<Self> {
        use RejectionGrounds::{Authentication, Client, Message, Recipient, Sender, Unclear};
        let (failure, scope) = (verdict.failure()?, verdict.scope());
        let grounds = match (verdict, &failure.reply) {
            // It is one of many only if the recipient is known, which the caller checks.
            (Verdict::Fail { reason: Reason::UnknownUser, .. }, _) => Recipient,
            (Verdict::Fail { reason: Reason::Unroutable, .. }, _) => Unclear,
            (Verdict::Fail { reason, .. }, _) if *reason != Reason::OtherPermanent => return None,
            (_, None) => is_server_fault(failure).then_some(Unclear)?,
            (_, Some(reply)) if reply.is_transient() => grounds_of_deferral(reply, age)?,
            (_, Some(_)) if scope == Some(DeferralScope::Unsupported) => return None,
            (_, Some(reply)) => classify(failure.stage, reply).grounds?,
        };
        let kind = match grounds {
            Message => return None,
            // Mail fails for SPF or DMARC only if it is forged.
            Authentication if scope.is_none() => return None,
            Client | Authentication => ProblemKind::RejectsRelay,
            Sender | Recipient | Unclear if failure.reply.is_none() => problem_kind(failure),
            Sender | Recipient | Unclear => ProblemKind::RejectsRecipients,
        };
        Some(Self { kind, grounds })
    }
}

/// Returns whether the server has caused a failure without a reply.
fn is_server_fault(failure: &Failure) -> bool {
    match failure.stage < Stage::Mail {
        // This was a second connection for one message. The schedule detects a server that is down.
        true => matches!(failure.cause, Cause::Tls | Cause::Unsupported),
        // If the reply to the final dot is garbled, the message has probably arrived.
        false => {
            failure.cause.is_broken()
                && (failure.stage, failure.cause) != (Stage::FinalDot, Cause::Garbled)
        }
    }
}

/// Returns what a 4xx reply objects to; `None` for greylisting, and for an unknown mailbox.
fn grounds_of_deferral(reply: &Reply, age: Duration) -> Option<RejectionGrounds> {
    // Whatever the words, X.3.X is about the mail system, except for X.3.4 (RFC 3463 section 3.4).
    match classify_deferral(reply).grounds? {
        _ if age < greylisting_max(reply) => None,
        RejectionGrounds::Message if matches!(reply.enhanced, Some(Enhanced(_, 3, 0..=3 | 5))) => {
            Some(RejectionGrounds::Unclear)
        }
        grounds => Some(grounds),
    }
}

/// Classifies a failure that keeps all mail of a domain waiting. A server that answers only to
/// reject this relay is not down.
pub(crate) fn problem_kind(failure: &Failure) -> ProblemKind {
    match (&failure.reply, failure.cause) {
        _ if failure.has_bad_certificate => ProblemKind::Certificate,
        (None, Cause::Loop) => ProblemKind::Loop,
        (None, Cause::Forbidden) => ProblemKind::Forbidden,
        (None, Cause::Tls | Cause::Unsupported) => ProblemKind::Incompatible,
        (Some(reply), _)
            if reply.is_permanent()
                || classify_deferral(reply).class == RejectionClass::RelayRejected =>
        {
            ProblemKind::RejectsRelay
        }
        _ => ProblemKind::Down,
    }
}
