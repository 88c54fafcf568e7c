//! Decides what happens to a recipient after a failure. All rules are in this file.
//!
//! | Rule | What happened | The recipient | Other mail of the domain |
//! | --- | --- | --- | --- |
//! | 1 | `2xx` to the final dot | is delivered | is sent |
//! | 2 | Any failure before MAIL, also `5xx` | waits for the server | waits with it |
//! | 3 | No reply to the final dot | waits; pauses grow sixfold | is sent |
//! | 4 | Garbage as the reply to the final dot | the same; fails the 2nd time | is sent |
//! | 5 | `421` or no reply, at MAIL or RCPT | waits | waits after 3 senders |
//! | 6 | Any other `4xx`; no reply to DATA | waits | is sent |
//! | 7 | No SMTPUTF8, or too small a SIZE | fails if all servers agree | is sent |
//! | 8 | `5xx` at RCPT: no such mailbox | fails; counts for blacklist | is sent |
//! | 9 | `5xx` about this relay | waits | waits after 5 senders |
//! | 10 | `5xx` about SPF or DMARC | waits; fails if forged | is sent |
//! | 11 | `5xx` without a clear reason | waits; fails at attempt 3 | waits after 5 senders |
//! | 12 | Any other `5xx` | fails | is sent |
//! | 13 | 9 to 11, after XCLIENT or PROXY | fails, unless about setup | is sent |
//! | 14 | A deferral after `queue.lifetime` | fails | is sent |
//! | 15 | A failure whose bounce cannot be stored | waits | is sent |
//!
//! A recipient that waits is first offered to the next server of the route, except by rules 3 and
//! 4. The senders of the last column are counted in `health/senders.rs`. A refusal of the text is
//! judged only when no other form is left to try (`attempt/form.rs`). The same table is explained
//! in `ops/docs/design/delivery.md`.

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Enhanced, Failure, FailureKind, Reply, Stage};

use super::classify::{Class, Classification, classify};
use super::grounds::Grounds;
use super::normalize::normalize;
use super::patterns::PATTERNS;
use super::{Reason, Scope, Verdict};

/// The attempt at which a rejection without a clear reason is final. By then the server has
/// accepted other senders, or rejected them, or there are none.
const UNCLEAR_ATTEMPTS_MAX: u32 = 3;
/// After each unconfirmed delivery, the next pause is longer by this factor. A server that never
/// confirms receives six copies in five days instead of 120.
const UNCONFIRMED_FACTOR: u32 = 6;

/// What is known besides the failure itself.
#[derive(Debug, Clone, Copy)]
pub struct FailureContext {
    /// The number of this attempt for the recipient, from 1.
    pub attempt: u32,
    /// How the attempt before it failed.
    pub last: Option<FailureKind>,
    /// The server accepts mail from this relay, for example this message for another recipient.
    pub accepts_relay: bool,
    /// With this rejection, the server would have rejected five senders and accepted none.
    pub rejects_everybody: bool,
    /// The memory of the server reaches back to the attempt before this one. After a restart or a
    /// takeover it does not, so how the server treats other senders is not known yet.
    pub has_watched: bool,
    /// Another server of the route has not been asked, or may accept the recipient later.
    pub has_other_server: bool,
    /// The server sees the original client instead of this relay: XCLIENT, or the PROXY protocol.
    pub sees_client: bool,
    /// The server is the smarthost, whose policy concerns our account and not a recipient.
    pub is_smarthost: bool,
    /// An operator has declared that this rejection means an unknown recipient.
    pub is_declared_unknown: bool,
}

impl FailureContext {
    /// For a reply by itself, as in a test of a server.
    pub const NONE: Self = Self {
        attempt: 1,
        last: None,
        accepts_relay: true,
        rejects_everybody: false,
        has_watched: true,
        has_other_server: false,
        sees_client: false,
        is_smarthost: false,
        is_declared_unknown: false,
    };
}

/// A verdict without its failure.
enum Ruling {
    Retry(Scope),
    Fail(Reason),
}

/// What a failure means for its recipient: rules 3 to 13.
pub fn judge(mut failure: Failure, facts: &FailureContext) -> Verdict {
    let ruling = match &failure.reply {
        _ if lacks_extension(&failure) => match facts.has_other_server {
            true => Ruling::Retry(Scope::Unsupported), // 7
            false => Ruling::Fail(Reason::Unsupported),
        },
        Some(reply) if reply.is_permanent() && failure.stage >= Stage::Mail => {
            let found = match facts.is_declared_unknown {
                true => Classification::new(Class::UnknownUser, "an operator has declared it"),
                false => classify(failure.stage, reply),
            };
            // RFC 3463 sections 3.2 and 3.8, for a reply that has no code of its own.
            failure.status = match (reply.enhanced, found.class, failure.status) {
                (None, Class::UnknownUser, _) => Enhanced(5, 1, 1),
                (None, Class::RelayRejected, Enhanced(_, 0, 0)) => Enhanced(5, 7, 1),
                (_, _, status) => status,
            };
            rejection(reply, &found, facts)
        }
        Some(_) | None => deferral(&failure, facts),
    };
    match ruling {
        Ruling::Retry(scope) => Verdict::Retry { scope, failure },
        Ruling::Fail(reason) => Verdict::Fail { reason, failure },
    }
}

