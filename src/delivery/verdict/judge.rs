//! Decides what happens to a recipient after a failure. All rules are in this file.
//!
//! | Rule | What happened | The recipient |
//! | --- | --- | --- |
//! | 1 | `2xx` to the final dot | is delivered |
//! | 2 | Any failure before MAIL, also `5xx` | waits for the server, with all other mail |
//! | 3 | `4xx`, or no reply | waits |
//! | 4 | `5xx` that names this relay, for credible mail | waits, but fails if it is rejected again after a delivery |
//! | 5 | `5xx` about SPF or DMARC | waits if it has passed them here |
//! | 6 | Any other `5xx`, or expiry | fails, and is kept |
//!
//! A recipient also waits instead of failing if its mailbox may have moved to another server.
//!
//! **Invariant:** from MAIL on, a reply concerns only its own message. Other mail is sent.
//!
//! A deferred recipient is first offered to the next server of the route, unless the server may
//! have accepted it. A refusal of the message text is judged only when no other form of the text is
//! left to try (`attempt/form.rs`). `ops/docs/design/delivery.md` explains the rules.

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Enhanced, Failure, FailureKind, Reply, Stage};

use super::classify::{Classification, RejectionClass, classify};
use super::grounds::RejectionGrounds;
use super::normalize::normalize;
use super::patterns::PATTERNS;
use super::{DeferralScope, Reason, Verdict};

/// The factor by which the retry pause grows after each unconfirmed delivery. A server that never
/// confirms receives six copies in five days instead of 120.
const UNCONFIRMED_BACKOFF_FACTOR: u32 = 6;

/// What a server is to us, which determines whom its rejections concern.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HopRole {
    /// The server sees this relay as its client.
    Server,
    /// The server sees the original client, through XCLIENT or the PROXY protocol.
    SeesClient,
    /// The server is the smarthost, whose policy concerns our account and not a recipient.
    Smarthost,
}

/// The facts about the message and its earlier attempts that are needed to judge a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FailureContext {
    pub role: HopRole,
    /// How the previous attempt failed, if there was one.
    pub last: Option<FailureKind>,
    /// Whether SPF or DKIM confirms the message, and it is not marked as spam.
    pub is_reputable: bool,
    /// Whether the recipient was listed or verified, or had received mail before.
    pub is_known: bool,
    /// Whether this host has delivered to the domain since it last got this rejection.
    pub has_delivered_since: bool,
    /// Whether another server of the route has not been tried yet, or may accept the recipient
    /// later.
    pub has_other_server: bool,
    /// Whether an operator has declared that this rejection means an unknown recipient.
    pub is_declared_unknown: bool,
}

impl FailureContext {
    /// The context for judging a reply in isolation, as in a test of a server.
    pub const NONE: Self = Self {
        role: HopRole::Server,
        last: None,
        is_reputable: true,
        is_known: false,
        has_delivered_since: false,
        has_other_server: false,
        is_declared_unknown: false,
    };
}

/// The decision to retry or to fail, which becomes a `Verdict` once the failure is attached.
enum RetryOrFail {
    Retry(DeferralScope),
    Fail(Reason),
}

/// Decides whether a recipient is deferred or fails permanently after `failure` (rules 3 to 6 of
/// this module).
pub fn judge(mut failure: Failure, facts: &FailureContext) -> Verdict {
    let ruling = match &failure.reply {
        _ if lacks_extension(&failure) => match facts.has_other_server {
            true => RetryOrFail::Retry(DeferralScope::Unsupported),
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
            judge_rejection(failure.stage, reply, &found, facts)
        }
        Some(_) | None => judge_deferral(&failure, facts),
    };
    match ruling {
        RetryOrFail::Retry(scope) => Verdict::Retry { scope, failure },
        RetryOrFail::Fail(reason) => Verdict::Fail { reason, failure },
    }
}

/// Judges a 4xx reply, a missing reply or a garbled reply (rule 3 of this module).
fn judge_deferral(failure: &Failure, facts: &FailureContext) -> RetryOrFail {
    let kind = failure.kind();
    RetryOrFail::Retry(match kind.stage {
        // The server has probably delivered the message twice, so it does not get a third copy.
        Stage::FinalDot if kind.cause == Cause::Garbled && facts.last == Some(kind) => {
            return RetryOrFail::Fail(Reason::Unconfirmed);
        }
        Stage::FinalDot if kind.is_unconfirmed() => DeferralScope::Unconfirmed,
        // Servers check the client before they take the text, so a deferral this late concerns the
        // message.
        Stage::FinalDot => DeferralScope::Message,
        // The server has refused the XCLIENT command itself, so it has not seen the original
        // client.
        Stage::Banner if kind.cause == Cause::Unsupported => DeferralScope::Message,
        _ if facts.role == HopRole::SeesClient
            && !failure.reply.as_ref().is_some_and(is_server_fault) =>
        {
            DeferralScope::Client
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

/// Judges a 5xx reply to MAIL or a later command (rules 4 to 6 of this module).
fn judge_rejection(
    stage: Stage,
    reply: &Reply,
    found: &Classification,
    facts: &FailureContext,
) -> RetryOrFail {
    use RejectionGrounds::{Authentication, Client, Message, Recipient, Sender, Unclear};
    if found.class == RejectionClass::UnknownUser {
        return RetryOrFail::Fail(Reason::UnknownUser);
    }
    // Before the text, a server cannot have recognized junk by its content.
    let is_credible = facts.is_reputable || (facts.is_known && stage < Stage::Data);
    let waits = match (facts.role, found.grounds) {
        (HopRole::Smarthost, _) if is_policy_rejection(reply, found) => {
            (!facts.has_delivered_since).then_some(DeferralScope::Relay)
        }
        (_, None | Some(Message | Sender | Recipient)) => None,
        (HopRole::SeesClient, _) => is_setup_problem(reply).then_some(DeferralScope::Client),
        (_, Some(Client)) => {
            (is_credible && !facts.has_delivered_since).then_some(DeferralScope::Relay)
        }
        (_, Some(Authentication)) => Some(DeferralScope::Authentication),
        (_, Some(Unclear)) => None,
    };
    waits.map_or(RetryOrFail::Fail(Reason::OtherPermanent), RetryOrFail::Retry)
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
    /// The bounce waits for the results of the message's other recipients.
    BounceWaits,
    /// The mailbox may be on another server by now.
    Moved,
}

/// Revises a verdict for a fact that became known after the attempt (rules 5 and 6 of this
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
        (Verdict::Fail { .. }, RevisionCause::BounceWaits) => {
            let text =
                format!("{} (failed; the bounce waits for other recipients)", verdict.text());
            let failure = Failure::local(Enhanced(4, 0, 0), text);
            Verdict::Retry { scope: DeferralScope::Message, failure }
        }
        (Verdict::Fail { .. }, RevisionCause::Moved) => {
            let text = format!("{} (trying again: the mailbox may have moved)", verdict.text());
            let failure = Failure::local(Enhanced(4, 0, 0), text);
            Verdict::Retry { scope: DeferralScope::Recipient, failure }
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
fn is_setup_problem(reply: &Reply) -> bool {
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
