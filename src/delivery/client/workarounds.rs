//! Chooses workarounds for servers that implement SMTP or TLS incorrectly.
//!
//! [`suggest`] decides from the replies of a server whether to try again with a workaround. A
//! workaround that has helped is kept for a while in `health`, so that the next connection starts
//! with it, unless it gives up encryption.

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Reply, Stage};
use mxfleet_state::domains::{Extension, Extensions};

use crate::health::Workarounds;

/// The facts about a transaction that failed before its text was sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FailedTransaction<'a> {
    /// The failure of the first recipient that was tried.
    pub(crate) failure: &'a Failure,
    /// The extensions whose parameters were sent with the command that failed.
    pub(crate) parameters: Extensions,
    /// Whether the commands were pipelined.
    pub(crate) was_grouped: bool,
    /// Whether this was the first transaction on the connection.
    pub(crate) is_first: bool,
    /// Whether the connection is encrypted although TLS is optional.
    pub(crate) may_drop_tls: bool,
    /// The workarounds that the failed transaction already used.
    pub(crate) workarounds: Workarounds,
}

/// Returns the workarounds to try next, if the server may accept the same message with them.
pub(crate) fn suggest(tried: &FailedTransaction<'_>) -> Option<Workarounds> {
    let Failure { stage, cause, reply, .. } = tried.failure;
    let now = tried.workarounds;
    // EHLO may have failed only once. Without it there is neither TLS nor any other extension.
    let with_ehlo = now.disables(Extension::Ehlo).then(|| now.with(Extension::Ehlo));
    let without_tls = tried.may_drop_tls.then(|| now.without(Extension::StartTls));
    match reply {
        None if cause.is_broken() && !tried.is_first => None,
        None if cause.is_broken() && *stage == Stage::Mail && tried.may_drop_tls => without_tls,
        None if cause.is_broken() && tried.was_grouped => Some(now.without(Extension::Pipelining)),
        None if cause.is_broken() => without_tls,
        None if *cause == Cause::Unsupported => with_ehlo,
        // A server that denies relaying may identify this relay by its client certificate.
        Some(reply) if needs_tls(reply) || (denies_relaying(reply) && with_ehlo.is_some()) => {
            with_ehlo
        }
        Some(reply) if tried.may_drop_tls && is_tls_failure(*stage, reply) => without_tls,
        Some(reply) if tried.was_grouped && is_pipelining_failure(*stage, reply) => {
            Some(now.without(Extension::Pipelining))
        }
        Some(reply) if is_about_parameters(reply) => {
            let rejected = rejected_extensions(tried.parameters, reply);
            let without = now.without.union(rejected);
            (!rejected.is_empty()).then_some(Workarounds { without, ..now })
        }
        Some(_) | None => None,
    }
}

/// Returns whether a reply means that the server accepts no mail without TLS (RFC 3207 section 4,
/// RFC 5248 for X.7.10).
pub(crate) fn needs_tls(reply: &Reply) -> bool {
    const PHRASES: [&str; 5] = [
        "issue a starttls",
        "tls required",
        "tls is required",
        "encryption required",
        "encryption is required",
    ];
    reply.code == 530
        || matches!(reply.enhanced, Some(Enhanced(5, 7, 10)))
        || (reply.code >= 400 && mentions(reply, &PHRASES))
}

/// Returns whether a reply denies relaying or asks for a certificate.
fn denies_relaying(reply: &Reply) -> bool {
    mentions(reply, &["relay access", "relaying", "relay not", "to relay", "certificate"])
}

/// Returns whether a server reports after the handshake that TLS has failed, as Sendmail and Exim
/// do.
fn is_tls_failure(stage: Stage, reply: &Reply) -> bool {
    stage == Stage::Mail
        && mentions(reply, &["tls handshake", "tls not available", "security failure"])
}

/// Returns whether a reply contains one of `phrases`, which must be in lower case.
fn mentions(reply: &Reply, phrases: &[&str]) -> bool {
    let text = reply.text().to_ascii_lowercase();
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// Returns whether a reply shows that the server has lost pipelined commands, or objects to
/// pipelining.
fn is_pipelining_failure(stage: Stage, reply: &Reply) -> bool {
    let is_policy = matches!(reply.enhanced, Some(Enhanced(_, 7, _)));
    (reply.code == 503 && stage >= Stage::Rcpt && !is_policy) || objects_to_pipelining(reply)
}

/// Returns whether a reply complains of commands that were sent too early.
pub(crate) fn objects_to_pipelining(reply: &Reply) -> bool {
    mentions(reply, &["pipelin", "synchroni"])
}

/// Returns whether a rejection may be about the parameters of MAIL or RCPT. A rejection of an
/// address or by policy has a status code X.1.X or X.7.X instead, or names its subject, as Postfix
/// does with `504 5.5.2 Sender address rejected`.
pub(crate) fn is_about_parameters(reply: &Reply) -> bool {
    let has_other_cause = matches!(reply.enhanced, Some(Enhanced(_, 1 | 7, _)))
        || mentions(reply, &["address", "helo command"]);
    match reply.code {
        555 => true,
        500..=504 => !has_other_cause,
        505..600 => !has_other_cause && mentions(reply, &["parameter", "option"]),
        _ => false,
    }
}

/// Returns the extensions among `parameters` that a rejection names, or else all of them. Returns
/// none if the reply names SMTPUTF8, which the message cannot do without.
fn rejected_extensions(parameters: Extensions, reply: &Reply) -> Extensions {
    let text = reply.text().to_ascii_uppercase();
    if text.contains("SMTPUTF8") {
        return Extensions::default();
    }
    let words = |extension| match extension {
        Extension::Size => &["SIZE"][..],
        Extension::EightBitMime => &["BODY", "8BITMIME"],
        Extension::Dsn => &["NOTIFY", "ORCPT", "ENVID", "RET=", " RET"],
        Extension::SmtpUtf8 | Extension::Pipelining | Extension::StartTls | Extension::Ehlo => &[],
    };
    let is_named = |extension: &Extension| words(*extension).iter().any(|w| text.contains(w));
    let named = parameters.iter().filter(is_named);
    let named = named.fold(Extensions::default(), Extensions::with);
    if named.is_empty() { parameters } else { named }
}

#[cfg(test)]
mod tests;
