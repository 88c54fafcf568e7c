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

/// Classifies the recipients of a DSN, given as the whole message. Returns an empty list if the
/// message is not a DSN.
pub fn classify_dsn(bytes: &[u8]) -> Vec<DsnRecipient> {
    let notification = Notification::parse(bytes);
    let mut quoted = plain_text::quoted_replies(&notification);
    quoted.truncate(RECIPIENTS_MAX);
    let classified: Vec<DsnRecipient> = if notification.blocks.is_empty() {
        quoted.iter().map(from_text).collect()
    } else {
        let blocks = notification.blocks.iter().take(RECIPIENTS_MAX);
        blocks.filter_map(|block| from_fields(block, &quoted)).collect()
    };
    let mut found: Vec<DsnRecipient> = Vec::with_capacity(classified.len());
    for recipient in classified {
        if !found.iter().any(|other| other.recipient == recipient.recipient) {
            found.push(recipient);
        }
    }
    found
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

fn from_fields(block: &RecipientFields, quoted: &[QuotedReply]) -> Option<DsnRecipient> {
    let recipient = block.recipient()?;
    let status = block.status();
    let quoted = quoted.iter().find(|quoted| quoted.recipient.eq_ignore_ascii_case(&recipient));
    let Classification { class, why, .. } = classify_block(block, status, quoted);
    let reply = block.diagnostic().or_else(|| quoted.map(|quoted| quoted.reply.clone()));
    let is_failure = class != RejectionClass::Temporary && block.action() == "failed";
    Some(DsnRecipient { recipient, class, status, why, reply, is_failure })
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
