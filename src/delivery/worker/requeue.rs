//! Queues failed mail again, releases quarantined mail, or deletes either.
//!
//! A kept message has ended, and other hosts have a tombstone for its ID. So it returns as a new
//! message, like one that Postfix requeues, with a new copy and a new lifetime.
//!
//! **Invariant:** the new message is on stable storage before the kept one is released.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use mxfleet_base::smtp::{AllowRule, Enhanced, Envelope, Notify, Recipient};
use mxfleet_base::system::clock::{format_time, wall_time, wall_us};
use mxfleet_base::telemetry::delivery_log::Status;
use mxfleet_spool::{EntryId, Message, Queued, SpoolError};
use mxfleet_state::domains::{DomainChange, DomainCommand};
use mxfleet_state::senders::SenderRule;
use mxfleet_util::{UnixTime, spawn_blocking};

use super::kept::KeptMailState;
use super::operate::REMOVED_BY_OPERATOR;
use super::{OperateError, QueueManager};
use crate::kept::{KeptFilter, KeptRecipient};

/// How often a text can be requeued without a pause, which is enough to try out a repair.
const PROMPT_REQUEUES_MAX: u8 = 3;
/// The pause before the next requeue. It doubles each time, so that requests of a few bytes cannot
/// make the hosts write and copy the same mail without end.
const FIRST_PAUSE: Duration = Duration::from_mins(10);

/// The exclusive right to change a kept message, so that two requests cannot both queue it.
struct KeptMessageGuard<'a>(&'a KeptMailState, EntryId);

impl Drop for KeptMessageGuard<'_> {
    fn drop(&mut self) {
        self.0.busy.lock().remove(&self.1);
    }
}

impl QueueManager {
    /// Reads a message of this host, whether it is queued or kept.
    ///
    /// # Errors
    /// Fails if this host does not own such a message, cannot read it, or is stopping.
    pub async fn read_queued_or_kept(&self, id: EntryId) -> Result<Message, OperateError> {
        let spool = self.spool().clone();
        let read = spawn_blocking(move || spool.load_any(id)).await;
        let message = read.map_err(|_| OperateError::Stopping)??;
        message.filter(|message| message.hold.is_ours()).ok_or(OperateError::NotFound(id))
    }

    /// Requeues a kept message for the recipients that match `filter`. Returns `false` if their
    /// domains no longer belong to the customer that the message was accepted for.
    ///
    /// # Errors
    /// Fails if the message is not kept for a matching recipient, is being changed by another
    /// request, or cannot be read or stored. Returns [`OperateError::Refused`] if it was requeued
    /// too often or may contain malware, unless an operator names it.
    pub async fn requeue(
        &self,
        id: EntryId,
        filter: &KeptFilter,
        by: &str,
    ) -> Result<bool, OperateError> {
        let (_claim, message, mut rows) = self.lock_kept_message(id, filter).await?;
        rows.retain(|row| row.to.destination().row(&self.state()).is_some());
        if rows.is_empty() {
            return Ok(false);
        }
        let mut requeues = 0;
        if !filter.is_explicit() {
            check_unattended(&message, filter, wall_time())?;
            requeues = message.envelope.requeues.saturating_add(1);
        }
        let queued = self.store_again(&message, &rows, requeues).await?;
        self.engine.parts.log.operator_action(Some(&id.to_string()), "requeued", by);
        let what = if filter.is_quarantined { "released" } else { "queued again" };
        let text = format!("{what} as message {}", queued.id);
        self.release_rows(&message, &rows, Status::Requeued, &text);
        self.accept(queued);
        self.spool().flush().await?;
        Ok(true)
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
        let (_claim, _, rows) = self.lock_kept_message(id, filter).await?;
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
        let (change, state) = (DomainChange { senders, ..DomainChange::default() }, self.state());
        let domains = rows.iter().filter_map(|row| row.to.destination().row(&state));
        let names: BTreeSet<_> = domains.map(|domain| domain.name.clone()).collect();
        let cluster = &self.engine.parts.cluster;
        if names.is_empty() {
            return Err(refused(&"its domain has left its customer"));
        }
        if !cluster.is_current() {
            return Err(refused(&"its host cannot reach a quorum"));
        }
        for name in names {
            let command = DomainCommand::Set { name, change: change.clone() };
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
        let (_claim, message, rows) = self.lock_kept_message(id, filter).await?;
        self.release_rows(
            &message,
            &rows,
            Status::Discarded,
            &format!("{REMOVED_BY_OPERATOR}: {by}"),
        );
        Ok(self.spool().flush().await?)
    }

    /// Locks a kept message, and returns it with its recipients that match `filter`. Keep the guard
    /// until the spool is flushed, because a release is visible only then.
    async fn lock_kept_message(
        &self,
        id: EntryId,
        filter: &KeptFilter,
    ) -> Result<(KeptMessageGuard<'_>, Message, Vec<KeptRecipient>), OperateError> {
        if !self.engine.kept.busy.lock().insert(id) {
            return Err(OperateError::Running(id));
        }
        let claim = KeptMessageGuard(&self.engine.kept, id);
        let message = self.read_queued_or_kept(id).await?;
        let mut rows = KeptRecipient::from_message(&message, wall_time());
        rows.retain(|row| filter.matches(row));
        if rows.is_empty() { Err(OperateError::NotFound(id)) } else { Ok((claim, message, rows)) }
    }

    async fn store_again(
        &self,
        message: &Message,
        rows: &[KeptRecipient],
        requeues: u8,
    ) -> Result<Queued, OperateError> {
        let mut draft = self.spool().begin(message.bytes).map_err(SpoolError::from)?;
        let mut text = message.text();
        while let Some(piece) = text.next_chunk().await? {
            draft.push(&piece).await?;
        }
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
        Ok(draft.commit(envelope).await?)
    }

    fn release_rows(&self, message: &Message, rows: &[KeptRecipient], status: Status, text: &str) {
        for row in rows {
            self.engine.log_status(message, row.index, (status, Enhanced(5, 0, 0)), text, None);
            self.spool().release_kept(row.id, row.index);
        }
    }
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
