//! What the inbound side needs of the spool, and how the spool provides it. Tests have an
//! implementation in memory.

use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_spool::{DiskFault, Queued, Spool, SpoolError, TextReader};

use crate::filter::Pieces;

/// The spool does not accept mail: its disk is full or fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the spool does not accept mail")]
pub struct Full;

/// A message could not be stored. It will not be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message could not be stored")]
pub struct NotStored;

/// Stores messages.
pub trait Intake: Send + Sync + 'static {
    /// A message being written.
    type Draft: Draft;

    /// Whether messages can be stored now. Called for each MAIL, so it must be cheap.
    fn is_writable(&self) -> bool;

    /// Begin a message. `declared_bytes` is the SIZE parameter, 0 if missing.
    fn begin(&self, declared_bytes: u64) -> Result<Self::Draft, Full>;
}

/// A message being written. Dropping it without a commit discards it.
pub trait Draft: Send {
    /// A stored message.
    type Queued: Send;

    /// The queue ID, unique forever.
    fn id(&self) -> impl fmt::Display + Send + Sync + 'static;

    /// Add text as sent by the client: dot-stuffed, without the final dot.
    fn push(&mut self, text: &[u8]) -> impl Future<Output = Result<(), NotStored>> + Send;

    /// The text so far, which can be read several times.
    fn text(&mut self) -> impl Future<Output = io::Result<Box<dyn Pieces>>> + Send;

    /// Discard the text, and begin again with the same queue ID.
    #[must_use]
    fn restart(self) -> Self;

    /// Store the message. After `Ok` it survives a power loss.
    fn commit(
        self,
        envelope: Envelope,
    ) -> impl Future<Output = Result<Self::Queued, NotStored>> + Send;
}

/// The text of a draft, for filters.
struct SpoolPieces(TextReader);

impl Pieces for SpoolPieces {
    fn next(&mut self) -> BoxFuture<'_, io::Result<Option<Bytes>>> {
        Box::pin(async { self.0.next_chunk().await.map_err(io::Error::other) })
    }
}

impl Intake for Spool {
    type Draft = mxfleet_spool::Draft;

    fn is_writable(&self) -> bool {
        Self::is_writable(self)
    }

    fn begin(&self, declared_bytes: u64) -> Result<mxfleet_spool::Draft, Full> {
        Self::begin(self, declared_bytes).map_err(|_| Full)
    }
}

impl Draft for mxfleet_spool::Draft {
    type Queued = Queued;

    fn id(&self) -> impl fmt::Display + Send + Sync + 'static {
        Self::id(self)
    }

    async fn push(&mut self, text: &[u8]) -> Result<(), NotStored> {
        unless(self.stall(), Self::push(self, text)).await.map_err(|_| NotStored)
    }

    async fn text(&mut self) -> io::Result<Box<dyn Pieces>> {
        match unless(self.stall(), Self::text(self)).await {
            Ok(reader) => Ok(Box::new(SpoolPieces(reader))),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn restart(self) -> Self {
        Self::restart(self)
    }

    async fn commit(self, envelope: Envelope) -> Result<Queued, NotStored> {
        unless(self.stall(), Self::commit(self, envelope)).await.map_err(|_| NotStored)
    }
}

/// The result of a call on the spool, unless its disk stalls first.
async fn unless<T>(
    stall: impl Future<Output = ()>,
    call: impl Future<Output = Result<T, SpoolError>>,
) -> Result<T, SpoolError> {
    tokio::select! {
        biased;
        result = call => result,
        () = stall => Err(SpoolError::Disk(DiskFault::Stalled.to_string())),
    }
}
