//! What the queue manager needs from the rest of the node.
//!
//! The queue manager only delivers. What follows from a result, and what is not sent by SMTP, is
//! behind these traits. `node/delivery.rs` connects the implementations.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Destination, Envelope, Failure};
use mxfleet_spool::{EntryId, Message, Queued, RecoveredEntry, StatusUpdate};

use super::QueueManager;
use crate::attempt::{Attempt, AttemptResults, LoadedMessage, RecipientResult};

/// Reports the results of deliveries: bounces and the blacklist. It changes no result.
pub trait Reporter: Send + Sync + 'static {
    /// Whether the message has failed DMARC here, or passed neither SPF nor DKIM. May need DNS.
    fn is_forged<'a>(&'a self, message: &'a LoadedMessage) -> BoxFuture<'a, bool>;

    /// Whether [`Reporter::report`] must run before the result is recorded.
    fn must_report(&self, attempt: &Attempt, result: &RecipientResult) -> bool;

    /// Notify the sender and the fleet. When it completes, everything it wrote is on stable
    /// storage.
    fn report<'a>(
        &'a self,
        attempt: &'a Attempt,
        results: &'a [RecipientResult],
    ) -> BoxFuture<'a, Reported>;

    /// The delivery was attempted, or was not possible: count it.
    fn attempted(&self, attempt: &Attempt, result: &RecipientResult);

    /// The result is being recorded in the spool.
    fn recorded(&self, attempt: &Attempt, result: &RecipientResult);

    /// Notify the sender of a message that is still queued. Returns `None` if this must be
    /// repeated.
    fn report_delay<'a>(
        &'a self,
        attempt: &'a Attempt,
        delayed: Delayed<'a>,
    ) -> BoxFuture<'a, Option<DelayReport>>;
}

/// What the sender was notified of.
pub struct Reported {
    /// The recipients that failed without a bounce, and why; or why the bounce could not be stored.
    pub no_bounces: Result<Vec<(u32, &'static str)>, String>,
    /// Messages to queue once the results are recorded.
    pub generated: Vec<Queued>,
}

/// Recipients that wait for longer than `queue.warn_after`.
pub struct Delayed<'a> {
    /// Their indexes in the envelope.
    pub recipients: &'a [u32],
    /// The next attempt: microseconds since 1970, UTC.
    pub due_us: u64,
    /// The last error of the destination itself.
    pub error: Option<String>,
}

/// A notification of a delay.
pub struct DelayReport {
    /// Record that the sender was notified.
    pub updates: Vec<StatusUpdate>,
    /// The notification, to be queued after that.
    pub generated: Option<Queued>,
}

/// Completes what a crash interrupted: the results of a message are reported before they are
/// recorded, so that after a crash the reports may exist without the record.
pub trait Recovery: Send + Sync + 'static {
    /// A message was found in the spool, or came from another host.
    fn found(&self, entry: &RecoveredEntry);

    /// The messages whose results may be missing, once all messages have been found.
    fn incomplete(&self) -> BTreeSet<EntryId>;

    /// The missing results of a message.
    fn complete<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Vec<StatusUpdate>>;

    /// Whether only this host can complete the message, so that it must not be transferred.
    fn must_stay(&self, message: &Message) -> bool;

    /// The message left the queue.
    fn removed(&self, id: EntryId, envelope: &Envelope);
}

/// Delivers what is not sent by SMTP: mail to this host's own addresses and alerts to the webhook.
pub trait LocalDelivery: Send + Sync + 'static {
    /// Whether it delivers mail for this destination.
    fn accepts(&self, destination: &Destination) -> bool;

    /// Deliver a message to some of its recipients. After an `Err`, all mail of the destination
    /// waits.
    fn deliver<'a>(
        &'a self,
        queue: &'a QueueManager,
        id: EntryId,
        message: &'a LoadedMessage,
        recipients: &'a [u32],
    ) -> BoxFuture<'a, Result<AttemptResults, Failure>>;
}

/// Limits the connections of the whole fleet to a server.
pub trait ConnectionShares: Send + Sync + 'static {
    /// How many of the `limit` connections to a server this host may use.
    fn share(&self, server: SocketAddr, limit: u32) -> u32;
}

/// Those who must know which messages may have been delivered if this process ends: its successor,
/// and the hosts with copies.
pub trait Holders: Send + Sync + 'static {
    /// A server has accepted a connection, and a message is about to be sent over it. Completes
    /// when the holders know that, or do not answer. `false`: the message must wait, because
    /// another host may deliver it.
    fn declare_intent<'a>(
        &'a self,
        queue: &'a QueueManager,
        id: EntryId,
        to: &'a Destination,
    ) -> BoxFuture<'a, bool>;

    /// How often the node has ended while processing these messages. Completes when the other hosts
    /// know that, or do not answer.
    fn report_crashes(&self, counts: Vec<(EntryId, u8)>) -> BoxFuture<'_, ()>;
}
