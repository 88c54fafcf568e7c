//! Decides whether a failure points to a problem of the server. This module does no I/O.
//!
//! Most mail has unknown recipients, and much of the rest is greylisted, deferred because of its
//! content, or for full mailboxes. None of that counts.

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Stage};
use mxfleet_state::incidents::ProblemKind;

use super::streak::Evidence;
use crate::verdict::{
    DeferralScope, Reason, RejectionClass, RejectionGrounds, Verdict, classify, classify_deferral,
    is_setup_problem, mentions_greylisting,
};

/// Greylisting ends within this time.
const GREYLISTING_DELAY_MAX: Duration = Duration::from_mins(15);

/// The problem that a refusal points to if the message is no junk.
#[derive(Debug, Clone, Copy)]
pub struct Symptom {
    pub(super) kind: ProblemKind,
    pub(super) evidence: Evidence,
    /// Whether a server that works could turn an unknown recipient away like this. Some do so with
    /// words such as "relaying denied", but none by naming the client.
    pub(super) fits_unknown_recipient: bool,
}

impl Symptom {
    /// Returns the symptom in the verdict about a message of this age, if there is one.
    pub fn of(verdict: &Verdict, age: Duration) -> Option<Self> {
        use ProblemKind::{RejectsRecipients, RejectsRelay};
        let (kind, evidence) = match verdict {
            Verdict::Fail { reason: Reason::UnknownUser, .. } => {
                (RejectsRecipients, Evidence::Recipients)
            }
            Verdict::Fail { reason: Reason::OtherPermanent, failure }
                if is_unexplained(failure) =>
            {
                (RejectsRecipients, Evidence::Weak)
            }
            Verdict::Fail { .. } | Verdict::Delivered { .. } => return None,
            Verdict::Retry { scope: DeferralScope::Relay, .. } => (RejectsRelay, Evidence::Relay),
            Verdict::Retry { scope: DeferralScope::Authentication, .. } => {
                (RejectsRelay, Evidence::Authentication)
            }
            Verdict::Retry { scope: DeferralScope::Client, .. } => return None,
            // This failure comes from a second connection for one message. The schedule detects
            // whether the server stays down.
            Verdict::Retry { failure, .. }
                if failure.stage < Stage::Mail && failure.cause.is_broken() =>
            {
                return None;
            }
            Verdict::Retry { failure, .. } => {
                (suspected_problem(failure, age)?, Evidence::Recipients)
            }
        };
        let reply = verdict.failure().and_then(|failure| failure.reply.as_ref());
        let fits_unknown_recipient =
            evidence != Evidence::Relay || reply.is_none_or(is_setup_problem);
        Some(Self { kind, evidence, fits_unknown_recipient })
    }
}

/// Returns whether a server has rejected an envelope without giving a reason.
fn is_unexplained(failure: &Failure) -> bool {
    let reply = failure.reply.as_ref().filter(|_| failure.stage < Stage::Data);
    reply.and_then(|reply| classify(failure.stage, reply).grounds)
        == Some(RejectionGrounds::Unclear)
}

/// Returns the problem that the deferral of a message of this age would indicate if it concerned
/// all mail.
fn suspected_problem(failure: &Failure, age: Duration) -> Option<ProblemKind> {
    let Some(reply) = &failure.reply else {
        // If the reply to the final dot is garbled, the message has probably arrived.
        let has_arrived = failure.kind().is_unconfirmed() && failure.cause == Cause::Garbled;
        let is_broken = failure.cause.is_broken() && !has_arrived;
        let is_incompatible =
            failure.stage < Stage::Mail && matches!(failure.cause, Cause::Tls | Cause::Unsupported);
        return (is_broken || is_incompatible).then(|| problem_kind(failure));
    };
    if failure.ends_connection() && failure.stage < Stage::Data {
        return Some(problem_kind(failure));
    }
    // A deferral may be greylisting, unless its status is about the mail system (X.3.X) or the
    // network (X.4.X).
    let Enhanced(_, subject, detail) = failure.status;
    // Postfix denies relaying with 454 by default, and 4.7.25 is about our PTR record (RFC 7372).
    let found = classify_deferral(reply);
    let is_lasting = found.class == RejectionClass::RelayRejected
        && (is_setup_problem(reply) || (subject, detail) == (7, 25));
    let may_be_greylisting =
        (age < GREYLISTING_DELAY_MAX && !is_lasting) || mentions_greylisting(reply);
    if !reply.is_transient() || (may_be_greylisting && !matches!(subject, 3 | 4)) {
        return None;
    }
    let is_system = subject == 3 && detail != 4; // 4.3.4: the message is too large
    match (found.class, found.grounds) {
        (RejectionClass::RelayRejected, _) => Some(ProblemKind::RejectsRelay),
        (RejectionClass::UnknownUser, _) => None,
        // "Insufficient storage" may also be about a mailbox.
        (_, Some(RejectionGrounds::Message)) if !is_system => None,
        (RejectionClass::OtherPermanent | RejectionClass::Temporary, _) => {
            Some(ProblemKind::RejectsRecipients)
        }
    }
}

/// Classifies a failure that keeps all mail of a domain waiting. A server that answers only to
/// reject this relay is not down.
pub(crate) fn problem_kind(failure: &Failure) -> ProblemKind {
    match &failure.reply {
        None if failure.cause == Cause::Loop => ProblemKind::Loop,
        None if failure.cause == Cause::Forbidden => ProblemKind::Forbidden,
        None if matches!(failure.cause, Cause::Tls | Cause::Unsupported) => {
            ProblemKind::Incompatible
        }
        Some(reply)
            if reply.is_permanent()
                || classify_deferral(reply).class == RejectionClass::RelayRejected =>
        {
            ProblemKind::RejectsRelay
        }
        Some(_) | None => ProblemKind::Down,
    }
}
