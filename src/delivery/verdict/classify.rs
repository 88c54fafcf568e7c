//! Classifies a server's rejection as an unknown mailbox, a rejection of this relay, another
//! permanent failure, or a temporary failure.
//!
//! # Unknown mailboxes
//!
//! Ten rejections of an unknown mailbox blacklist a recipient, so precision comes first: unclear
//! replies do not count. The first rule that matches decides:
//!
//! 1. Only the reply to RCPT TO can count. At other stages a rejection is about more than the
//!    mailbox.
//! 2. Only 5xx can count, and not with an enhanced code of another class.
//! 3. Some codes never count, others only with an explicit text.
//! 4. A veto in the text (spam, policy, sender, quota, disabled ...) overrides everything except
//!    the known replies of some large providers.
//! 5. 5.1.1 counts. For some enhanced codes the text decides. All others do not count.
//! 6. The text counts if it means that a mailbox does not exist, unless that may be the sender's.
//!
//! A reply that quotes the reply of another server is classified by its own code and the whole
//! text. The phrases are in `patterns.txt`.
//!
//! # The relay itself
//!
//! A 5xx that is not about an unknown mailbox rejects either the message or this relay: see
//! `grounds.rs`. Before MAIL, it cannot be about a message.

use std::time::Duration;

use mxfleet_base::smtp::{Enhanced, Reply, Stage};
use strum::IntoStaticStr;

use super::grounds::{RejectionGrounds, grounds};
use super::normalize::normalize;
use super::patterns::PATTERNS;

/// What a server's negative reply means for retries and for the blacklist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum RejectionClass {
    /// The mailbox does not exist. The rejection counts toward the blacklist.
    UnknownUser,
    /// The server rejects the relay, not the message: our address, our connection, or relayed mail.
    /// The message is retried, and the customer must fix the server.
    RelayRejected,
    /// The rejection is permanent, for some other or an unclear reason.
    OtherPermanent,
    /// The failure is temporary, and the message is retried.
    Temporary,
}

impl RejectionClass {
    /// Returns the name of the class, as the command line prints it.
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The class of a rejection, and the rule that decided it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Classification {
    pub class: RejectionClass,
    /// What the server objects to in a 5xx reply. `None` if the reply is about an unknown mailbox.
    pub grounds: Option<RejectionGrounds>,
    /// The rule that decided the class, explained for operators.
    pub why: String,
}

impl Classification {
    pub(crate) fn new(class: RejectionClass, why: impl Into<String>) -> Self {
        Self { class, grounds: None, why: why.into() }
    }

