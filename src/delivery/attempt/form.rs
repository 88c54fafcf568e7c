//! Other forms in which a server may accept a message whose text it has refused.
//!
//! Postfix folds long lines for every server, and converts 8-bit text for each that lacks 8BITMIME.
//! Both break DKIM signatures. Here a message is first offered as it is, and is read for long lines
//! and 8-bit text only after a refusal.

use mxfleet_base::smtp::{Enhanced, Failure, Reply, Stage};

use super::LoadedMessage;
use crate::client::{Connection, Text, TextError};
use crate::verdict::may_concern_one_recipient;

/// The number of deferrals of a message's text after which its form is the suspected cause.
/// Greylisting ends sooner.
const REFORM_AFTER_DEFERRALS: u32 = 3;

/// How a message is offered to one server: unchanged, with a text that every server must take, or
/// separately for each mailbox. The form changes at most twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MessageForm {
    /// How the text is changed; `None` until that is tried.
    changes: Option<Changes>,
    /// Whether each mailbox gets a transaction of its own.
    pub(crate) is_separate: bool,
}

/// The changes that a text needs in order to follow RFC 5321 to the letter.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Changes {
    is_converted: bool,
    is_folded: bool,
    /// The number of bytes that the changes add.
    growth: u64,
}

impl Changes {
    async fn needed(message: &LoadedMessage, takes_eight_bits: bool) -> Result<Self, TextError> {
        let original = message.text().measure().await?;
        let (mut changes, mut size) = (Self::default(), original);
        if !takes_eight_bits && original.eight_bit > 0 {
            let converted = message.text().in_seven_bits().measure().await?;
            // Nothing is gained if only header fields have 8 bits.
            if converted.eight_bit < original.eight_bit {
                (changes.is_converted, size) = (true, converted);
            }
        }
        let folded = changes.text(message).folded().measure().await?;
        let growth = folded.bytes.saturating_sub(original.bytes);
        Ok(Self { is_folded: folded != size, growth, ..changes })
    }

    fn text(self, message: &LoadedMessage) -> Text {
        let text = if self.is_converted { message.text().in_seven_bits() } else { message.text() };
        if self.is_folded { text.folded() } else { text }
    }
}

impl MessageForm {
    /// Returns the text of `message` in this form, and its size in bytes.
    pub(super) fn text(self, message: &LoadedMessage) -> (Text, u64) {
        let changes = self.changes.unwrap_or_default();
        (changes.text(message), message.bytes + changes.growth)
    }

    /// Describes the last change of the form, for the log.
    pub(super) fn describe(self) -> &'static str {
        match self.changes {
            _ if self.is_separate => "to each mailbox alone",
            Some(Changes { is_converted: true, .. }) => "in 7 bits",
            Some(_) | None => "with folded lines",
        }
    }

    /// Changes the text if the earlier attempts for `recipient` suggest it. Some servers hang up at
    /// a long line or an 8-bit character, or defer the message without a reason.
    pub(super) async fn adapt_to_history(&mut self, offer: Offer<'_>, recipient: u32) {
        let last = offer.message.last_failure(recipient).filter(|last| last.stage >= Stage::Data);
        let has_waited = offer.message.attempts(recipient) >= REFORM_AFTER_DEFERRALS;
        if last.is_some_and(|last| last.cause.is_broken() || has_waited) {
            self.change_text(offer).await;
        }
    }

    /// Changes to a form that the server may accept, after it has refused the text for this number
    /// of `mailboxes`. Returns `false` if there is no such form.
    pub(super) async fn adapt(
        &mut self,
        offer: Offer<'_>,
        failure: &Failure,
        mailboxes: usize,
    ) -> bool {
        let Some(reply) = &failure.reply else { return false };
        let is_about_recipient = reply.is_permanent() && may_concern_one_recipient(reply);
        let may_be_form = is_about_form(reply) || reply.is_permanent() && !is_about_recipient;
        if may_be_form && self.change_text(offer).await {
            return true;
        }
        let separates = mailboxes > 1 && is_about_recipient;
        self.is_separate |= separates;
        separates
    }

    /// Returns whether the text is different from now on. A read error is ignored here, because the
    /// attempt reports it.
    async fn change_text(&mut self, Offer { message, takes_eight_bits }: Offer<'_>) -> bool {
        if self.changes.is_some() {
            return false;
        }
        let changes = Box::pin(Changes::needed(message, takes_eight_bits)).await;
        *self.changes.insert(changes.unwrap_or_default()) != Changes::default()
    }
}

/// A message, and what the server to which it is offered has declared.
#[derive(Clone, Copy)]
pub(super) struct Offer<'a> {
    message: &'a LoadedMessage,
    takes_eight_bits: bool,
}

impl<'a> Offer<'a> {
    pub(super) fn new(message: &'a LoadedMessage, connection: &Connection) -> Self {
        Self { message, takes_eight_bits: connection.offers_8bitmime() }
    }
}

/// Returns whether a reply is about the content (X.6.X in RFC 3463), about lines or about bits.
fn is_about_form(reply: &Reply) -> bool {
    let text = reply.text().to_ascii_lowercase();
    let mut words = text.split(|c: char| !c.is_ascii_alphabetic());
    matches!(reply.enhanced, Some(Enhanced(_, 6, _)))
        || words.any(|word| matches!(word, "line" | "lines" | "bit" | "bitmime"))
}
