//! The holder delivers the messages of lost hosts.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use tokio::time::sleep;

use super::holder::{Holder, owner_of};
use super::lock;
use super::postponed::Postponed;
use super::protocol::{Fate, fate};
use super::record::TakenOver;
use crate::spool::{EntryId, Hold, ReadError, SpoolError};
use crate::telemetry::metrics::METRICS;

/// How often this host checks whether the owners of its copies are lost.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Pause before a failed write is repeated.
const PAUSE: Duration = Duration::from_secs(1);

impl Holder {
    /// Deliver the messages of lost hosts.
    pub(super) async fn watch_owners(&self) {
        loop {
            sleep(CHECK_EVERY).await;
            self.drop_texts();
            let unread = std::mem::take(&mut *lock(&self.unread));
            self.adopt(unread).await;
            let mut postponed = std::mem::take(&mut *lock(&self.postponed));
            let ready = postponed.extract_if(.., |one| !one.must_wait(|id| self.spool().has(id)));
            let ready: Vec<EntryId> = ready.flat_map(|one| one.possible).collect();
            lock(&self.postponed).append(&mut postponed);
            self.adopt(ready).await;
            let count = self.spool().stats().copies;
            METRICS.message_copies.set(i64::try_from(count).unwrap_or(i64::MAX));
            if count == 0 {
                continue; // to look for them takes long in a large queue
            }
            let copies = self.spool().copies();
            let owners: BTreeSet<u16> =
                copies.iter().filter_map(|(_, hold)| owner_of(*hold)).collect();
            for owner in owners {
                let state = self.inner.cluster.view();
                let id = u64::from(owner);
                if let Ok(successor) = u16::try_from(state.losses().successor(id))
                    && successor != owner
                {
                    match u64::from(successor) == self.inner.node {
                        true => self.deliver(owner, self.copies_of(owner)).await,
                        false => self.assign(owner, successor),
                    }
                    continue;
                }
                match fate(state.hosts().presence(id), state.loss(id)) {
                    Fate::Keep => {}
                    Fate::Delete => {
                        let copies = self.copies_of(owner).into_iter();
                        copies.for_each(|(id, _)| self.release(owner, id));
                    }
                    // A host whose own mail waits takes over nothing unless it is asked.
                    Fate::TakeOver(_) if self.inner.loss(&state).is_some() => {}
                    Fate::TakeOver(epoch) => {
                        if let Err(error) = self.take_over_from(owner, epoch).await {
                            tracing::warn!(owner, %error, "cannot take over a host's mail yet");
                        }
                    }
                }
            }
        }
    }

    /// Hold copies for the new host that has the disk of their removed owner.
    fn assign(&self, removed: u16, owner: u16) {
        for (id, hold) in self.copies_of(removed) {
            self.hold_for(owner, id, removed, hold);
        }
    }

    /// Hold a copy of `former` for another owner.
    pub(super) fn hold_for(&self, owner: u16, id: EntryId, former: u16, hold: Hold) {
        let hold = Hold::Copy { owner, held: hold.is_held() };
        self.spool().update_copy(id, Some(former), &[], hold);
    }

    /// Deliver the copies of a lost host that may return. Returns all messages that were taken over
    /// since it was lost.
    pub(super) async fn take_over_from(&self, owner: u16, epoch: u64) -> io::Result<TakenOver> {
        let _turn = self.taking_over.lock().await;
        // The host must learn of a message before it is delivered here.
        let record = self.claim(owner, epoch).await?;
        let mut copies = self.copies_of(owner);
        copies.retain(|(id, _)| record.ids.contains(id));
        self.deliver(owner, copies).await;
        if !record.ids.iter().any(|id| self.spool().is_damaged(*id)) {
            return Ok(record);
        }
        // The owner's disk has the only intact copy of these, so it must not delete them.
        let _turn = self.recording.lock().await;
        let mut record = self.recorded(owner, epoch).await?;
        record.ids.retain(|id| !self.spool().is_damaged(*id));
        self.record(owner, record).await
    }

    /// Deliver copies. Those that their owner may have delivered already come last.
    pub(super) async fn deliver(&self, owner: u16, copies: Vec<(EntryId, Hold)>) {
        if copies.is_empty() {
            return;
        }
        for (id, hold) in &copies {
            self.spool().update_copy(*id, Some(owner), &[], hold.after_transfer());
        }
        // Otherwise a restart would deliver them again.
        while let Err(error) = self.spool().flush().await {
            if matches!(error, SpoolError::Closed) {
                return;
            }
            tracing::warn!(%error, "cannot record the messages of a lost host yet");
            sleep(PAUSE).await;
        }
        let (at_rest, active): (Vec<EntryId>, Vec<EntryId>) = {
            let mut active = lock(&self.active);
            let is_ours = |id: &EntryId| self.spool().hold_of(*id).is_some_and(Hold::is_ours);
            let ids = copies.into_iter().map(|(id, _)| id).filter(is_ours);
            ids.partition(|id| !active.remove(id))
        };
        let count = at_rest.len() + active.len();
        if count == 0 {
            return; // their owner has released them
        }
        let host = self.inner.name_of(u64::from(owner));
        tracing::warn!("taking over {count} messages of {host}");
        let mut last = Postponed::default();
        for (ids, was_active) in [(at_rest, false), (active, true)] {
            for id in ids {
                match self.queue.take_over(id, &host, was_active).await {
                    Ok(true) => last.possible.push(id),
                    Ok(false) => last.others.push(id),
                    Err(error) => self.note_unread(id, &error),
                }
            }
        }
        let possible = last.possible.len() as u64;
        match last.others.is_empty() {
            true => self.adopt(last.possible).await,
            false => lock(&self.postponed).push(last),
        }
        tracing::warn!("{host} may have delivered {possible} of these {count} messages already");
        self.note_takeover(host, count as u64, possible).await;
    }

    /// Schedule messages that were taken over.
    async fn adopt(&self, ids: Vec<EntryId>) {
        for id in ids {
            if let Err(error) = self.queue.adopt(id).await {
                self.note_unread(id, &error);
            }
        }
    }

    fn note_unread(&self, id: EntryId, error: &ReadError) {
        match error {
            ReadError::Quarantined(_) => {
                tracing::error!(%id, %error, "the copy of a lost host's message is damaged");
            }
            ReadError::Io { .. } => {
                tracing::warn!(%id, %error, "cannot read a lost host's message yet");
                lock(&self.unread).push(id);
            }
        }
    }
}