/// Rules 3 to 6.
fn deferral(failure: &Failure, facts: &FailureContext) -> Ruling {
    let kind = failure.kind();
    Ruling::Retry(match kind.stage {
        // It has probably delivered the message twice, and does not receive it a third time.
        Stage::FinalDot if kind.cause == Cause::Garbled && facts.last == Some(kind) => {
            return Ruling::Fail(Reason::Unconfirmed); // 4
        }
        Stage::FinalDot if kind.is_unconfirmed() => Scope::Unconfirmed, // 3, 4
        // Servers have judged the client before they take the text.
        Stage::FinalDot => Scope::Message, // 6
        // The server has refused XCLIENT itself, so it has not seen the client.
        Stage::Banner if kind.cause == Cause::Unsupported => Scope::Message,
        _ if facts.sees_client && !failure.reply.as_ref().is_some_and(is_about_system) => {
            Scope::Client
        }
        Stage::Mail | Stage::Rcpt if failure.ends_connection() => Scope::Envelope, // 5
        Stage::Rcpt => Scope::Recipient,                                           // 6
        Stage::Mail | Stage::Data => Scope::Message,                               // 6
        // A connection that was opened again, or for another client. The first one worked.
        Stage::Queue | Stage::Connect | Stage::Banner | Stage::Helo | Stage::StartTls => {
            Scope::Message
        }
    })
}

/// Rules 8 to 13.
fn rejection(reply: &Reply, found: &Classification, facts: &FailureContext) -> Ruling {
    use Ruling::{Fail, Retry};
    let has_waited =
        facts.attempt >= UNCLEAR_ATTEMPTS_MAX && facts.has_watched && !facts.rejects_everybody;
    match found.grounds {
        None if found.class == Class::UnknownUser => Fail(Reason::UnknownUser), // 8
        _ if facts.is_smarthost && is_by_policy(reply, found) => Retry(Scope::Relay), // 9
        None | Some(Grounds::Message) => Fail(Reason::OtherPermanent),          // 12
        Some(_) if facts.sees_client && is_about_setup(reply) => Retry(Scope::Client), // 13
        Some(_) if facts.sees_client => Fail(Reason::OtherPermanent),           // 13
        Some(Grounds::Client) => Retry(Scope::Relay),                           // 9
        Some(Grounds::Authentication) => Retry(Scope::Authentication),          // 10
        Some(Grounds::Unclear) if facts.accepts_relay || has_waited => Fail(Reason::Unclear), // 11
        Some(Grounds::Unclear) => Retry(Scope::Unclear),                        // 11
    }
}

/// Rule 2: whether a failure to connect is the same for every domain at this address, so that they
/// wait together. From STARTTLS on, it depends on a domain's name for the server and its TLS
/// policy.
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

/// Rule 3: the pause before a message is sent again that a server received and did not confirm.
/// `last` has the failure before this one and the pause after it, `usual` is the pause after a
/// deferral.
pub(crate) fn pause_after_unconfirmed(
    last: Option<(FailureKind, Duration)>,
    usual: Duration,
) -> Duration {
    let last = last.filter(|(failure, _)| failure.is_unconfirmed());
    last.map_or(usual, |(_, pause)| usual.max(pause.saturating_mul(UNCONFIRMED_FACTOR)))
}

/// What is known only after the last server has replied, because it needs DNS or the disk.
#[derive(Debug, Clone, Copy)]
pub enum Later<'a> {
    /// SPF fails here, too.
    Forged,
    /// `queue.lifetime` is over.
    Expired,
    /// The bounce could not be stored, for this reason.
    NotReported(&'a str),
}

/// Rules 10, 14 and 15: the only ways in which a verdict changes.
pub(crate) fn revise(verdict: &mut Verdict, later: Later<'_>) {
    *verdict = match (&*verdict, later) {
        (Verdict::Retry { scope: Scope::Authentication, failure }, Later::Forged) => {
            Verdict::Fail { reason: Reason::OtherPermanent, failure: failure.clone() }
        }
        (Verdict::Retry { failure, .. }, Later::Expired) => {
            Verdict::Fail { reason: Reason::Expired, failure: failure.clone() }
        }
        (Verdict::Fail { .. }, Later::NotReported(why)) => {
            let text =
                format!("{} (trying again: the bounce was not stored: {why})", verdict.text());
            // RFC 3463 section 3.4: mail system full.
            let failure = Failure::local(Enhanced(4, 3, 1), text);
            Verdict::Retry { scope: Scope::Message, failure }
        }
        _ => return,
    };
}

/// Whether the server lacks what the message needs. It may reject SMTPUTF8 although it has
/// announced it: with X.6.7 or X.6.9 (RFC 6531 section 3.7), or as an unknown parameter.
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

/// Whether a rejection names security or policy (RFC 3463 section 3.8), or no reason. Without a
/// login, the submission port of Postfix replies `5.7.1 Recipient address rejected: Access denied`.
fn is_by_policy(reply: &Reply, found: &Classification) -> bool {
    matches!(reply.enhanced, Some(Enhanced(_, 7, _)))
        || matches!(found.grounds, Some(Grounds::Unclear))
}

/// Whether the server does not know the domain, or wants TLS or a login. Its administrator can
/// repair that, so the message waits.
pub(crate) fn is_about_setup(reply: &Reply) -> bool {
    let words = normalize(&reply.text()).unwrap_or_default();
    reply.code == 530
        || [&PATTERNS.setup, &PATTERNS.domain].iter().any(|l| l.find(&words).is_some())
}

/// Whether the server reports a fault of its own (RFC 3463 section 3.4), such as a full disk. With
/// 421 and 4.3.2, servers also turn away single clients.
fn is_about_system(reply: &Reply) -> bool {
    reply.code != 421 && matches!(reply.enhanced, Some(Enhanced(4, 3, 0 | 1 | 5)))
}

#[cfg(test)]
mod tests;