    /// Creates the classification of a 5xx reply that is not about an unknown mailbox.
    fn from_grounds(grounds: RejectionGrounds, why: impl Into<String>) -> Self {
        let class = match grounds {
            RejectionGrounds::Client | RejectionGrounds::Authentication => {
                RejectionClass::RelayRejected
            }
            RejectionGrounds::Message
            | RejectionGrounds::Sender
            | RejectionGrounds::Recipient
            | RejectionGrounds::Unclear => RejectionClass::OtherPermanent,
        };
        Self { class, grounds: Some(grounds), why: why.into() }
    }
}

/// The reply codes that never mean an unknown mailbox: they concern the SMTP dialog,
/// authentication, or a host that accepts no mail.
const NON_MAILBOX_CODES: [std::ops::RangeInclusive<u16>; 7] =
    [500..=500, 502..=504, 521..=521, 523..=525, 530..=538, 541..=541, 555..=556];

/// The reply codes with which status 5.1.1 means an unknown mailbox, even if the text does not
/// confirm that.
const UNKNOWN_USER_CODES: [u16; 5] = [511, 550, 551, 553, 554];

/// Classifies a server's reply to the SMTP command of `stage`.
pub fn classify(stage: Stage, reply: &Reply) -> Classification {
    let text = reply.text();
    classify_parts(stage, Some(reply.code), reply.enhanced, &text)
}

/// Classifies a 4xx reply as if it were permanent: some servers defer what others reject, with the
/// same words.
pub fn classify_deferral(reply: &Reply) -> Classification {
    let enhanced = reply.enhanced.map(|Enhanced(_, subject, detail)| Enhanced(5, subject, detail));
    let text = reply.text();
    let found = classify_mailbox(Stage::Rcpt, Some(550), enhanced, &text);
    match found.class {
        RejectionClass::OtherPermanent => {
            find_grounds(Stage::Rcpt, reply.code, enhanced, &text, found)
        }
        RejectionClass::UnknownUser | RejectionClass::RelayRejected | RejectionClass::Temporary => {
            found
        }
    }
}

/// Returns whether a reply gives greylisting as its reason.
pub fn mentions_greylisting(reply: &Reply) -> bool {
    let text = reply.text().to_ascii_lowercase();
    ["greylist", "graylist", "postgrey"].iter().any(|word| text.contains(word))
}

/// Returns for how long a deferral with this reply may be greylisting. Postgrey and Rspamd take five
/// minutes, and milter-greylist takes thirty. Rspamd only asks the client to try again later.
pub(crate) fn greylisting_max(reply: &Reply) -> Duration {
    let text = reply.text().to_ascii_lowercase();
    let asks_to_wait = ["later", "again", "retry", "come back"].iter().any(|it| text.contains(it));
    // These codes report a fault of the mail system or the network (RFC 3463 sections 3.4 and 3.5).
    let is_fault = matches!(reply.enhanced, Some(Enhanced(_, 3 | 4, _)));
    match mentions_greylisting(reply) {
        true => Duration::from_hours(1),
        false if asks_to_wait && !is_fault => Duration::from_mins(5),
        false => Duration::ZERO,
    }
}

/// Returns whether a rejection after DATA may concern only some of the message's recipients. The
/// recipient filter of Exchange rejects the whole message if one recipient is unknown.
pub(crate) fn may_concern_one_recipient(reply: &Reply) -> bool {
    let text = reply.text().to_ascii_lowercase();
    // These RFC 3463 codes concern a destination address, a mailbox, or too many recipients. X.2.3
    // is left out, because Google uses it to reject a large message for all recipients.
    matches!(
        reply.enhanced,
        Some(Enhanced(_, 1, 0..=6 | 10) | Enhanced(_, 2, 0..=2 | 4) | Enhanced(_, 5, 3))
    ) || ["recipient", "rcpt", "user", "mailbox", "quota"].iter().any(|word| text.contains(word))
}

/// Classifies a reply as it appears in a log or a bounce: one or more lines with their codes. A
/// line end may be escaped as a backslash and `n`. A text without a reply code never counts as an
/// unknown mailbox.
pub fn classify_text(stage: Stage, raw: &str) -> Classification {
    let (code, enhanced, text) = split_reply(&raw.replace("\\n", "\n"));
    classify_parts(stage, code, enhanced, &text)
}

/// Splits a reply into the code and enhanced code of its first line, and the text of all lines
/// without those codes.
fn split_reply(raw: &str) -> (Option<u16>, Option<Enhanced>, String) {
    let mut code = None;
    let mut enhanced = None;
    let mut text = String::with_capacity(raw.len());
    for (number, line) in raw.trim().lines().enumerate() {
        let mut rest = line.trim();
        if let Some((found, after)) = leading_code(rest)
            && (number == 0 || code == Some(found))
        {
            code = Some(found);
            rest = after;
        }
        if let Some((found, after)) = Enhanced::parse_prefix(rest)
            && (number == 0 || enhanced == Some(found))
        {
            enhanced = Some(found);
            rest = after;
        }
        text.push_str(rest);
        text.push('\n');
    }
    (code, enhanced, text)
}

/// Splits the reply code off a line of the form `550 rest`, `550-rest` or `550`.
fn leading_code(line: &str) -> Option<(u16, &str)> {
    let (code, rest) = line.split_at_checked(3)?;
    let code: u16 = code.bytes().all(|b| b.is_ascii_digit()).then(|| code.parse().ok())??;
    match rest.chars().next() {
        None => Some((code, rest)),
        Some(' ' | '-' | '\t') => Some((code, rest[1..].trim_start())),
        Some(_) => None,
    }
}

fn classify_parts(
    stage: Stage,
    code: Option<u16>,
    enhanced: Option<Enhanced>,
    text: &str,
) -> Classification {
    let classification = classify_mailbox(stage, code, enhanced, text);
    let Some(code @ 500..=599) =
        code.filter(|_| classification.class == RejectionClass::OtherPermanent)
    else {
        return classification;
    };
    if stage < Stage::Mail {
        let why = format!("a rejection at {stage} comes before any message");
        return Classification::from_grounds(RejectionGrounds::Client, why);
    }
    find_grounds(stage, code, enhanced, text, classification)
}

/// Refines the classification of a reply that is not about an unknown mailbox, by finding what the
/// server objects to.
fn find_grounds(
    stage: Stage,
    code: u16,
    enhanced: Option<Enhanced>,
    text: &str,
    classification: Classification,
) -> Classification {
    let Some(words) = normalize(text) else {
        return Classification::from_grounds(RejectionGrounds::Unclear, classification.why);
    };
    let (grounds, why) =
        grounds(stage, code, enhanced.or_else(|| embedded_code(text)), text, &words);
    let why = if grounds == RejectionGrounds::Unclear { classification.why } else { why };
    Classification::from_grounds(grounds, why)
}

/// Classifies a reply by whether it means that the mailbox does not exist.
fn classify_mailbox(
    stage: Stage,
    code: Option<u16>,
    enhanced: Option<Enhanced>,
    text: &str,
) -> Classification {
    use RejectionClass::{OtherPermanent, Temporary};
    let other = |why: &str| Classification::new(OtherPermanent, why);
    let code = match (code, enhanced) {
        (Some(code @ 400..=499), _) => {
            return Classification::new(Temporary, format!("code {code} asks to try again"));
        }
        (Some(code @ 500..=599), _) => code,
        (None, Some(Enhanced(4, ..))) => {
            return Classification::new(Temporary, "the enhanced code asks to try again");
        }
        (Some(code), _) => return other(&format!("code {code} is no refusal")),
        (None, _) => return other("no reply code"),
    };
    if stage != Stage::Rcpt {
        return other(&format!("a refusal at {stage} is not about one recipient"));
    }
    if NON_MAILBOX_CODES.iter().any(|codes| codes.contains(&code)) {
        return other(&format!("code {code} is never about an unknown mailbox"));
    }
    let enhanced = enhanced.or_else(|| embedded_code(text));
    if let Some(enhanced @ Enhanced(class, ..)) = enhanced
        && class != 5
    {
        return other(&format!("enhanced code {enhanced} contradicts code {code}"));
    }
    classify_words(code, enhanced, text)
}

/// Decides from the text and the enhanced code whether the mailbox is unknown (rules 4 to 6 of this
/// module).
fn classify_words(code: u16, enhanced: Option<Enhanced>, text: &str) -> Classification {
    use RejectionClass::{OtherPermanent, UnknownUser};
    let Some(words) = normalize(text) else {
        return Classification::new(OtherPermanent, "the text is too long to be classified");
    };
    if let Some(why) = match_provider_reply(code, enhanced, text) {
        return Classification::new(UnknownUser, why);
    }
    if let Some(veto) = PATTERNS.veto.find(&PATTERNS.harmless.remove_from(&words)) {
        return Classification::new(OtherPermanent, format!("the text speaks of \"{veto}\""));
    }
    match status_meaning(enhanced) {
        StatusMeaning::UnknownUser if UNKNOWN_USER_CODES.contains(&code) => {
            return Classification::new(UnknownUser, "5.1.1, and nothing in the text against it");
        }
        StatusMeaning::UnknownUser | StatusMeaning::Text => {}
        StatusMeaning::Other => {
            let code = enhanced.map(|e| e.to_string()).unwrap_or_default();
            return Classification::new(
                OtherPermanent,
                format!("{code} is not an unknown mailbox"),
            );
        }
    }
    if let Some(doubt) = PATTERNS.doubt.find(&PATTERNS.addressed.remove_from(&words)) {
        return Classification::new(OtherPermanent, format!("the text may be about \"{doubt}\""));
    }
    match PATTERNS.unknown_user.find(&words) {
        Some(phrase) => Classification::new(UnknownUser, format!("the text contains \"{phrase}\"")),
        None => Classification::new(OtherPermanent, "the text does not mention an unknown mailbox"),
    }
}

enum StatusMeaning {
    /// The enhanced code means an unknown mailbox.
    UnknownUser,
    /// The enhanced code is missing or ambiguous, so the text of the reply decides.
    Text,
    /// The enhanced code rules out an unknown mailbox.
    Other,
}

/// Returns what an enhanced code implies about the existence of the mailbox (rule 5 of this
/// module).
fn status_meaning(enhanced: Option<Enhanced>) -> StatusMeaning {
    match enhanced {
        Some(Enhanced(_, 1, 1)) => StatusMeaning::UnknownUser,
        None
        | Some(
            Enhanced(_, 0, _)
            | Enhanced(_, 1, 0 | 2 | 3 | 351)
            | Enhanced(_, 2, 0 | 1)
            | Enhanced(_, 3 | 5, 0)
            | Enhanced(_, 7, 0 | 1 | 17),
        ) => StatusMeaning::Text,
        Some(_) => StatusMeaning::Other,
    }
}

/// Returns whether a status code can stand for an unknown mailbox at all.
pub(crate) fn may_be_unknown_user(status: Enhanced) -> bool {
    !matches!(status_meaning(Some(status)), StatusMeaning::Other)
}

/// Recognizes the replies in which large providers report an unknown mailbox with words that
/// usually mean something else. Returns an explanation for operators.
fn match_provider_reply(code: u16, enhanced: Option<Enhanced>, text: &str) -> Option<&'static str> {
    let text = text.to_ascii_lowercase();
    let has = |part: &str| text.contains(part);
    match enhanced {
        // The reply code must be 550, because RFC 7505 uses 556 5.1.10 for a domain that accepts no
        // mail.
        Some(Enhanced(_, 1, 10))
            if code == 550
                && (has("recipientnotfound") || has("not found by smtp address lookup")) =>
        {
            Some("Exchange did not find the recipient")
        }
        // This is Exchange Online's Directory-Based Edge Blocking. Postfix uses the same words for
        // a policy rejection, but with 5.7.1.
        Some(Enhanced(_, 4, 1))
            if has("recipient address rejected: access denied")
                && !has("all recipient addresses rejected") =>
        {
            Some("Exchange Online's directory does not have the recipient")
        }
        // "Mailbox unavailable" alone proves nothing, because RFC 5321 suggests that text for
        // any 550.
        Some(Enhanced(_, 5, 0))
            if has("mailbox unavailable") && has("s2017062302") && has("outlook.com") =>
        {
            Some("Outlook.com does not have the mailbox")
        }
        _ => None,
    }
}

/// Finds an enhanced code within the text, such as `(#5.1.1)`, for servers that do not put the code
/// in front.
fn embedded_code(text: &str) -> Option<Enhanced> {
    text.split(|c: char| !c.is_ascii_digit() && c != '.')
        .map(|piece| piece.trim_end_matches('.'))
        .filter_map(|piece| Enhanced::parse_prefix(piece).map(|(code, _)| code))
        // RFC 3463 has no subject above 7, so a number such as `4.96.2` is a software version.
        .find(|Enhanced(class, subject, _)| matches!(class, 4 | 5) && *subject <= 7)
}

#[cfg(test)]
mod tests;
