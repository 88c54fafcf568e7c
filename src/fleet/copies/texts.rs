//! Messages on their way to another host. A call describes them, and their texts follow.

use std::sync::Arc;

use bytes::Bytes;
use mxfleet_base::smtp::Envelope;
use mxfleet_cluster::PeerStream;
use mxfleet_spool::{
    Draft, EntryId, Message, MessageCopy, MessageRecord, Ownership, Queued, ReadError,
    RecipientState, Spool,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::error::CopyRefusal;

/// The most pieces of message text that wait to be sent in one call.
pub(crate) const BUFFERED_PIECES_MAX: usize = 4;

/// The description of a message that is sent to another host. The text is sent separately.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SentMessage {
    /// The queue ID of the message, which is the same on all hosts.
    pub id: EntryId,
    /// The size of the message's text.
    pub bytes: u64,
    pub ownership: Ownership,
    pub envelope: Arc<Envelope>,
    /// The state of each recipient.
    pub states: Vec<RecipientState>,
}

impl From<&Message> for SentMessage {
    fn from(message: &Message) -> Self {
        Self {
            id: message.id,
            bytes: message.bytes,
            ownership: message.ownership,
            envelope: Arc::clone(&message.envelope),
            states: message.states.clone(),
        }
    }
}

impl SentMessage {
    pub(crate) fn new(queued: &Queued, ownership: Ownership) -> Self {
        let (envelope, states) = (Arc::clone(&queued.envelope), queued.states.clone());
        Self { id: queued.id, bytes: queued.bytes, ownership, envelope, states }
    }

    pub(crate) fn record(&self) -> MessageRecord {
        MessageRecord::new(self.ownership, self.states.iter().map(|state| state.outcome).collect())
    }

    /// Stores the message in the spool as a copy. `text` is a draft that contains its text.
    pub(crate) async fn store(self, text: Draft) -> Result<(), CopyRefusal> {
        let envelope = Arc::unwrap_or_clone(self.envelope);
        text.commit_copy(MessageCopy { envelope, states: self.states, ownership: self.ownership })
            .await?;
        Ok(())
    }
}

/// Sends the text of a message as it is in the spool, without its first `skip` bytes.
pub(crate) async fn send_text(
    message: &Message,
    mut skip: u64,
    pieces: &mpsc::Sender<Bytes>,
) -> Result<(), ReadError> {
    let mut text = message.text();
    while let Some(piece) = text.next_chunk().await? {
        let skipped = usize::try_from(skip).unwrap_or(usize::MAX).min(piece.len());
        skip -= skipped as u64;
        if skipped < piece.len() && pieces.send(piece.slice(skipped..)).await.is_err() {
            break; // the call has ended with an error
        }
    }
    Ok(())
}

/// Reads the message texts that follow a call from another host.
pub(crate) struct IncomingTexts {
    tail: PeerStream,
    /// The part of the last received piece that belongs to the next text.
    rest: Bytes,
}

impl IncomingTexts {
    /// Creates a reader for the message texts in `tail`, the data that follows a call.
    pub(crate) fn new(tail: PeerStream) -> Self {
        Self { tail, rest: Bytes::new() }
    }

    /// Writes the next text, which has a size of `bytes`, to the spool. After an error of the
    /// spool, the following texts can still be read.
    pub(crate) async fn receive(
        &mut self,
        spool: &Spool,
        id: EntryId,
        bytes: u64,
    ) -> Result<Draft, CopyRefusal> {
        let mut draft = spool.begin_copy(id, bytes).map_err(CopyRefusal::from);
        let mut missing = bytes;
        while missing > 0 {
            let piece = self.next(missing).await?.ok_or(CopyRefusal::Text)?;
            missing -= piece.len() as u64;
            if let Ok(text) = &mut draft
                && let Err(error) = text.push(&piece).await
            {
                draft = Err(error.into());
            }
        }
        draft
    }

    /// Returns the next piece of text, of at most `bytes_max` bytes; `None` at the end of the data.
    pub(crate) async fn next(&mut self, bytes_max: u64) -> Result<Option<Bytes>, CopyRefusal> {
        if self.rest.is_empty() {
            let next = self.tail.next().await.map_err(|_| CopyRefusal::Text)?;
            let Some(piece) = next else { return Ok(None) };
            self.rest = piece;
        }
        let now = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(self.rest.len());
        Ok(Some(self.rest.split_to(now)))
    }

    /// Checks that no data follows the last text.
    pub(crate) async fn expect_end(mut self) -> Result<(), CopyRefusal> {
        match self.next(u64::MAX).await? {
            None => Ok(()),
            Some(_) => Err(CopyRefusal::Text),
        }
    }
}
