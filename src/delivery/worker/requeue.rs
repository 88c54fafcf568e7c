//! Queues failed mail again, releases quarantined mail, or deletes either.
//!
//! The outcome of a recipient never goes back. So it returns in a new message, like one that
//! Postfix requeues, with a new copy and a new lifetime.
//!
//! **Invariant:** the new message is on stable storage before the kept one is released.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use mxfleet_base::smtp::{AllowRule, Enhanced, Envelope, Notify, Recipient};
use mxfleet_base::system::clock::{format_time, wall_time, wall_us};
use mxfleet_base::telemetry::delivery_log::{Acceptance, Status};
use mxfleet_spool::{Draft, EntryId, Message, MessageRecord, Queued, SpoolError};
use mxfleet_state::domains::{DomainChange, DomainCommand};
use mxfleet_state::senders::SenderRule;
use mxfleet_util::UnixTime;

use super::kept::KeptMessageGuard;
use super::operate::REMOVED_BY_OPERATOR;
use super::{OperateError, QueueManager};
use crate::kept::{KeptFilter, KeptRecipient};

/// How often a text can be requeued without a pause, which is enough to try out a repair.
const PROMPT_REQUEUES_MAX: u8 = 3;
/// The pause before the next requeue. It doubles each time, so that requests of a few bytes cannot
/// make the hosts write and copy the same mail without end.
const FIRST_PAUSE: Duration = Duration::from_mins(10);

/// The number of kept messages that are changed concurrently, so that they share disk syncs and
/// network round trips.
pub const PARALLEL_MAX: usize = 32;

/// A kept message that no other request can change, with some of its kept recipients.
pub(super) struct LockedMessage<'a> {
    _guard: KeptMessageGuard<'a>,
    pub(super) message: Message,
    /// The recipients to change. The list is never empty at first.
    rows: Vec<KeptRecipient>,
}

impl QueueManager {
    /// Requeues a kept message for the recipients that match `filter`, and returns its new queue
    /// ID. Returns `None` if their domains no longer belong to the customer that the message was
    /// accepted for.
    ///
    /// # Errors
    /// Fails if the message is not kept for a matching recipient, is being changed or
    /// transferred, or cannot be read or stored. Returns [`OperateError::Refused`] if it was requeued
    /// too often or may contain malware, unless an operator names it.
    pub async fn requeue(
        &self,
        id: EntryId,
        filter: &KeptFilter,
        by: &str,
    ) -> Result<Option<EntryId>, OperateError> {
        let state = self.state();
        let mut kept = self.lock_kept_message(id, |row| filter.matches(row, &state)).await?;
        kept.rows.retain(|row| row.to.destination().row(&state).is_some());
        if kept.rows.is_empty() {
            return Ok(None);
        }
        let mut requeues = 0;
        if !filter.is_explicit() {
            check_unattended(&kept.message, filter, wall_time())?;
            requeues = kept.message.envelope.requeues.saturating_add(1);
        }
        self.queue_again(&kept, requeues, by).await.map(Some)
    }

    pub(super) async fn queue_again(
        &self,
        kept: &LockedMessage<'_>,
        requeues: u8,
        by: &str,
    ) -> Result<EntryId, OperateError> {
        let (LockedMessage { message, rows, .. }, id) = (kept, kept.message.id);
        let first = rows.first().ok_or(OperateError::NotFound(id))?;
        // Each attempt would delay the moment at which this host leaves the message to its holder.
        if self.spool().is_unreadable(id) {
            self.spool().verify(id).await?;
        }
        // A second owner could queue the message, too. So it must be ours as for a delivery.
        let holders = &self.engine.holders;
        if message.record() != MessageRecord::Ended
            && (!holders.declare_intent(self, id, &first.to.destination()).await
                || holders.is_transferring(id))
        {
            return Err(OperateError::InTransfer(id));
        }
        // The other hosts may have shown meanwhile that a recipient is no longer kept.
        let now = self.spool().record_of(id).ok_or(OperateError::NotFound(id))?;
        if message.ownership.copies_kept() && !rows.iter().all(|row| now.is_kept(row.index)) {
            return Err(OperateError::Running(id));
        }
        let queued = self.store_again(message, rows, requeues).await?;
        let new_id = queued.id;
        self.engine.host.log.operator_action(Some(&id.to_string()), "requeued", by);
        let what = if first.quarantined().is_some() { "released" } else { "queued again" };
        self.release_rows(kept, Status::Requeued, &format!("{what} as message {new_id}"));
        if first.quarantined().is_some() {
            let (id, envelope, bytes) = (&new_id.to_string(), &queued.envelope, queued.bytes);
            let released = Acceptance { id, envelope, bytes };
            self.engine.host.log.observers().for_each(|observer| observer.released(&released));
        }
        self.accept(queued);
        self.spool().flush().await?;
        Ok(new_id)
    }

