//! Messages that move to another host's queue, or come from one.

use std::sync::Arc;

use mxfleet_base::smtp::{Enhanced, Envelope};
use mxfleet_base::system::clock::micros;
use mxfleet_base::telemetry::delivery_log::{
    Acceptance, Attempt, Delays, DuplicateCause, EarlierResult, Status,
};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{
    EntryId, Message, MessageRecord, RecipientOutcome, RecipientState, SpoolError,
};

use super::operate::OperateError;
use super::{Engine, QueueManager};

/// The status code for "other or undefined mail system status" (RFC 3463 section 3.4).
const MAIL_SYSTEM_STATUS: Enhanced = Enhanced(4, 3, 0);
/// The status code for "no answer from host" (RFC 3463 section 3.5).
const NO_ANSWER: Enhanced = Enhanced(4, 4, 1);

/// Why a message cannot be transferred now.
#[derive(Debug, thiserror::Error)]
pub enum TakeError {
    /// The message is being delivered or transferred, or cannot be read.
    #[error(transparent)]
    Busy(#[from] OperateError),
    /// A crash may have kept results of the message from being recorded, and only this host can
    /// recover them.
    #[error("this host must complete message {0} first")]
    Incomplete(EntryId),
    /// The latest results of the message could not be synced to stable storage.
    #[error(transparent)]
    Unsynced(#[from] SpoolError),
}

impl QueueManager {
    /// Takes a message out of the schedule for a transfer to another host. Returns `None` if
    /// it has ended. The message stays in the spool, and [`QueueManager::adopt`] or a
    /// restart schedules it again.
    ///
    /// # Errors
    ///
    /// Fails if the message is busy or unreadable, still needs crash recovery on this host, or has
    /// results that cannot be synced. The message then stays with this host, and the caller may try
    /// again later.
    pub async fn take_for_transfer(&self, id: EntryId) -> Result<Option<Message>, TakeError> {
        let engine = &self.engine;
        let read = async || match self.read_queued_or_kept(id).await {
            Err(OperateError::NotFound(_)) => Ok(None),
            read => Ok(Some(read?).filter(|message| message.record() != MessageRecord::Ended)),
        };
        // A requeue that begins later finds the transfer, and gives way.
        drop(engine.lock_kept(id)?);
        let Some(message) = read().await? else { return Ok(None) };
        if !engine.lock().is_recovered || engine.handlers.recovery.must_stay(&message) {
            return Err(TakeError::Incomplete(id));
        }
        if !message.is_waiting() {
            return Ok(Some(message));
        }
        unschedule(engine, &message)?;
        // The message is read again after the flush, so that it includes all results.
        let read = match engine.host.spool.flush().await {
            Ok(()) => read().await,
            Err(error) => Err(error.into()),
        };
        if read.is_err() {
            engine.schedule(&message.pending());
        }
        read
    }

    /// Takes a message out of the schedule, if it is there. Returns `false` if it is being
    /// delivered, or crash recovery has not finished. The spool must be flushed before the message
    /// is read for [`QueueManager::adopt`].
    pub fn withdraw(&self, message: &Message) -> bool {
        let is_recovered = self.engine.lock().is_recovered;
        is_recovered && !matches!(unschedule(&self.engine, message), Err(OperateError::Running(_)))
    }

    /// Logs that a message moves to `host`, because this host cannot deliver it.
    pub fn log_move(&self, message: &Message, host: &str) {
        let text = format!("moved to {host}, because this host cannot deliver it");
        for recipient in message.pending().destinations.iter().flat_map(|to| &to.recipients) {
            let status = (Status::Deferred, MAIL_SYSTEM_STATUS);
            self.engine.log_status(message, *recipient, status, &text, None);
        }
    }

    /// Returns whether a message is still queued on this host. A copy for another host does not
    /// count.
    pub fn has_message(&self, id: EntryId) -> bool {
        self.spool().is_queued(id)
    }

    /// Schedules a message that is in the spool but not in the schedule, and logs it as
    /// transferred. Kept mail needs neither.
    pub fn adopt(&self, message: &Message) {
        if let Some((original, recipients)) = message.envelope.requeued_from.as_deref() {
            self.spool().release_original(original, recipients);
        }
        if !message.is_waiting() {
            return;
        }
        let id = message.id.to_string();
        let (envelope, bytes) = (&message.envelope, message.bytes);
        let results: Vec<_> = (0..).zip(&message.states).filter_map(earlier_result).collect();
        self.engine.host.log.transferred(&Acceptance { id: &id, envelope, bytes }, &results);
        // The jobs of a message that this host has given up unread stay until they are due. Another
        // host may have delivered to their recipients since.
        self.engine.update(|state, now| state.remove_message(message, now));
        self.engine.schedule(&message.pending());
    }

    /// Logs that this host has taken over a message from `host`. `is_possible` means that a
    /// recipient may already have received it.
    pub fn log_takeover(&self, message: &Message, host: &str, is_possible: bool) {
        let also = if is_possible { ", which may have delivered it already" } else { "" };
        for recipient in message.pending().destinations.iter().flat_map(|to| &to.recipients) {
            let (status, text) =
                ((Status::Deferred, NO_ANSWER), format!("taken over from {host}{also}"));
            self.engine.log_status(
                message,
                *recipient,
                status,
                &text,
                is_possible.then_some(DuplicateCause::Takeover),
            );
        }
    }

    /// Records that the pending recipients of a message may receive it twice.
    pub fn mark_possible_duplicate(&self, message: &Message, cause: DuplicateCause) {
        for to in message.pending().destinations {
            log_possible_duplicate(
                &self.engine,
                message.id,
                &message.envelope,
                &to.recipients,
                cause,
            );
        }
    }
}

/// Records in the delivery log and the trace that `recipients` may receive a message twice.
fn log_possible_duplicate(
    engine: &Engine,
    id: EntryId,
    envelope: &Arc<Envelope>,
    recipients: &[u32],
    cause: DuplicateCause,
) {
    let who = match cause {
        DuplicateCause::Interrupted => "this host was interrupted, and",
        DuplicateCause::DiskRollback => "the disk of this host went back in time, and it",
        DuplicateCause::Unconfirmed => "its server",
        DuplicateCause::HostUnreachable | DuplicateCause::Takeover => "a host that cannot be asked",
    };
    let reply = &format!("possible duplicate: {who} may have delivered it already");
    let due_us = micros(engine.clock.age(id.time()));
    let (id, delays) = (&id.to_string(), Delays { due_us, ..Delays::default() });
    for recipient in recipients.iter().copied() {
        let (relay, dsn, status) = (None, MAIL_SYSTEM_STATUS, Status::Deferred);
        let mark = Attempt {
            failed_at: None,
            id,
            envelope,
            recipient,
            relay,
            encryption: Default::default(),
            delays,
            dsn,
            status,
            reply,
            is_unknown_user: false,
            duplicate: Some(cause),
            failure: None,
        };
        engine.host.log.attempt(&mark);
    }
    METRICS.message_copies_total.with_label_values(&["possible_duplicate"]).inc();
}

/// Returns the last result for a recipient, or `None` before the first attempt.
fn earlier_result((recipient, state): (u32, &RecipientState)) -> Option<EarlierResult<'_>> {
    let status = match state.outcome {
        None => Status::Deferred,
        Some(RecipientOutcome::Delivered) => Status::Sent,
        Some(RecipientOutcome::Failed | RecipientOutcome::KeptAfterBounce) => Status::Bounced,
        Some(
            RecipientOutcome::Suppressed | RecipientOutcome::Kept | RecipientOutcome::Quarantined,
        ) => Status::Failed,
        Some(RecipientOutcome::Removed) => Status::Removed,
    };
    let (at_us, dsn, reply) =
        (state.at_us.filter(|at_us| *at_us > 0)?, state.dsn?, state.last_reply.as_deref()?);
    Some(EarlierResult { recipient, at_us, dsn, status, reply })
}

/// Removes all jobs of a message from the schedule, unless one of them is running.
///
/// **Invariant:** a message without jobs belongs to another task: it was just stored and will be
/// scheduled, or an operator is ending it. Transferring it could make two hosts deliver it.
fn unschedule(engine: &Arc<Engine>, message: &Message) -> Result<(), OperateError> {
    match engine.update(|state, now| state.remove_message(message, now)) {
        None => Err(OperateError::Running(message.id)),
        Some(recipients) if recipients.is_empty() => Err(OperateError::InTransfer(message.id)),
        Some(_) => Ok(()),
    }
}
