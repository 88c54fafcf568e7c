//! Other forms in which a server may accept a message whose text it has refused.
//!
//! Postfix folds long lines for every server, which breaks DKIM signatures. Here a message is first
//! offered as it is, and is read for long lines only after a refusal.

use mxfleet_base::smtp::{Failure, Reply, Stage};

use super::LoadedMessage;
use crate::client::Text;
use crate::verdict::may_concern_one_recipient;

/// The number of deferrals of a message's text after which long lines are the suspected cause.
/// Greylisting ends sooner.
const FOLD_AFTER_DEFERRALS: u32 = 3;

/// How a message is offered to one server: unchanged, with long lines folded, or separately for
/// each mailbox. The form changes at most twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageForm {
    /// The number of bytes that folding long lines adds; `None` until folding is tried.
    growth: Option<u64>,
    /// Whether each mailbox gets a transaction of its own.
    pub(crate) is_separate: bool,
}

impl MessageForm {
    /// Returns the text of `message` in this form, and its size in bytes.
    pub(super) fn text(self, message: &LoadedMessage) -> (Text, u64) {
        match self.growth {
            None | Some(0) => (message.text(), message.bytes),
            Some(growth) => (message.text().folded(), message.bytes + growth),
        }
    }

    /// Folds long lines if the earlier attempts for `recipient` suggest it. Some servers hang up at
    /// a long line, or defer the message without a reason.
    pub(super) async fn adapt_to_history(&mut self, message: &LoadedMessage, recipient: u32) {
        let last = message.last_failure(recipient).filter(|last| last.stage >= Stage::Data);
        let has_waited = message.attempts(recipient) >= FOLD_AFTER_DEFERRALS;
        if last.is_some_and(|last| last.cause.is_broken() || has_waited) {
            self.fold(message).await;
        }
    }

    /// Changes to a form that the server may accept, after it has refused the text for this number
    /// of `mailboxes`. Returns `false` if there is no such form.
    pub(super) async fn adapt(
        &mut self,
        message: &LoadedMessage,
        failure: &Failure,
        mailboxes: usize,
    ) -> bool {
        let Some(reply) = &failure.reply else { return false };
        let is_about_recipient = reply.is_permanent() && may_concern_one_recipient(reply);
        let may_be_lines = mentions_lines(reply) || reply.is_permanent() && !is_about_recipient;
        if may_be_lines && self.fold(message).await {
            return true;
        }
        let separates = mailboxes > 1 && is_about_recipient;
        self.is_separate |= separates;
        separates
    }

    /// Turns on the folding of long lines, and returns whether that changes the text. A read error
    /// is ignored here, because the attempt reports it.
    async fn fold(&mut self, message: &LoadedMessage) -> bool {
        self.growth.is_none()
            && *self.growth.insert(message.text().growth_by_folding().await.unwrap_or(0)) > 0
    }
}

fn mentions_lines(reply: &Reply) -> bool {
    let text = reply.text().to_ascii_lowercase();
    text.split(|c: char| !c.is_ascii_alphabetic()).any(|word| matches!(word, "line" | "lines"))
}
