//! What servers get wrong, and what helps.
//!
//! [`suggest`] decides from the answers of a server whether to try again in another way. What
//! helped is kept for a while in `memory`, so that the next connection starts with it.

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Reply, Stage};
use mxfleet_cluster::{Extension, Extensions};

use crate::health::Workarounds;

/// A transaction whose text was not sent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Tried<'a> {
    /// The failure of the first recipient that was tried.
    pub(crate) failure: &'a Failure,
    /// The extensions whose parameters were sent at this stage.
    pub(crate) parameters: Extensions,
    /// Several commands were sent together.
    pub(crate) was_grouped: bool,
    /// No transaction on this connection has succeeded.
    pub(crate) is_first: bool,
    /// The connection is encrypted, and need not be.
    pub(crate) may_drop_tls: bool,
    /// TLS failed on this attempt.
    pub(crate) did_tls_fail: bool,
    /// What is used already.
    pub(crate) workarounds: Workarounds,
}

/// What to try next, if the server may accept the same message in another way.
pub(crate) fn suggest(tried: &Tried<'_>) -> Option<Workarounds> {
    let Failure { stage, cause, status, reply, .. } = tried.failure;
    let now = tried.workarounds;
    let with_tls = now.with(Extension::StartTls).with(Extension::Ehlo);
    let without_tls = tried.may_drop_tls.then(|| now.without(Extension::StartTls));
    match reply {
        None if cause.is_broken() && !tried.is_first => None,
        None if cause.is_broken() && *stage == Stage::Mail && tried.may_drop_tls => without_tls,
        None if cause.is_broken() && tried.was_grouped => Some(now.without(Extension::Pipelining)),
        None if cause.is_broken() => without_tls,
        None if *cause != Cause::Unsupported => None,
        // EHLO may have failed only once, and the server may have the missing extension.
        None if now.lacks(Extension::Ehlo) => Some(now.with(Extension::Ehlo)),
        // The server may offer it only with TLS.
        None if matches!(status, Enhanced(5, 6, _)) && now.lacks(Extension::StartTls) => {
            (!tried.did_tls_fail).then_some(with_tls)
        }
        // A server may identify this relay by its certificate.
        Some(reply) if needs_tls(reply) || (denies_relaying(reply) && with_tls != now) => {
            (with_tls != now && !tried.did_tls_fail).then_some(with_tls)
        }
        Some(reply) if tried.may_drop_tls && is_tls_failure(*stage, reply) => without_tls,
        Some(reply) if tried.was_grouped && is_about_order(*stage, reply) => {
            Some(now.without(Extension::Pipelining))
        }
        Some(reply) if is_about_parameters(reply) => {
            let rejected = rejected(tried.parameters, reply);
            let without = now.without.and(rejected);
            (!rejected.is_empty()).then_some(Workarounds { without, ..now })
        }
        Some(_) | None => None,
    }
}

/// Whether a server accepts no mail without TLS (RFC 3207 section 4, RFC 5248 for X.7.10).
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

/// Whether a reply denies relaying or asks for a certificate.
fn denies_relaying(reply: &Reply) -> bool {
    mentions(reply, &["relay access", "relaying", "relay not", "to relay", "certificate"])
}

/// Whether a server reports after the handshake that TLS has failed, as Sendmail and Exim do.
fn is_tls_failure(stage: Stage, reply: &Reply) -> bool {
    stage == Stage::Mail
        && mentions(reply, &["tls handshake", "tls not available", "security failure"])
}

/// Whether a reply contains one of these phrases, which are in lower case.
fn mentions(reply: &Reply, phrases: &[&str]) -> bool {
    let text = reply.text().to_ascii_lowercase();
    phrases.iter().any(|phrase| text.contains(phrase))
}

/// Whether a server that received several commands at once lost some, or objects to it.
fn is_about_order(stage: Stage, reply: &Reply) -> bool {
    (reply.code == 503 && stage >= Stage::Rcpt) || objects_to_pipelining(reply)
}

/// Whether a reply complains of commands that were sent too early.
pub(crate) fn objects_to_pipelining(reply: &Reply) -> bool {
    mentions(reply, &["pipelin", "synchroni"])
}

/// Whether a rejection may be about the parameters of MAIL or RCPT. One that is about an address
/// has a status code x.1.x.
pub(crate) fn is_about_parameters(reply: &Reply) -> bool {
    let is_address = matches!(reply.enhanced, Some(Enhanced(_, 1, _)));
    match reply.code {
        555 => true,
        500..=504 => !is_address,
        505..600 => !is_address && mentions(reply, &["parameter", "option"]),
        _ => false,
    }
}

/// The extension that a rejection names, or else all that were used. A message that has SMTPUTF8
/// needs it.
fn rejected(parameters: Extensions, reply: &Reply) -> Extensions {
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
