//! The text of a queued or kept message, in parts that fit into an answer to another host.

use data_encoding::{BASE64, DecodeError};
use mxfleet_spool::EntryId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::worker::{OperateError, QueueManager};

/// The size after which a part of a message's text ends. Even the largest header fits into the
/// first part, and a slow link carries a part in about a second.
const PART_BYTES: usize = 512 << 10;

/// A part of a message's text as it is sent to a server: dot-stuffed, and with CRLF.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TextPart {
    base64: String,
    /// The position at which to request the next part; absent after the last part.
    pub next: Option<usize>,
}

impl TextPart {
    /// Decodes this part of the text.
    ///
    /// # Errors
    ///
    /// Fails if the answer that carried this part did not contain valid base64.
    pub fn bytes(&self) -> Result<Vec<u8>, DecodeError> {
        BASE64.decode(self.base64.as_bytes())
    }
}

impl QueueManager {
    /// Returns the part of a message's text at `position`, which is 0 or [`TextPart::next`].
    ///
    /// # Errors
    ///
    /// Fails if this host owns no such message, cannot read it, or is stopping.
    pub async fn text(&self, id: EntryId, position: usize) -> Result<TextPart, OperateError> {
        let message = self.read_queued_or_kept(id).await?;
        let (mut reader, mut text, mut next) = (message.text(), Vec::new(), position);
        reader.skip(position);
        while text.len() < PART_BYTES
            && let Some(piece) = reader.next_chunk().await?
        {
            text.extend_from_slice(&piece);
            next += 1;
        }
        let next = (text.len() >= PART_BYTES).then_some(next);
        if position == 0 {
            text = message.envelope.inserter().insert_all(text.into()).into();
        }
        Ok(TextPart { base64: BASE64.encode(&text), next })
    }
}
