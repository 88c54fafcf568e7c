//! Decides what happens to a recipient after a failure. All rules are in this file.
//!
//! | Rule | What happened | The recipient |
//! | --- | --- | --- |
//! | 1 | `2xx` to the final dot | is delivered |
//! | 2 | Any failure before MAIL, also `5xx` | waits for the server, with all other mail |
//! | 3 | No reply to the final dot | waits; pauses grow sixfold |
//! | 4 | Garbage as the reply to the final dot | the same; fails the second time |
//! | 5 | Any `4xx`; no reply to another command | waits |
//! | 6 | No SMTPUTF8, or too small a SIZE | fails if all servers agree |
//! | 7 | `5xx` at RCPT: no such mailbox | fails; counts for the blacklist |
//! | 8 | `5xx` about this relay, or without a reason | fails once the server accepts other mail |
//! | 9 | `5xx` about SPF or DMARC | waits if it has passed them here |
//! | 10 | Any other `5xx` | fails |
//! | 11 | 8 or 9, after XCLIENT or PROXY | fails, unless about the setup |
//! | 12 | A deferral after `queue.lifetime` | fails |
//! | 13 | A failure whose bounce cannot be stored | waits |
//!
//! **Invariant:** from MAIL on, a reply concerns only its own message. Other mail is sent.
//!
//! A deferred recipient is first offered to the next server of the route, unless rule 3 or 4
//! applies. A refusal of the message text is judged only when no other form of the text is left to
//! try (`attempt/form.rs`). `ops/docs/design/delivery.md` explains the rules.

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Enhanced, Failure, FailureKind, Reply, Stage};

use super::classify::{Classification, RejectionClass, classify};
use super::control::ControlOutcome;
use super::grounds::RejectionGrounds;
use super::normalize::normalize;
use super::patterns::PATTERNS;
use super::{DeferralScope, Reason, Verdict};

/// The factor by which the retry pause grows after each unconfirmed delivery. A server that never
/// confirms receives six copies in five days instead of 120.
const UNCONFIRMED_BACKOFF_FACTOR: u32 = 6;

/// The facts about the server and earlier attempts that are needed to judge a failure.
#[derive(Debug, Clone, Copy)]
pub struct FailureContext {
    /// How the previous attempt failed, if there was one.
    pub last: Option<FailureKind>,
    /// How the server answered the control envelope, if one was sent right after this failure.
    pub control: Option<ControlOutcome>,
    /// Whether the server has accepted other mail since it last rejected this message.
    pub has_accepted_since: bool,
    /// Whether the server has accepted this message for another recipient, or belongs to no
    /// customer.
    pub accepts_relay: bool,
    /// Whether the server used to accept this sender, or seems to reject everybody.
    pub is_suspect: bool,
    /// Whether the server still refused every envelope when this connection was opened, or later.
    pub was_blocking: bool,
    /// Whether the server has rejected this message before, and this host has tracked the server's
    /// replies ever since. A restart or a takeover loses that history.
    pub is_repeated: bool,
    /// Whether another server of the route has not been tried yet, or may accept the recipient
    /// later.
    pub has_other_server: bool,
    /// Whether the server sees the original client instead of this relay, through XCLIENT or the
    /// PROXY protocol.
    pub sees_client: bool,
    /// Whether the server is the smarthost, whose policy concerns our account and not a recipient.
    pub is_smarthost: bool,
    /// Whether an operator has declared that this rejection means an unknown recipient.
    pub is_declared_unknown: bool,
}

impl FailureContext {
    /// The context for judging a reply in isolation, as in a test of a server.
    pub const NONE: Self = Self {
        last: None,
        control: None,
        has_accepted_since: false,
        accepts_relay: true,
        is_suspect: false,
        was_blocking: false,
        is_repeated: false,
        has_other_server: false,
        sees_client: false,
        is_smarthost: false,
        is_declared_unknown: false,
    };
}

/// The decision to retry or to fail, which becomes a `Verdict` once the failure is attached.
enum RetryOrFail {
    Retry(DeferralScope),
    Fail(Reason),
}

