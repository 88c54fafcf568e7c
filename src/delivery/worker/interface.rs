//! What the queue manager needs from the rest of the node.
//!
//! The queue manager only delivers by SMTP. The consequences of a result, such as bounces, and all
//! other kinds of delivery are behind these traits. `service/mail_path` connects the
//! implementations.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Destination, Envelope};
use mxfleet_spool::{EntryId, Message, Queued, RecoveredEntry, StatusUpdate};

use super::QueueManager;
use crate::attempt::{Attempt, AttemptResults, LoadedMessage, RecipientResult};

/// The component that turns delivery results into bounces and blacklist events. It changes no
/// result.
pub trait Reporter: Send + Sync + 'static {
    /// Returns whether the message has failed DMARC at this relay, or passed neither SPF nor DKIM.
    /// May query DNS.
    fn is_forged<'a>(&'a self, message: &'a LoadedMessage) -> BoxFuture<'a, bool>;

    /// Returns whether [`Reporter::report`] must run before the result is recorded in the spool.
    fn must_report(&self, attempt: &Attempt, result: &RecipientResult) -> bool;

    /// Returns whether the result is a failure of which the sender may get a bounce.
    fn may_bounce(&self, attempt: &Attempt, result: &RecipientResult) -> bool;

    /// Notifies the sender and the fleet of the results of attempts at one message. When the future
    /// completes, everything that it wrote is on stable storage.
    fn report<'a>(
        &'a self,
        attempts: &'a [(Attempt, Vec<RecipientResult>)],
    ) -> BoxFuture<'a, ReportOutcome>;

    /// Counts the result of an attempt, or of a delivery that could not be attempted.
    fn on_attempt(&self, attempt: &Attempt, result: &RecipientResult);

    /// Notifies the reporter that a result is being recorded in the spool.
    fn on_record(&self, attempt: &Attempt, result: &RecipientResult);

    /// Warns the sender that a message is still queued. Returns `None` if the call must be retried.
    fn report_delay<'a>(
        &'a self,
        attempt: &'a Attempt,
        delayed: DelayedRecipients<'a>,
    ) -> BoxFuture<'a, Option<DelayReport>>;
}

/// The outcome of notifying a sender of delivery results.
pub struct ReportOutcome {
    /// The recipients that failed without a bounce, each with the reason. `Err` explains why the
    /// bounce could not be stored.
    pub no_bounces: Result<Vec<(u32, &'static str)>, String>,
    /// The generated messages, which must be queued after the results are recorded.
    pub generated: Vec<Queued>,
}

/// The recipients of a message that have waited for longer than `queue.warn_after`.
pub struct DelayedRecipients<'a> {
    /// The indexes of the delayed recipients in the envelope.
    pub recipients: &'a [u32],
    /// The time of the next attempt, in microseconds since the Unix epoch.
    pub due_us: u64,
    /// The last error of the destination, if it is suspended or its server is failing.
    pub error: Option<String>,
}

/// A delay warning, and the spool updates that keep it from being sent twice.
pub struct DelayReport {
    /// The spool updates that record that the sender was warned.
    pub updates: Vec<StatusUpdate>,
    /// The delay warning, if any, which must be queued after `updates` are recorded.
    pub generated: Option<Queued>,
}

/// Completes what a crash interrupted: the results of a message are reported before they are
/// recorded, so that after a crash the reports may exist without the record.
pub trait Recovery: Send + Sync + 'static {
    /// Notes a message that was found in the spool at startup, or came from another host.
    fn on_found(&self, entry: &RecoveredEntry);

    /// Returns the messages whose results may be missing from the spool. Call this after all
    /// messages have been found.
    fn incomplete_messages(&self) -> BTreeSet<EntryId>;

    /// Returns the results of a message that were reported, but not recorded in the spool.
    fn unrecorded_results<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Vec<StatusUpdate>>;

    /// Returns whether the message must not be transferred, because only this host can recover its
    /// missing results.
    fn must_stay(&self, message: &Message) -> bool;

    /// Notes that a message has left the queue.
    fn on_removed(&self, id: EntryId, envelope: &Envelope);
}

/// Delivers what is not sent by SMTP: mail to this host's own addresses.
pub trait LocalDelivery: Send + Sync + 'static {
    /// Returns whether mail for this destination is delivered locally instead of by SMTP.
    fn accepts(&self, destination: &Destination) -> bool;

    /// Delivers a message to the recipients at the given indexes of its envelope.
    fn deliver<'a>(
        &'a self,
        id: EntryId,
        message: &'a LoadedMessage,
        recipients: &'a [u32],
    ) -> BoxFuture<'a, AttemptResults>;
}

/// The parties that must know which messages may have been delivered if this process dies: the next
/// process on this host, and the hosts that hold copies.
pub trait Holders: Send + Sync + 'static {
    /// Announces that a message is about to be sent over an open connection, or to be requeued.
    /// Completes when the holders have been informed, or do not answer. Returns `false` if the
    /// message must wait, because another host may deliver it.
    fn declare_intent<'a>(
        &'a self,
        queue: &'a QueueManager,
        id: EntryId,
        to: &'a Destination,
    ) -> BoxFuture<'a, bool>;

    /// Returns whether a transfer of the message to another host has begun.
    fn is_transferring(&self, id: EntryId) -> bool;

    /// Reports the crash counts of suspected poison messages to the other hosts. Completes when
    /// they have been informed, or do not answer.
    fn report_crashes(&self, counts: Vec<(EntryId, u8)>) -> BoxFuture<'_, ()>;
}
