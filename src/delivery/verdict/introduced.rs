//! Responses of a server that sees the original client instead of this relay: after XCLIENT, or
//! with the PROXY protocol. What would be a rejection of the relay is one of that client, and
//! concerns only its message.

use super::normalize::normalize;
use super::patterns::PATTERNS;
use super::response::{Reason, Scope, Verdict};
use crate::base::smtp::{Answer, Enhanced, Reply, Response, Stage};

/// The verdict, if the client may be the reason for the response. `None` if the response means the
/// same as for any other client.
pub fn about_client(response: &Response) -> Option<Verdict> {
    let reply = match &response.answer {
        Answer::Reply(reply) => Some(reply),
        Answer::Broken(_) | Answer::Unclear(_) | Answer::Unsupported { .. } | Answer::NotTried => {
            None
        }
    };
    let verdict = Verdict::from(response);
    let (Enhanced(_, subject, detail), text) = (verdict.dsn(), verdict.text());
    match verdict {
        Verdict::Retry { scope: Scope::Relay | Scope::Authentication, .. }
        | Verdict::Fail { reason: Reason::Unclear, .. } => {
            match reply.is_some_and(is_about_setup) {
                true => {
                    let dsn = Enhanced(4, subject, detail);
                    Some(Verdict::Retry { dsn, text, scope: Scope::Message })
                }
                false => {
                    let dsn = Enhanced(5, subject, detail);
                    Some(Verdict::Fail { reason: Reason::OtherPermanent, dsn, text })
                }
            }
        }
        // Servers have judged the client before they take the text.
        Verdict::Retry { .. } if response.stage == Stage::FinalDot => None,
        Verdict::Retry { .. } if reply.is_some_and(is_about_system) => None,
        Verdict::Retry { .. } => Some(verdict),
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

#[cfg(test)]
mod tests {
    use super::*;

    fn judged(stage: Stage, line: &str) -> Option<String> {
        let (enhanced, text) = Enhanced::parse_prefix(&line[4..]).unwrap();
        let (code, lines) = (line[..3].parse().unwrap(), vec![text.to_owned()]);
        let reply = Reply { code, enhanced: Some(enhanced), lines };
        about_client(&Response::reply(stage, reply)).map(|verdict| verdict.dsn().to_string())
    }

    #[test]
    fn a_rejection_of_the_client_is_final_unless_the_server_can_be_repaired() {
        for (stage, line, expected) in [
            (Stage::Rcpt, "554 5.7.1 Client host rejected: Access denied", Some("5.7.1")),
            (Stage::Mail, "550 5.7.23 SPF validation failed", Some("5.7.23")),
            (Stage::FinalDot, "554 5.7.1 no", Some("5.7.1")),
            (Stage::Banner, "554 5.7.1 Client host rejected", Some("4.7.1")),
            (Stage::Rcpt, "450 4.7.25 cannot find your hostname", Some("4.7.25")),
            (Stage::Mail, "421 4.3.0 go away", Some("4.3.0")),
            (Stage::Rcpt, "554 5.7.1 Relay access denied", Some("4.7.1")),
            (Stage::Mail, "530 5.7.0 Must issue a STARTTLS command first", Some("4.7.0")),
            (Stage::Rcpt, "550 5.1.1 User unknown", None),
            (Stage::Mail, "452 4.3.1 Insufficient system storage", None),
            (Stage::FinalDot, "250 2.0.0 Ok", None),
        ] {
            assert_eq!(judged(stage, line).as_deref(), expected, "{line}");
        }
        assert!(about_client(&Response::broken(Stage::Rcpt, "lost connection")).is_some());
    }
}
