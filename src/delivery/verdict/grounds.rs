//! Determines what a server objects to in a permanent rejection that is not about an unknown
//! mailbox: the message, its sender or its recipient, or this relay.
//!
//! A server that rejects the relay has a setup problem: it does not know our addresses, applies SPF
//! or DMARC behind a relay, or wants TLS or a login. The message is good, so it must be kept. The
//! rules are tried in order, and the first that matches decides:
//!
//! 1. Reply codes and enhanced codes with one meaning (RFC 7372, Microsoft's 5.7.6xx).
//! 2. Text about the content, the size or the mailbox: the message.
//! 3. Text about SPF or DMARC: authentication, which fails because of the relay in between.
//! 4. Text about the client: its address, name, connection, TLS, login, rate, or relaying.
//! 5. Text about the sender, or the word "spam": the sender. Text that only names the message or a
//!    policy is unclear.
//! 6. At RCPT TO, a text about an unknown domain: unclear, since the server should know
//!    its customer's domain, but may speak of another one.
//! 7. Text about the recipient: the recipient. If it only denies access, it is unclear: Postfix
//!    names the recipient for a plain `reject` of all clients in `smtpd_recipient_restrictions`.
//! 8. A blocklist, access denied, or no service for good, without a word about whom: the client,
//!    unless the server has accepted the envelope.
//! 9. The subject of the enhanced code, if it is an address, the mailbox or the content.
//!
//! The phrases that these rules search for are in `patterns.txt`.

use mxfleet_base::smtp::{Enhanced, Stage};

use super::patterns::PATTERNS;

/// What a server objects to in a permanent rejection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RejectionGrounds {
    /// The server clearly objects to this message or mailbox: to its content or size, or because
    /// the mailbox is full or disabled.
    Message,
    /// The server names the sender, or spam, without saying more.
    Sender,
    /// The server names the recipient, without saying more.
    Recipient,
    /// The server objects to this relay as its client, and would reject any message from us.
    Client,
    /// The message fails SPF or DMARC at the server. Whether a relay breaks these checks depends on
    /// the sender's domain.
    Authentication,
    /// The reply gives no clear reason.
    Unclear,
}

/// Substrings of URLs that look up an IP address in a blocklist.
const BLOCKLIST_LINKS: [&str; 6] = ["?ip=", "&ip=", "/ip/", "dnsbl", "/bl?", "-lookup?"];
/// Substrings of URLs that explain an SPF result.
const SPF_LINKS: [&str; 2] = ["openspf.", "spf.pobox."];

/// Returns what the server objects to in a 5xx reply, with an explanation for operators unless that
/// is unclear. `words` is the normalized form of `text`.
pub(super) fn grounds(
    stage: Stage,
    code: u16,
    enhanced: Option<Enhanced>,
    text: &str,
    words: &[String],
) -> (RejectionGrounds, String) {
    use RejectionGrounds::{Authentication, Client, Message, Recipient, Sender, Unclear};
    if let Some((grounds, what)) = grounds_from_code(code, enhanced) {
        return (grounds, what);
    }
    let contains = |what: &str| format!("the text contains \"{what}\"");
    if let Some(phrase) = PATTERNS.message.find(words) {
        return (Message, contains(phrase));
    }
    let text = text.to_ascii_lowercase();
    let link = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    if link(&SPF_LINKS) {
        return (Authentication, "the text links to an explanation of SPF".to_owned());
    }
    if let Some(phrase) = PATTERNS.authentication.find(words) {
        return (Authentication, contains(phrase));
    }
    if let Some(phrase) = PATTERNS.client.find(words) {
        return (Client, contains(phrase));
    }
    if link(&BLOCKLIST_LINKS) {
        return (Client, "the text links to a blocklist of addresses".to_owned());
    }
    if let Some(phrase) = PATTERNS.sender.find(words) {
        return (Sender, contains(phrase));
    }
    if PATTERNS.vague.find(words).is_some() {
        return (Unclear, String::new());
    }
    if let Some(phrase) = PATTERNS.domain.find(words).filter(|_| stage == Stage::Rcpt) {
        return (Unclear, contains(phrase));
    }
    if let Some(phrase) = PATTERNS.recipient.find(words) {
        let is_denied = stage == Stage::Rcpt && PATTERNS.denied.find(words).is_some();
        return (if is_denied { Unclear } else { Recipient }, contains(phrase));
    }
    let unavailable = || PATTERNS.unavailable.find(words).filter(|_| code >= 500);
    let denied = PATTERNS.denied.find(words).or_else(unavailable);
    if let Some(phrase) = denied.filter(|_| stage < Stage::Data) {
        return (Client, contains(phrase));
    }
    let grounds = match enhanced {
        Some(Enhanced(_, 2, 1..=3) | Enhanced(_, 6, 1..)) => Message,
        Some(Enhanced(_, 1, 7 | 8)) => Sender,
        Some(Enhanced(_, 1 | 2, 1..)) => Recipient,
        _ => Unclear,
    };
    (grounds, enhanced.map(|code| format!("{code} is not about us")).unwrap_or_default())
}

/// Returns the grounds of a rejection whose code is unambiguous whatever its text, with an
/// explanation.
fn grounds_from_code(code: u16, enhanced: Option<Enhanced>) -> Option<(RejectionGrounds, String)> {
    use RejectionGrounds::{Authentication, Client, Message};
    let found = match (code, enhanced) {
        // These codes mean that authentication or TLS is required, or that the host accepts no mail
        // (RFC 4954, RFC 7504).
        (521 | 530 | 534 | 535 | 538 | 556, _) => return Some((Client, format!("code {code}"))),
        (_, Some(Enhanced(_, 7, detail))) => match detail {
            // These are the codes of RFC 7372, and Microsoft's codes for DMARC.
            23 | 24 | 26 | 509 | 515 => Authentication,
            // These codes concern credentials, encryption, reverse DNS and a flood from our
            // address, and, at Microsoft, connectors, relaying and banned addresses.
            8 | 10 | 11 | 25 | 28 | 51 | 54 | 57 | 64 | 511 | 513 | 606..=649 | 700..=799 => Client,
            // These codes concern mailing lists, accounts, DKIM (which a relay does not break) and
            // restricted recipients.
            2 | 13 | 17 | 18 | 20..=22 | 120..=139 => Message,
            _ => return None,
        },
        // These codes mean that the message is too large or is in a mail loop, and, at Microsoft,
        // that one sender or mailbox has reached its hourly limit.
        (_, Some(Enhanced(_, 3, 4) | Enhanced(_, 4, 6 | 14) | Enhanced(_, 2, 121 | 122))) => {
            Message
        }
        _ => return None,
    };
    Some((found, enhanced.map(|code| format!("enhanced code {code}")).unwrap_or_default()))
}
