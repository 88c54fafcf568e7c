//! Messages on their way to another host. A call describes them, and their texts follow.

use std::sync::Arc;

use bytes::Bytes;
use mxfleet_base::smtp::Envelope;
use mxfleet_cluster::PeerTail;
use mxfleet_spool::{
    Draft, EntryId, Message, MessageCopy, MessageRecord, Ownership, Queued, ReadError,
    RecipientState, Spool,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::error::CopyRefusal;

/// Pieces of text that wait for the network.
pub(crate) const PIECES: usize = 4;

/// A message without its text.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SentMessage {
    /// Its queue ID, which it keeps.
    pub id: EntryId,
    /// Size of the text.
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

    /// Store the message. `text`: a draft with its text.
    pub(crate) async fn store(self, text: Draft) -> Result<(), CopyRefusal> {
        let envelope = Arc::unwrap_or_clone(self.envelope);
        text.commit_copy(MessageCopy { envelope, states: self.states, ownership: self.ownership })
            .await?;
        Ok(())
    }
}

/// Send the text of a message as it is in the spool, without its first `skip` bytes.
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

/// The texts after a call.
pub(crate) struct Texts {
    tail: PeerTail,
    /// The part of the last piece that belongs to the next text.
    rest: Bytes,
}

impl Texts {
    /// The texts in the data after a call.
    pub(crate) fn new(tail: PeerTail) -> Self {
        Self { tail, rest: Bytes::new() }
    }

    /// Write the next text, of this many bytes, to the spool. An error of the spool leaves the
    /// texts after it intact.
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

    /// The next piece, of at most this many bytes; `None` at the end.
    pub(crate) async fn next(&mut self, bytes_max: u64) -> Result<Option<Bytes>, CopyRefusal> {
        if self.rest.is_empty() {
            let next = self.tail.next().await.map_err(|_| CopyRefusal::Text)?;
            let Some(piece) = next else { return Ok(None) };
            self.rest = piece;
        }
        let now = usize::try_from(bytes_max).unwrap_or(usize::MAX).min(self.rest.len());
        Ok(Some(self.rest.split_to(now)))
    }

    /// Read to the end without using it.
    pub(crate) async fn skip(mut self) {
        while let Ok(Some(_)) = self.next(u64::MAX).await {}
    }

    /// Check that nothing follows.
    pub(crate) async fn end(mut self) -> Result<(), CopyRefusal> {
        match self.next(u64::MAX).await? {
            None => Ok(()),
            Some(_) => Err(CopyRefusal::Text),
        }
    }
}
