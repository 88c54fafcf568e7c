//! Classifies the recipients of a delivery status notification (RFC 3464).
//!
//! Servers that accept all mail report unknown users in a later notification. Anyone can forge one,
//! so the caller must verify that it is about a message of ours before counting anything.
//!
//! If there is a machine-readable part, it decides: only `failed` with 5.x.x can count, and the
//! reply that it quotes is classified like a reply to us. Otherwise the known forms of plain text
//! are parsed. Contradictory and unknown notifications do not count.

mod fields;
mod notification;
mod plain_text;
mod reply;

use std::collections::HashSet;

use mxfleet_base::smtp::{Enhanced, Stage};

use self::fields::RecipientFields;
use self::notification::Notification;
use super::classify::{Classification, RejectionClass, classify_text};

/// The maximum number of recipients that are classified in one DSN. No message of ours has more.
const RECIPIENTS_MAX: usize = 1000;

/// What a delivery status notification reports about one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DsnRecipient {
    /// The recipient's address, as it is written in the notification.
    pub recipient: String,
    pub class: RejectionClass,
    /// The enhanced status code, if the notification gives one.
    pub status: Option<Enhanced>,
    /// The rule that decided the class of the failure, explained for operators.
    pub why: String,
    /// The server's reply, if the notification quotes it.
    pub reply: Option<String>,
    /// Whether the delivery has failed, as opposed to being delayed or successful.
    pub is_failure: bool,
}

/// The reply of a server about one recipient, found in plain text.
#[derive(Debug, Clone, PartialEq, Eq)]
struct QuotedReply {
    recipient: String,
    stage: Stage,
    reply: String,
}

/// A recipient in a DSN that is not classified yet.
#[derive(Debug)]
pub struct DsnEntry {
    /// The recipient's address, as it is written in the notification.
    pub recipient: String,
    source: Source,
}

/// The parts of a DSN that describe one recipient.
#[derive(Debug)]
enum Source {
    Fields(RecipientFields, Option<QuotedReply>),
    Text(QuotedReply),
}

impl DsnEntry {
    /// Classifies the result for this recipient. A long reply takes milliseconds.
    pub fn classify(self) -> DsnRecipient {
        match self.source {
            Source::Fields(block, quoted) => from_fields(self.recipient, &block, quoted.as_ref()),
            Source::Text(quoted) => from_text(&quoted),
        }
    }
}

/// Lists each recipient of a DSN, given as the whole message, once. Returns an empty list if the
/// message is not a DSN.
pub fn parse_dsn(bytes: &[u8]) -> Vec<DsnEntry> {
    let notification = Notification::parse(bytes);
    let mut quoted = plain_text::quoted_replies(&notification);
    quoted.truncate(RECIPIENTS_MAX);
    let mut entries: Vec<DsnEntry> = if notification.blocks.is_empty() {
        let entry = |quoted: QuotedReply| DsnEntry {
            recipient: quoted.recipient.clone(),
            source: Source::Text(quoted),
        };
        quoted.into_iter().map(entry).collect()
    } else {
        let entry = |block: RecipientFields| {
            let recipient = block.recipient()?;
            let own = quoted.iter().find(|reply| reply.recipient.eq_ignore_ascii_case(&recipient));
            Some(DsnEntry { recipient, source: Source::Fields(block, own.cloned()) })
        };
        notification.blocks.into_iter().take(RECIPIENTS_MAX).filter_map(entry).collect()
    };
    let mut seen = HashSet::new();
    entries.retain(|entry| seen.insert(entry.recipient.clone()));
    entries
}

/// Classifies all recipients of a DSN. A crafted message makes that take seconds, so for one from
/// the network, use [`parse_dsn`] and classify only the recipient that matters.
pub fn classify_dsn(bytes: &[u8]) -> Vec<DsnRecipient> {
    parse_dsn(bytes).into_iter().map(DsnEntry::classify).collect()
}

fn from_text(quoted: &QuotedReply) -> DsnRecipient {
    let Classification { class, why, .. } = classify_text(quoted.stage, &quoted.reply);
    DsnRecipient {
        recipient: quoted.recipient.clone(),
        class,
        status: reply::status(&quoted.reply),
        why,
        reply: Some(quoted.reply.clone()),
        is_failure: class != RejectionClass::Temporary,
    }
}

fn from_fields(
    recipient: String,
    block: &RecipientFields,
    quoted: Option<&QuotedReply>,
) -> DsnRecipient {
    let status = block.status();
    let Classification { class, why, .. } = classify_block(block, status, quoted);
    let reply = block.diagnostic().or_else(|| quoted.map(|quoted| quoted.reply.clone()));
    let is_failure = class != RejectionClass::Temporary && block.action() == "failed";
    DsnRecipient { recipient, class, status, why, reply, is_failure }
}

/// Classifies the machine-readable DSN fields of one recipient. `quoted` is the reply about that
/// recipient in the human-readable part.
fn classify_block(
    block: &RecipientFields,
    status: Option<Enhanced>,
    quoted: Option<&QuotedReply>,
) -> Classification {
    use RejectionClass::{OtherPermanent, Temporary, UnknownUser};
    let action = block.action();
    if action == "delayed" || matches!(status, Some(Enhanced(4, ..))) {
        return Classification::new(Temporary, "the notification is about a delay");
    }
    if action != "failed" {
        return Classification::new(
            OtherPermanent,
            format!("the action is \"{action}\", not failed"),
        );
    }
    if !matches!(status, None | Some(Enhanced(5, ..))) {
        return Classification::new(OtherPermanent, "the status is not that of a failure");
    }
    let from_text = || quoted.map(|quoted| reply::with_status(&quoted.reply, status));
    let Some(diagnostic) = block.diagnostic().or_else(from_text) else {
        return match status {
            Some(Enhanced(5, 1, 1)) => {
                Classification::new(UnknownUser, "status 5.1.1 without a diagnostic")
            }
            _ => Classification::new(OtherPermanent, "no diagnostic, and an unclear status"),
        };
    };
    let stage =
        reply::stage(&diagnostic).or(quoted.map(|quoted| quoted.stage)).unwrap_or(Stage::Rcpt);
    let classification = classify_text(stage, &reply::with_code(&diagnostic, status));
    if classification.class != UnknownUser {
        return classification;
    }
    if block.is_redirected() {
        return Classification::new(
            OtherPermanent,
            "the unknown address is not the one that the message was sent to",
        );
    }
    match status {
        Some(status) if status_contradicts_diagnostic(status, &diagnostic) => Classification::new(
            OtherPermanent,
            format!("status {status} contradicts the diagnostic"),
        ),
        _ => classification,
    }
}

/// Returns whether `status` rules out an unknown mailbox and differs from the code in the
/// diagnostic.
fn status_contradicts_diagnostic(status: Enhanced, diagnostic: &str) -> bool {
    !super::classify::may_be_unknown_user(status) && reply::status(diagnostic) != Some(status)
}

#[cfg(test)]
mod tests;
