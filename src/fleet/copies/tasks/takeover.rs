//! The holder delivers the messages of lost hosts.
//!
//! A message may have two holders, if one was away while the owner replaced its copies.
//!
//! **Invariant:** a holder takes over a message only after all hosts with lower IDs that answer
//! have taken over theirs, and if no host has the message or knows of its end.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{HostId, Presence, spawn_blocking};
use mxfleet_spool::{EntryId, Hold, ReadError, SpoolError};
use tokio::time::{sleep, timeout};

use super::answer::Holder;
use super::find;
use crate::copies::disk::records::Takeover;
use crate::copies::evidence::{self, Orphan};
use crate::copies::holder::takeover::Postponed;
use crate::copies::messages::Call;
use crate::copies::protocol::{Fate, fate};

/// How often this host checks whether the owners of its copies are lost.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Pause before a failed write is repeated.
const PAUSE: Duration = Duration::from_secs(1);
/// Time for this host to apply the loss that another one has seen already.
const CATCH_UP: Duration = Duration::from_secs(1);
/// How often a takeover is postponed because a host that is up fails to answer.
const RETRIES_MAX: u32 = 3;
/// The most takeovers that a host shows.
const SHOWN_MAX: usize = 20;

impl Holder {
    /// Deliver the messages of lost hosts.
    pub(crate) async fn watch_owners(self: &Arc<Self>) {
        let mut silent_since = HashMap::new();
        loop {
            sleep(CHECK_EVERY).await;
            self.drop_texts();
            let unread = std::mem::take(&mut *self.unread.lock());
            self.adopt(unread).await;
            let mut postponed = std::mem::take(&mut *self.postponed.lock());
            let ready = postponed.extract_if(.., |one| !one.must_wait(|id| self.spool().owns(id)));
            let ready: Vec<EntryId> = ready.flat_map(|one| one.possible).collect();
            self.postponed.lock().append(&mut postponed);
            self.adopt(ready).await;
            let count = self.spool().stats().copies;
            METRICS.message_copies.set(i64::try_from(count).unwrap_or(i64::MAX));
            if count == 0 {
                continue; // to look for them takes long in a large queue
            }
            let copies = self.spool().with_hold(Hold::is_copy);
            let owners: BTreeSet<HostId> =
                copies.iter().filter_map(|(_, hold)| hold.owner()).collect();
            silent_since.retain(|owner, _| owners.contains(owner));
            for owner in owners {
                self.inner.watch_retired(owner, &mut silent_since).await;
                self.watch(owner).await;
            }
        }
    }

    async fn watch(self: &Arc<Self>, owner: HostId) {
        let state = self.inner.cluster.view();
        let successor = state.losses().successor(owner);
        if successor != owner && successor != self.inner.node {
            return self.assign(owner, successor, self.copies_of(owner));
        }
        let epoch = match fate(state.hosts().presence(owner), state.loss(owner)) {
            _ if successor != owner => 0,
            Fate::Keep => return,
            Fate::TakeOver(epoch) => epoch,
        };
        // A host whose own mail waits takes over nothing unless it is asked.
        if self.inner.loss(&state).is_none()
            && let Err(why) = self.take_over_from(owner, epoch).await
        {
            tracing::warn!(owner, "cannot take over a host's mail yet: {why}");
        }
    }

    /// Answer `Call::TakeOver`.
    pub(crate) async fn take_over_for(
        self: &Arc<Self>,
        (host, epoch): (HostId, u64),
        is_owner: bool,
    ) -> Result<(), String> {
        let cluster = &self.inner.cluster;
        let is_lost = || {
            let state = cluster.view();
            fate(state.hosts().presence(host), state.loss(host)) == Fate::TakeOver(epoch)
        };
        let mut changes = cluster.watch();
        let caught_up = async { while !is_lost() && changes.changed().await.is_ok() {} };
        if timeout(CATCH_UP, caught_up).await.is_err() || !is_lost() {
            return Err("this host has not caught up with the replicated state".to_owned());
        }
        match is_owner || self.inner.loss(&cluster.view()).is_none() {
            true => self.take_over_from(host, epoch).await,
            false => Ok(()),
        }
    }

    /// Take over the copies of a lost host, unless another host has done so or they have ended.
    pub(crate) async fn take_over_from(
        self: &Arc<Self>,
        owner: HostId,
        epoch: u64,
    ) -> Result<(), String> {
        let (inner, _turn) = (&self.inner, self.taking_over.lock().await);
        let ids = self.copies_of(owner);
        if ids.is_empty() {
            return Ok(());
        }
        let others = inner.others();
        let go_first = async |host| {
            inner.status_of(host).await?;
            inner.ask(host, &Call::TakeOver { host: owner, epoch, is_owner: false }).await.err()
        };
        let lower = others.iter().copied().filter(|host| *host < inner.node);
        let mut failures: Vec<String> =
            join_all(lower.map(go_first)).await.into_iter().flatten().collect();
        let findings = find::ask(inner, &others, owner, &ids).await;
        failures.extend(findings.failures.iter().cloned());
        if let Some(why) = failures.first()
            && self.failed_takeovers.fetch_add(1, Ordering::Relaxed) < RETRIES_MAX
        {
            return Err(format!("another host did not answer: {why}"));
        }
        self.failed_takeovers.store(0, Ordering::Relaxed);
        // A host that left with an empty queue has probably delivered them.
        let presence = inner.cluster.view().hosts().presence(owner);
        let is_doubtful = !failures.is_empty() || presence == Presence::RemovedEmpty;
        let mut taken = Vec::new();
        for id in ids {
            match evidence::of_lost_owner(findings.of(id)) {
                Orphan::Release => self.release_ended(owner, vec![id]),
                Orphan::Assign(to) => self.assign(owner, to, vec![id]),
                Orphan::Deliver { is_possible } => taken.push((id, is_possible || is_doubtful)),
                Orphan::Keep => {}
            }
        }
        self.deliver(owner, taken).await;
        Ok(())
    }