/// Decides whether a recipient is deferred or fails permanently after `failure` (rules 3 to 11 of
/// this module).
pub fn judge(mut failure: Failure, facts: &FailureContext) -> Verdict {
    let ruling = match &failure.reply {
        _ if lacks_extension(&failure) => match facts.has_other_server {
            true => RetryOrFail::Retry(DeferralScope::Unsupported), // 6
            false => RetryOrFail::Fail(Reason::Unsupported),
        },
        Some(reply) if reply.is_permanent() && failure.stage >= Stage::Mail => {
            let found = match facts.is_declared_unknown {
                true => {
                    Classification::new(RejectionClass::UnknownUser, "an operator has declared it")
                }
                false => classify(failure.stage, reply),
            };
            // A reply without an enhanced code gets one from its class (RFC 3463 sections 3.2 and
            // 3.8).
            failure.status = match (reply.enhanced, found.class, failure.status) {
                (None, RejectionClass::UnknownUser, _) => Enhanced(5, 1, 1),
                (None, RejectionClass::RelayRejected, Enhanced(_, 0, 0)) => Enhanced(5, 7, 1),
                (_, _, status) => status,
            };
            judge_rejection(reply, &found, facts)
        }
        Some(_) | None => judge_deferral(&failure, facts),
    };
    match ruling {
        RetryOrFail::Retry(scope) => Verdict::Retry { scope, failure },
        RetryOrFail::Fail(reason) => Verdict::Fail { reason, failure },
    }
}

/// Judges a 4xx reply, a missing reply or a garbled reply (rules 3 to 5 of this module).
fn judge_deferral(failure: &Failure, facts: &FailureContext) -> RetryOrFail {
    let kind = failure.kind();
    RetryOrFail::Retry(match kind.stage {
        // The server has probably delivered the message twice, so it does not get a third copy.
        Stage::FinalDot if kind.cause == Cause::Garbled && facts.last == Some(kind) => {
            return RetryOrFail::Fail(Reason::Unconfirmed); // 4
        }
        Stage::FinalDot if kind.is_unconfirmed() => DeferralScope::Unconfirmed, // 3, 4
        // Servers check the client before they take the text, so a deferral this late concerns the
        // message.
        Stage::FinalDot => DeferralScope::Message,
        // The server has refused the XCLIENT command itself, so it has not seen the original
        // client.
        Stage::Banner if kind.cause == Cause::Unsupported => DeferralScope::Message,
        _ if facts.sees_client && !failure.reply.as_ref().is_some_and(is_server_fault) => {
            DeferralScope::Client
        }
        _ if failure.ends_connection() && facts.control == Some(ControlOutcome::Refused) => {
            DeferralScope::Relay
        }
        Stage::Rcpt => DeferralScope::Recipient,
        Stage::Mail | Stage::Data => DeferralScope::Message,
        // A failure before MAIL gets here only from a connection that was reopened, or opened for
        // another client. The first connection worked.
        Stage::Queue | Stage::Connect | Stage::Banner | Stage::Helo | Stage::StartTls => {
            DeferralScope::Message
        }
    })
}

/// Judges a 5xx reply to MAIL or a later command (rules 7 to 11 of this module).
fn judge_rejection(reply: &Reply, found: &Classification, facts: &FailureContext) -> RetryOrFail {
    use RetryOrFail::{Fail, Retry};
    match found.grounds {
        None if found.class == RejectionClass::UnknownUser => Fail(Reason::UnknownUser), // 7
        _ if facts.is_smarthost && is_policy_rejection(reply, found) => {
            judge_relay_rejection(true, facts)
        }
        None | Some(RejectionGrounds::Message) => Fail(Reason::OtherPermanent), // 10
        Some(_) if facts.sees_client && is_setup_problem(reply) => Retry(DeferralScope::Client), // 11
        Some(_) if facts.sees_client => Fail(Reason::OtherPermanent), // 11
        Some(RejectionGrounds::Authentication) => Retry(DeferralScope::Authentication), // 9
        Some(RejectionGrounds::Client) => judge_relay_rejection(true, facts),
        Some(RejectionGrounds::Unclear) => judge_relay_rejection(false, facts),
    }
}

/// Judges a 5xx reply that may concern this relay instead of the message (rule 8 of this module).
/// `is_named` means that the reply gives this relay as its reason.
fn judge_relay_rejection(is_named: bool, facts: &FailureContext) -> RetryOrFail {
    let (fails, waits) =
        (RetryOrFail::Fail(Reason::OtherPermanent), RetryOrFail::Retry(DeferralScope::Relay));
    match facts.control {
        // The server may have stopped blocking this relay between the message and the control
        // envelope.
        Some(ControlOutcome::Accepted) if facts.was_blocking => waits,
        Some(ControlOutcome::Accepted) => fails,
        // The message waits even if the server has accepted other mail meanwhile: the server may
        // limit our rate, or exempt some mailboxes.
        Some(ControlOutcome::Refused) if is_named => waits,
        _ if facts.has_accepted_since => fails,
        _ if is_named => waits,
        _ if facts.accepts_relay => fails,
        Some(ControlOutcome::Refused) => waits,
        None if facts.is_suspect => waits,
        None if facts.is_repeated => fails,
        None => RetryOrFail::Retry(DeferralScope::Unclear),
    }
}

