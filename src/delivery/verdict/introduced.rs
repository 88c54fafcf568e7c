//! Responses of a server that sees the original client instead of this relay: after XCLIENT, or
//! with the PROXY protocol. What would be a rejection of the relay is one of that client, and
//! concerns only its message.

use super::normalize::normalize;
use super::patterns::PATTERNS;
use super::response::{Reason, Scope, Verdict};
use crate::base::smtp::{Enhanced, Failure, Reply, Stage};

/// The verdict, if the client may be the reason for the response. `None` if the response means the
/// same as for any other client.
pub fn about_client(failure: &Failure) -> Option<Verdict> {
    let reply = failure.reply.as_ref();
    match Verdict::from(failure.clone()) {
        Verdict::Retry { scope: Scope::Relay | Scope::Authentication, failure }
        | Verdict::Fail { reason: Reason::Unclear, failure } => {
            match reply.is_some_and(is_about_setup) {
                true => Some(Verdict::Retry { scope: Scope::Message, failure }),
                false => Some(Verdict::Fail { reason: Reason::OtherPermanent, failure }),
            }
        }
        // Servers have judged the client before they take the text.
        Verdict::Retry { .. } if failure.stage == Stage::FinalDot => None,
        Verdict::Retry { .. } if reply.is_some_and(is_about_system) => None,
        verdict @ Verdict::Retry { .. } => Some(verdict),
        Verdict::Fail { .. } | Verdict::Delivered { .. } => None,
    }
}

/// Whether the server does not know the domain, or wants TLS or a login. Its administrator can
/// repair that, so the message waits.
fn is_about_setup(reply: &Reply) -> bool {
    let words = normalize(&reply.text()).unwrap_or_default();
    reply.code == 530
        || [&PATTERNS.setup, &PATTERNS.domain].iter().any(|l| l.find(&words).is_some())
}

/// Whether the server reports a fault of its own (RFC 3463 section 3.4), such as a full disk. With
/// 421 and 4.3.2, servers also turn away single clients.
fn is_about_system(reply: &Reply) -> bool {
    reply.code != 421 && matches!(reply.enhanced, Some(Enhanced(4, 3, 0 | 1 | 5)))
}