    /// Make copies of `owner` messages of this host, on stable storage. Returns those for which
    /// that was done. The caller must have locked `taking_over`.
    pub(crate) async fn acquire(&self, owner: HostId, mut ids: Vec<EntryId>) -> Vec<EntryId> {
        ids.retain(|id| {
            let hold = self.spool().hold_of(*id).filter(|hold| hold.owner() == Some(owner));
            let own = hold.map(Hold::after_transfer);
            own.inspect(|own| self.spool().update_copy(*id, Some(owner), &[], *own)).is_some()
        });
        // Otherwise a restart would deliver them again.
        while let Err(error) = self.spool().flush().await {
            if matches!(error, SpoolError::Closed) {
                return Vec::new();
            }
            tracing::warn!(%error, "cannot record the messages of another host yet");
            sleep(PAUSE).await;
        }
        ids.retain(|id| self.spool().owns(*id));
        if !ids.is_empty() {
            self.inner.review.notify_one(); // they need a copy
        }
        ids
    }

    /// Deliver copies, each with whether it is a possible duplicate for a reason other than its
    /// activity. The caller must have locked `taking_over`.
    pub(crate) async fn deliver(self: &Arc<Self>, owner: HostId, copies: Vec<(EntryId, bool)>) {
        let possible: BTreeSet<EntryId> =
            copies.iter().filter(|(_, is_possible)| *is_possible).map(|(id, _)| *id).collect();
        let ids = self.acquire(owner, copies.into_iter().map(|(id, _)| id).collect()).await;
        let (active, at_rest): (Vec<EntryId>, Vec<EntryId>) =
            ids.into_iter().partition(|id| self.settle(*id) || possible.contains(id));
        if !active.is_empty() || !at_rest.is_empty() {
            let holder = Arc::clone(self);
            self.queue.spawn(async move { holder.schedule(owner, at_rest, active).await });
        }
    }

    /// Schedule messages that were taken over. Those that their owner may have delivered already
    /// come last.
    async fn schedule(&self, owner: HostId, at_rest: Vec<EntryId>, active: Vec<EntryId>) {
        let (host, count) = (self.inner.name_of(owner), at_rest.len() + active.len());
        tracing::warn!("taking over {count} messages of {host}");
        let mut last = Postponed::default();
        // They are marked first, since a restart would not know of them.
        for (ids, was_active) in [(active, true), (at_rest, false)] {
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
            false => self.postponed.lock().push(last),
        }
        tracing::warn!("{host} may have delivered {possible} of these {count} messages already");
        self.note_takeover(host, count as u64, possible).await;
    }

    /// Schedule messages that have become this host's.
    pub(crate) async fn adopt(&self, ids: Vec<EntryId>) {
        for id in ids {
            if let Err(error) = self.queue.adopt(id).await {
                self.note_unread(id, &error);
            }
        }
    }

    fn note_unread(&self, id: EntryId, error: &ReadError) {
        match error {
            ReadError::Quarantined(_) => {
                tracing::error!(%id, %error, "the copy of another host's message is damaged");
            }
            ReadError::Io { .. } => {
                tracing::warn!(%id, %error, "cannot read another host's message yet");
                self.unread.lock().push(id);
            }
        }
    }

    /// Count a takeover, and keep it for the status.
    async fn note_takeover(&self, from: String, messages: u64, possible_duplicates: u64) {
        let (by, at) = (self.inner.name_of(self.inner.node), wall_time());
        let _turn = self.recording.lock().await;
        let takeovers = {
            let mut takeovers = self.inner.takeovers.lock();
            takeovers.insert(0, Takeover { from, by, at, messages, possible_duplicates });
            takeovers.truncate(SHOWN_MAX);
            takeovers.clone()
        };
        let events = &METRICS.message_copies_total;
        events.with_label_values(&["possible_duplicate"]).inc_by(possible_duplicates);
        events.with_label_values(&["taken_over"]).inc_by(messages);
        let records = self.inner.records.clone();
        let written = spawn_blocking(move || records.write_takeovers(&takeovers));
        if let Ok(Err(error)) = written.await {
            tracing::warn!(%error, "cannot store the list of recent takeovers");
        }
    }
}