/// Returns whether a failure to connect affects every domain at this address, so that all of them
/// wait together (rule 2 of this module). From STARTTLS on, a failure depends on a domain's name
/// for the server and on its TLS policy.
pub(crate) fn is_server_down(failure: &Failure, uses_ehlo: bool) -> bool {
    match failure.stage {
        Stage::Connect | Stage::Banner => true,
        Stage::Helo => uses_ehlo,
        Stage::Queue
        | Stage::StartTls
        | Stage::Mail
        | Stage::Rcpt
        | Stage::Data
        | Stage::FinalDot => false,
    }
}

/// Returns the pause before resending a message that a server received and did not confirm (rule 3
/// of this module). `last` is the previous failure with the pause that followed it, and `usual` is
/// the pause after an ordinary deferral.
pub(crate) fn pause_after_unconfirmed(
    last: Option<(FailureKind, Duration)>,
    usual: Duration,
) -> Duration {
    let last = last.filter(|(failure, _)| failure.is_unconfirmed());
    last.map_or(usual, |(_, pause)| usual.max(pause.saturating_mul(UNCONFIRMED_BACKOFF_FACTOR)))
}

/// A fact that can change a verdict. It needs DNS or the disk, and so is known only after the last
/// server has replied.
#[derive(Debug, Clone, Copy)]
pub enum RevisionCause<'a> {
    /// The message did not pass SPF or DMARC at this relay either.
    Forged,
    /// The message has been queued for longer than `queue.lifetime`.
    Expired,
    /// The bounce could not be stored, for this reason.
    NotReported(&'a str),
}

/// Revises a verdict for a fact that became known after the attempt (rules 9, 12 and 13 of this
/// module). A verdict changes in no other way.
pub(crate) fn revise(verdict: &mut Verdict, later: RevisionCause<'_>) {
    *verdict = match (&*verdict, later) {
        (
            Verdict::Retry { scope: DeferralScope::Authentication, failure },
            RevisionCause::Forged,
        ) => Verdict::Fail { reason: Reason::OtherPermanent, failure: failure.clone() },
        (Verdict::Retry { failure, .. }, RevisionCause::Expired) => {
            Verdict::Fail { reason: Reason::Expired, failure: failure.clone() }
        }
        (Verdict::Fail { .. }, RevisionCause::NotReported(why)) => {
            let text =
                format!("{} (trying again: the bounce was not stored: {why})", verdict.text());
            // 4.3.1 means "mail system full" (RFC 3463 section 3.4).
            let failure = Failure::local(Enhanced(4, 3, 1), text);
            Verdict::Retry { scope: DeferralScope::Message, failure }
        }
        _ => return,
    };
}

/// Returns whether the server lacks an SMTP extension that the message needs. A server may announce
/// SMTPUTF8 and still reject it: with X.6.7 or X.6.9 (RFC 6531 section 3.7), or as an unknown
/// parameter.
fn lacks_extension(failure: &Failure) -> bool {
    let names_smtputf8 = |reply: &Reply| {
        matches!(reply.enhanced, Some(Enhanced(_, 6, 7 | 9)))
            || (matches!(reply.code, 500..=504 | 555)
                && reply.text().to_ascii_uppercase().contains("SMTPUTF8"))
    };
    failure.status.0 == 5
        && failure.stage >= Stage::Mail
        && (failure.cause == Cause::Unsupported
            || failure.reply.as_ref().is_some_and(names_smtputf8))
}

/// Returns whether a rejection cites security or policy (RFC 3463 section 3.8), or gives no reason.
/// Without a login, the submission port of Postfix replies
/// `5.7.1 Recipient address rejected: Access denied`.
fn is_policy_rejection(reply: &Reply, found: &Classification) -> bool {
    matches!(reply.enhanced, Some(Enhanced(_, 7, _)))
        || matches!(found.grounds, Some(RejectionGrounds::Unclear))
}

/// Returns whether the reply shows that the server does not know the domain, or requires TLS or a
/// login. The server's administrator can fix that, so the message waits.
pub(crate) fn is_setup_problem(reply: &Reply) -> bool {
    let words = normalize(&reply.text()).unwrap_or_default();
    reply.code == 530
        || [&PATTERNS.setup, &PATTERNS.domain].iter().any(|l| l.find(&words).is_some())
}

/// Returns whether the server reports a fault of its own (RFC 3463 section 3.4), such as a full
/// disk. 421 and 4.3.2 do not count, because servers also use them to turn away single clients.
fn is_server_fault(reply: &Reply) -> bool {
    reply.code != 421 && matches!(reply.enhanced, Some(Enhanced(4, 3, 0 | 1 | 5)))
}

#[cfg(test)]
mod tests;