    /// Adds the rule that would have allowed a quarantined message to the domains of its recipients
    /// that match `filter`.
    ///
    /// # Errors
    /// Fails like [`QueueManager::requeue`], and with [`OperateError::Refused`] if no rule would
    /// have allowed the message, or the fleet does not accept the rule.
    pub async fn allow_sender(
        &self,
        id: EntryId,
        filter: &KeptFilter,
        by: &str,
    ) -> Result<(), OperateError> {
        let state = self.state();
        let LockedMessage { rows, .. } =
            &self.lock_kept_message(id, |row| filter.matches(row, &state)).await?;
        let refused = |why: &dyn Display| {
            let why = format!("stays in the quarantine, and its sender is not allowed: {why}");
            OperateError::Refused(id, why)
        };
        let pattern = match rows.iter().find_map(KeptRecipient::quarantined).map(|it| &it.allow) {
            Some(AllowRule::Sender(pattern)) => pattern,
            Some(AllowRule::Impossible(why)) => return Err(refused(why)),
            None => return Err(OperateError::NotFound(id)),
        };
        let senders = vec![(pattern.clone(), Some(SenderRule::Allow))];
        // A domain that has become an alias follows the rules of its target.
        let domains = rows.iter().filter_map(|row| row.to.destination().row(&state));
        let domains = BTreeSet::from_iter(domains.map(|row| state.domains().target(row).period()));
        let cluster = &self.engine.host.cluster;
        if domains.is_empty() {
            return Err(refused(&"its domain has left its customer"));
        }
        if !cluster.is_current() {
            return Err(refused(&"its host cannot reach a quorum"));
        }
        for domain in domains {
            let (senders, owner) = (senders.clone(), domain.stamp(&state));
            let change = DomainChange { senders, owner, ..DomainChange::default() };
            let command = DomainCommand::Set { name: domain.domain().to_owned(), change };
            let outcome = cluster.change(by, wall_time(), command).await;
            outcome.map_err(|error| refused(&error))?.map_err(|error| refused(&error))?;
        }
        Ok(())
    }

    /// Deletes a kept message for the recipients that match `filter`.
    ///
    /// # Errors
    /// Fails if the message is not kept for a matching recipient, is being changed by another
    /// request or cannot be read, or if the deletion cannot be synced to disk.
    pub async fn discard(
        &self,
        id: EntryId,
        filter: &KeptFilter,
        by: &str,
    ) -> Result<(), OperateError> {
        let kept = self.lock_kept_message(id, |row| filter.matches(row, &self.state())).await?;
        self.release_rows(&kept, Status::Discarded, &format!("{REMOVED_BY_OPERATOR}: {by}"));
        Ok(self.spool().flush().await?)
    }

    /// Locks and reads a kept message, for the recipients that `is_wanted` accepts.
    pub(super) async fn lock_kept_message(
        &self,
        id: EntryId,
        is_wanted: impl Fn(&KeptRecipient) -> bool,
    ) -> Result<LockedMessage<'_>, OperateError> {
        let _guard = self.engine.lock_kept(id)?;
        let message = self.read_queued_or_kept(id).await?;
        let mut rows = KeptRecipient::from_message(&message, wall_time());
        rows.retain(is_wanted);
        match rows.is_empty() {
            true => Err(OperateError::NotFound(id)),
            false => Ok(LockedMessage { _guard, message, rows }),
        }
    }

    async fn store_again(
        &self,
        message: &Message,
        rows: &[KeptRecipient],
        requeues: u8,
    ) -> Result<Queued, OperateError> {
        let mut draft = self.spool().begin(message.bytes).map_err(SpoolError::from)?;
        copy_text(message, &mut draft).await?;
        // The sender may be forged, or has had its bounce, so the customer's server must send none.
        let silent =
            |row: &KeptRecipient| Recipient { notify: Some(Notify::NEVER), ..row.to.clone() };
        let indexes = rows.iter().map(|row| row.index).collect();
        let mut envelope = Envelope {
            recipients: rows.iter().map(silent).collect(),
            requeued_from: Some(Box::new((message.id.to_string(), indexes))),
            requeues,
            ..Envelope::clone(&message.envelope)
        };
        envelope.origin.received_at_us = wall_us();
        if envelope.quarantined.is_some() {
            envelope.release();
        }
        Ok(draft.commit(envelope).await?)
    }

    pub(super) fn release_rows(&self, kept: &LockedMessage<'_>, status: Status, text: &str) {
        for row in &kept.rows {
            self.engine.log_status(
                &kept.message,
                row.index,
                (status, Enhanced(5, 0, 0)),
                text,
                None,
            );
            self.spool().release_kept(row.id, row.index);
        }
    }
}

pub(super) async fn copy_text(message: &Message, draft: &mut Draft) -> Result<(), OperateError> {
    let mut text = message.text();
    while let Some(piece) = text.next_chunk().await? {
        draft.push(&piece).await?;
    }
    Ok(())
}

/// Checks that a message may be requeued without an operator who names it.
fn check_unattended(
    message: &Message,
    filter: &KeptFilter,
    now: UnixTime,
) -> Result<(), OperateError> {
    let may_be_malware = message.envelope.quarantined.as_ref().is_some_and(|it| it.may_be_malware);
    if filter.is_quarantined && may_be_malware {
        let why = "may contain malware, so only an operator can release it";
        return Err(OperateError::Refused(message.id, why.to_owned()));
    }
    let requeues = message.envelope.requeues;
    let Some(pauses) = requeues.checked_sub(PROMPT_REQUEUES_MAX) else { return Ok(()) };
    let pause = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(pauses.into()));
    let allowed_at = UnixTime::from_us(message.received_at_us) + pause;
    if now >= allowed_at {
        return Ok(());
    }
    let why = format!("has failed again {requeues} times; try after {}", format_time(allowed_at));
    Err(OperateError::Refused(message.id, why))
}
