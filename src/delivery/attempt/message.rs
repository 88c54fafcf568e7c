//! A queued message with its text, from memory or from the spool.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Cause, Envelope, FailureKind, Inserter};
use mxfleet_spool::{Message, ReadError, RecipientState, TextReader};

use crate::client::{Text, TextError, TextSource};

/// The part of a text that is searched for the end of its header.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// A text that is longer than this is sent in pieces, so that it is not copied, and so that the
/// ownership of the message is checked near its end.
const PIECE_BYTES: usize = 64 * 1024;

/// A queued message that is ready to be sent, with its envelope and access to its text.
pub struct LoadedMessage {
    pub envelope: Arc<Envelope>,
    /// The state of each recipient when the message was read.
    pub states: Vec<RecipientState>,
    /// The size of the message as it is sent, including the added header fields.
    pub bytes: u64,
    /// The header fields that are added to the stored text when it is sent.
    added: Inserter,
    body: Body,
}

enum Body {
    Memory(Bytes),
    Spool(Box<Message>),
}

impl LoadedMessage {
    /// Creates a message whose stored text, with a size of `bytes`, is in memory.
    pub fn in_memory(
        envelope: Arc<Envelope>,
        states: Vec<RecipientState>,
        bytes: u64,
        text: Bytes,
    ) -> Self {
        let added = envelope.inserter();
        let bytes = bytes + size(&added);
        Self { envelope, states, bytes, added, body: Body::Memory(text) }
    }

    /// Creates a message whose text is read from the spool when it is needed.
    pub fn from_spool(message: Message) -> Self {
        let added = message.envelope.inserter();
        Self {
            envelope: Arc::clone(&message.envelope),
            states: message.states.clone(),
            bytes: message.bytes + size(&added),
            added,
            body: Body::Spool(Box::new(message)),
        }
    }

    /// Returns whether the text is in memory, so that sending it needs no read from the spool.
    pub(crate) fn is_in_memory(&self) -> bool {
        matches!(self.body, Body::Memory(_))
    }

    /// Passes the stored text to `see` in pieces, up to `bytes_max` bytes.
    ///
    /// # Errors
    ///
    /// Returns `ReadError::Io` if the spool cannot be read, perhaps temporarily, and
    /// `ReadError::Corrupt` if the text is damaged. `see` may have received a part of the text
    /// by then.
    pub async fn read(
        &self,
        bytes_max: usize,
        mut see: impl FnMut(&[u8]),
    ) -> Result<(), ReadError> {
        let mut reader = match &self.body {
            Body::Memory(text) => {
                see(&text[..bytes_max.min(text.len())]);
                return Ok(());
            }
            Body::Spool(message) => message.text(),
        };
        let mut left = bytes_max;
        while left > 0
            && let Some(piece) = reader.next_chunk().await?
        {
            let piece = &piece[..left.min(piece.len())];
            see(piece);
            left -= piece.len();
        }
        Ok(())
    }

    /// Returns the size of the stored text, without the added header fields.
    pub fn stored_bytes(&self) -> u64 {
        self.bytes - size(&self.added)
    }

    /// Returns the state that a recipient had when the message was read.
    pub fn state(&self, recipient: u32) -> Option<&RecipientState> {
        self.states.get(recipient as usize)
    }

    /// Returns the number of earlier delivery attempts for a recipient.
    pub fn attempts(&self, recipient: u32) -> u32 {
        self.state(recipient).map_or(0, |state| state.attempts)
    }

    /// Returns the sort key for the order in which recipients are offered. Those with the fewest
    /// attempts come first, because the last attempt may have ended before them. The domain
    /// follows, because Google takes only one domain in a transaction.
    pub(crate) fn rank(&self, recipient: u32) -> (u32, Option<&str>) {
        let to = self.envelope.recipients.get(recipient as usize);
        (self.attempts(recipient), to.map(|to| to.address.domain()))
    }

    /// Returns the key of a recipient's mailbox: the address without the extension that begins with
    /// one of the `delimiters`.
    pub(crate) fn mailbox(&self, recipient: u32, delimiters: &str) -> Option<String> {
        let to = self.envelope.recipients.get(recipient as usize)?;
        Some(to.without_extension(delimiters).map_or_else(|| to.key(), |mailbox| mailbox.key()))
    }

    /// Returns whether TLS may have broken the last attempt for one of these recipients.
    pub fn broke_over_tls(&self, recipients: &[u32]) -> bool {
        let mut last = recipients.iter().filter_map(|one| self.last_failure(*one));
        last.any(|failure| failure.cause == Cause::BrokenOverTls)
    }

    /// Returns how the last attempt for a recipient failed.
    pub fn last_failure(&self, recipient: u32) -> Option<FailureKind> {
        self.state(recipient)?.failure
    }

    /// Returns `envelope` without the SMTPUTF8 flag if the message does not need it. Some clients
    /// always set the flag, but only addresses and header fields need it (RFC 6531 section 3.4),
    /// and servers without SMTPUTF8 accept the message without it.
    pub async fn envelope_for<'a>(&self, envelope: &'a Envelope) -> Cow<'a, Envelope> {
        let is_needed = || {
            let sender = envelope.mail_from.as_ref();
            self.added.pending().any(|fields| !fields.is_ascii())
                || sender.is_some_and(|sender| !sender.is_ascii())
        };
        if !envelope.smtputf8 || is_needed() || !self.has_ascii_header().await {
            return Cow::Borrowed(envelope);
        }
        Cow::Owned(Envelope { smtputf8: false, ..envelope.clone() })
    }

    async fn has_ascii_header(&self) -> bool {
        let mut start = b"\r\n".to_vec();
        let read = self.read(HEADER_BYTES_MAX, |piece| start.extend_from_slice(piece));
        // A read error is ignored here, because sending the text reports it.
        let is_read = read.await.is_ok();
        let end = memchr::memmem::find(&start, b"\r\n\r\n").unwrap_or(start.len());
        is_read && start[..end].is_ascii()
    }

    /// Returns the text as it is sent, with the added header fields.
    pub fn text(&self) -> Text {
        let added = self.added.clone();
        let rest = match &self.body {
            Body::Memory(text) if text.len() <= PIECE_BYTES => {
                return Text::Whole(added.insert_all(text.clone()));
            }
            Body::Memory(text) => Unread::Memory(text.clone()),
            Body::Spool(message) => Unread::Spool(message.text()),
        };
        Text::Pieces(Box::new(LargeText { added, chunk: Bytes::new(), rest }))
    }
}

fn size(added: &Inserter) -> u64 {
    added.pending().map(|fields| fields.len() as u64).sum()
}

struct LargeText {
    added: Inserter,
    /// The part of the last chunk of stored text that has not been returned yet.
    chunk: Bytes,
    rest: Unread,
}

enum Unread {
    Memory(Bytes),
    Spool(TextReader),
}

impl TextSource for LargeText {
    fn next_piece(&mut self) -> BoxFuture<'_, Result<Option<Bytes>, TextError>> {
        Box::pin(async {
            loop {
                if let Some(piece) = self.added.next(&mut self.chunk) {
                    return Ok(Some(piece));
                }
                let next = match &mut self.rest {
                    Unread::Memory(text) if text.is_empty() => Ok(None),
                    Unread::Memory(text) => Ok(Some(text.split_to(PIECE_BYTES.min(text.len())))),
                    Unread::Spool(reader) => reader.next_chunk().await,
                };
                match next.map_err(|error| TextError::Unreadable(error.to_string()))? {
                    Some(chunk) => self.chunk = chunk,
                    None => return Ok(None),
                }
            }
        })
    }
}
