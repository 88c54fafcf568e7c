//! Other forms in which a server may accept a message whose text it has refused.
//!
//! Postfix folds long lines for every server, which breaks DKIM signatures. Here a message is first
//! offered as it is, and is read for long lines only after a refusal.

use mxfleet_base::smtp::{Failure, Reply, Stage};

use super::LoadedMessage;
use crate::client::Text;
use crate::verdict::names_a_recipient;

/// Deferrals of a text after which its long lines are the suspected cause. Greylisting ends sooner.
const DEFERRALS_MAX: u32 = 3;

/// How a message is offered to one server. It changes at most twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Form {
    /// The bytes that folding adds, once it is used.
    growth: Option<u64>,
    /// Each mailbox gets a transaction of its own.
    pub(crate) is_separate: bool,
}

impl Form {
    /// The text in this form, and its size.
    pub(super) fn text(self, message: &LoadedMessage) -> (Text, u64) {
        match self.growth {
            None | Some(0) => (message.text(), message.bytes),
            Some(growth) => (message.text().folded(), message.bytes + growth),
        }
    }

    /// Some servers hang up at a long line, or defer it without a reason. That shows only in the
    /// earlier attempts for a `recipient`.
    pub(super) async fn recall(&mut self, message: &LoadedMessage, recipient: u32) {
        let last = message.last_failure(recipient).filter(|last| last.stage >= Stage::Data);
        let has_waited = message.attempts(recipient) >= DEFERRALS_MAX;
        if last.is_some_and(|last| last.cause.is_broken() || has_waited) {
            self.fold(message).await;
        }
    }

    /// Change to a form that may pass after the text has failed for this number of `mailboxes`.
    /// Returns `false` if there is none.
    pub(super) async fn adapt(
        &mut self,
        message: &LoadedMessage,
        failure: &Failure,
        mailboxes: usize,
    ) -> bool {
        let Some(reply) = &failure.reply else { return false };
        let is_about_recipient = reply.is_permanent() && names_a_recipient(reply);
        let may_be_lines = names_lines(reply) || reply.is_permanent() && !is_about_recipient;
        if may_be_lines && self.fold(message).await {
            return true;
        }
        let separates = mailboxes > 1 && is_about_recipient;
        self.is_separate |= separates;
        separates
    }

    /// Returns whether that changes the text. The attempt reports one that cannot be read.
    async fn fold(&mut self, message: &LoadedMessage) -> bool {
        self.growth.is_none()
            && *self.growth.insert(message.text().growth_by_folding().await.unwrap_or(0)) > 0
    }
}

fn names_lines(reply: &Reply) -> bool {
    let text = reply.text().to_ascii_lowercase();
    text.split(|c: char| !c.is_ascii_alphabetic()).any(|word| matches!(word, "line" | "lines"))
}
