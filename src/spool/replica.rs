//! Copies new messages to another host before they are acknowledged.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_state::HostId;
use mxfleet_util::Since;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::error::SpoolError;
use super::state::Queued;
use super::{EntryId, Ownership, Spool};

/// How long a sending client is held up by a slow holder of the copy. After this timeout, the rest
/// of the text is copied once the message is complete.
const PIECE_TIMEOUT: Duration = Duration::from_millis(500);

/// Stores copies of new messages on other hosts.
pub trait Replica: Send + Sync {
    /// Starts streaming a large message to another host while it arrives. Returns `None` if the
    /// message is copied later, or not at all.
    fn stream(&self, id: EntryId) -> Option<TextStream>;

    /// Chooses the host that is to hold the copy of a new message, or `None` for no copy.
    fn holder_for(&self, envelope: &Envelope, text: Option<&TextStream>) -> Option<HostId>;

    /// Returns the proof that all hosts can hold copies of kept mail, if they can.
    fn copies_kept(&self) -> Option<Since<19>>;

    /// Notes that a stored message needs a copy, for which nobody waits.
    fn copy_later(&self, id: EntryId);

    /// Copies a message to another host. A message whose text is in memory may not be on this
    /// host's stable storage yet.
    ///
    /// # Errors
    ///
    /// Returns [`SpoolError::NotCopied`] if a copy is required and no host can store it. The
    /// message is then deleted on this host, and the client sends it again.
    fn copy<'a>(
        &'a self,
        queued: &'a Queued,
        ownership: Ownership,
        text: Option<TextStream>,
    ) -> BoxFuture<'a, Result<(), SpoolError>>;
}

/// The text of a large message on its way to another host.
#[derive(Debug)]
pub struct TextStream {
    /// The host that receives the text.
    pub to: HostId,
    /// The channel through which the pieces of the text are sent.
    pub pieces: mpsc::Sender<Bytes>,
    /// The number of bytes, from the start of the text, that have been sent to `pieces`.
    pub sent_bytes: u64,
    /// The task that carries the pieces to the other host. It ends when that host has them all, or
    /// with an error.
    pub call: AbortOnDropHandle<io::Result<()>>,
}

impl TextStream {
    /// Sends a piece of the text. Returns `false` if the receiving host is slower than the client,
    /// or has failed.
    pub(super) async fn send(&mut self, text: &Bytes) -> bool {
        let sent = self.pieces.send(text.clone());
        let is_sent = matches!(timeout(PIECE_TIMEOUT, sent).await, Ok(Ok(())));
        self.sent_bytes += if is_sent { text.len() as u64 } else { 0 };
        is_sent
    }
}

impl Spool {
    /// Makes the spool copy each new message with `replica` before it is acknowledged. The caller
    /// must keep `replica` alive. Only the first call has an effect.
    pub fn replicate_with(&self, replica: Weak<dyn Replica>) {
        let _ = self.handle.shared.replica.set(replica);
    }

    pub(super) fn replica(&self) -> Option<Arc<dyn Replica>> {
        self.handle.shared.replica.get().and_then(Weak::upgrade)
    }
}
