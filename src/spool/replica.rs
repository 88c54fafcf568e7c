//! Copies new messages to another host before they are acknowledged.

use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_cluster::HostId;
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use super::error::SpoolError;
use super::state::Queued;
use super::{EntryId, Ownership, Spool};

/// How long a client waits for a slow host while it sends a message. Then the rest of the text
/// follows when it is complete.
const PIECE_TIMEOUT: Duration = Duration::from_millis(500);

/// Stores copies of new messages on other hosts.
pub trait Replica: Send + Sync {
    /// A large message begins to arrive. Its text can be sent meanwhile; `None` if it is copied
    /// later, or not at all.
    fn stream(&self, id: EntryId) -> Option<TextStream>;

    /// The holder that the first record of a message names.
    fn holder_for(&self, envelope: &Envelope, text: Option<&TextStream>) -> Option<HostId>;

    /// Copy a message. If its text is in memory, it may not be on stable storage here yet. After
    /// an error the message is deleted here, and the client sends it again.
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
    /// The ID of the host.
    pub to: HostId,
    /// Receives the text in pieces.
    pub pieces: mpsc::Sender<Bytes>,
    /// The length of the beginning of the text that `pieces` has received.
    pub sent_bytes: u64,
    /// The call that carries the pieces. It ends when the host has them all, or with its error.
    pub call: AbortOnDropHandle<io::Result<()>>,
}

impl TextStream {
    /// Send a piece. `false` if the host is slower than the client, or has failed.
    pub(super) async fn send(&mut self, text: &Bytes) -> bool {
        let sent = self.pieces.send(text.clone());
        let is_sent = matches!(timeout(PIECE_TIMEOUT, sent).await, Ok(Ok(())));
        self.sent_bytes += if is_sent { text.len() as u64 } else { 0 };
        is_sent
    }
}

impl Spool {
    /// Copy each new message with `replica` before it is acknowledged. The caller keeps it alive.
    /// The first one stays.
    pub fn replicate_with(&self, replica: Weak<dyn Replica>) {
        let _ = self.handle.shared.replica.set(replica);
    }

    pub(super) fn replica(&self) -> Option<Arc<dyn Replica>> {
        self.handle.shared.replica.get().and_then(Weak::upgrade)
    }
}
