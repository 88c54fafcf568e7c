//! The traits through which SMTP sessions store messages, and their implementation for the spool.
//! Tests have an in-memory implementation.

use std::{fmt, io};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{DiskFault, Queued, RecipientState, Spool, SpoolError, TextReader};

use crate::filter::PieceReader;

/// The spool does not accept mail: its disk is full or fails.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the spool does not accept mail")]
pub struct Full;

/// A message could not be stored. It will not be delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the message could not be stored")]
pub struct NotStored;

/// A store for incoming messages: the spool, or memory in tests.
pub trait Intake: Send + Sync + 'static {
    /// A message being written.
    type Draft: Draft;

    /// Returns whether messages can be stored now. This is called for each MAIL, so it must be
    /// cheap.
    fn is_writable(&self) -> bool;

    /// Begins a message. `declared_bytes` is the SIZE parameter, or 0 if the client gave none.
    ///
    /// # Errors
    ///
    /// Returns `Full` if the disk has no room for the message, or is failing.
    fn begin(&self, declared_bytes: u64) -> Result<Self::Draft, Full>;
}

/// A message being written. Dropping it without a commit discards it.
pub trait Draft: Send {
    /// The handle of a stored message, which `commit` returns.
    type Queued: Send;

    /// Returns the message's queue ID, which is never reused.
    fn id(&self) -> impl fmt::Display + Send + Sync + 'static;

    /// Appends text as the client sent it: dot-stuffed, without the final dot.
    ///
    /// # Errors
    ///
    /// Fails if the disk is full, fails or stalls. The caller must then drop the draft.
    fn push(&mut self, text: &[u8]) -> impl Future<Output = Result<(), NotStored>> + Send;

    /// Returns a reader of the text written so far. The text can be read several times.
    ///
    /// # Errors
    ///
    /// Fails if the disk fails or stalls while the text is prepared for reading.
    fn text(&mut self) -> impl Future<Output = io::Result<Box<dyn PieceReader>>> + Send;

    /// Discards the text, and begins again with the same queue ID.
    #[must_use]
    fn restart(self) -> Self;

    /// Stores the message. After `Ok`, the message survives a power loss.
    ///
    /// # Errors
    ///
    /// Fails if the message cannot be written to stable storage, or the disk stalls. The client
    /// must then get a temporary error.
    fn commit(
        self,
        envelope: Envelope,
    ) -> impl Future<Output = Result<Self::Queued, NotStored>> + Send;

    /// Starts to store a rejected message in the quarantine, with the `states` of its recipients. A
    /// failure is only counted.
    fn quarantine(self, envelope: Envelope, states: Vec<RecipientState>);
}

/// Adapts the spool's reader of a draft to the interface through which filters read text.
struct SpoolPieces(TextReader);

impl PieceReader for SpoolPieces {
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
        unless_stalled(self.stall(), Self::push(self, text)).await.map_err(|_| NotStored)
    }

    async fn text(&mut self) -> io::Result<Box<dyn PieceReader>> {
        match unless_stalled(self.stall(), Self::text(self)).await {
            Ok(reader) => Ok(Box::new(SpoolPieces(reader))),
            Err(error) => Err(io::Error::other(error)),
        }
    }

    fn restart(self) -> Self {
        Self::restart(self)
    }

    async fn commit(self, envelope: Envelope) -> Result<Queued, NotStored> {
        unless_stalled(self.stall(), Self::commit(self, envelope)).await.map_err(|_| NotStored)
    }

    fn quarantine(self, envelope: Envelope, states: Vec<RecipientState>) {
        let stored = unless_stalled(self.stall(), Self::quarantine(self, envelope, states));
        tokio::spawn(async {
            if stored.await.is_err() {
                METRICS.quarantine_skipped_total.inc();
            }
        });
    }
}

/// Returns the result of a call to the spool, or a disk error if `stall` completes first.
async fn unless_stalled<T>(
    stall: impl Future<Output = ()>,
    call: impl Future<Output = Result<T, SpoolError>>,
) -> Result<T, SpoolError> {
    tokio::select! {
        biased;
        result = call => result,
        () = stall => Err(SpoolError::Disk(DiskFault::Stalled.to_string())),
    }
}
