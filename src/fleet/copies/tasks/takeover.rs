//! The holder delivers the messages of lost hosts.
//!
//! A message may have two holders, if one was away while the owner replaced its copies.
//!
//! **Invariant:** a holder takes over a message only after all hosts with lower IDs that answer
//! have taken over theirs, and if no host has the message or knows of its end.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{HostId, spawn_blocking, timers};
use mxfleet_spool::{EntryId, Hold, Message, SpoolError};
use tokio::time::{sleep, timeout};

use super::{Responder, bulk, find};
use crate::copies::evidence::Activity;
use crate::copies::messages::{Call, Takeover};
use crate::copies::protocol::{Fate, fate};

/// How often this host checks whether the owners of its copies are lost.
const CHECK_EVERY: Duration = Duration::from_secs(2);
/// Pause before a failed write is repeated.
const PAUSE: Duration = Duration::from_secs(1);
/// Time for this host to apply the loss that another one has seen already.
const CATCH_UP: Duration = timers::ANSWER;

impl Responder {
    /// Deliver the messages of lost hosts.
    pub(crate) async fn watch_owners(self: &Arc<Self>) {
        let mut silent_since = HashMap::new();
        loop {
            sleep(CHECK_EVERY).await;
            self.drop_texts();
            if self.cx.spool.is_writable() {
                self.note_skipped();
            }
            let count = self.cx.spool.stats().copies;
            METRICS.message_copies.set(i64::try_from(count).unwrap_or(i64::MAX));
            if count == 0 {
                continue; // to look for them takes long in a large queue
            }
            let copies = self.cx.spool.with_hold(Hold::is_copy);
            let owners: BTreeSet<HostId> =
                copies.iter().filter_map(|(_, hold)| hold.owner()).collect();
            silent_since.retain(|owner, _| owners.contains(owner));
            for owner in owners {
                self.cx.watch_retired(owner, &mut silent_since).await;
                self.watch(owner).await;
            }
        }
    }

    /// Copies lack results if the spool has skipped changes that this host has confirmed.
    fn note_skipped(&self) {
        if self.cx.spool.take_skipped() {
            self.cx.forget_activity();
        }
    }

    async fn watch(self: &Arc<Self>, owner: HostId) {
        let state = self.cx.cluster.view();
        let successor = state.losses().successor(owner);
        if successor != owner && successor != self.cx.node {
            return self.assign(owner, successor, self.copies_of(owner));
        }
        let epoch = match fate(state.hosts().presence(owner), state.loss(owner)) {
            _ if successor != owner => 0,
            Fate::Keep => return,
            Fate::TakeOver(epoch) => epoch,
        };
        // A host whose own mail waits takes over nothing unless it is asked.
        if self.cx.loss(&state).is_none()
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
        let cluster = &self.cx.cluster;
        let is_known = || self.is_lost(host, epoch) || self.has_returned(host, epoch);
        let mut changes = cluster.watch();
        let caught_up = async { while !is_known() && changes.changed().await.is_ok() {} };
        // Only the owner asks after its return. Any other caller has an outdated state.
        if timeout(CATCH_UP, caught_up).await.is_err() || !is_owner && !self.is_lost(host, epoch) {
            return Err("the two hosts do not have the same replicated state yet".to_owned());
        }
        match is_owner || self.cx.loss(&cluster.view()).is_none() {
            true => self.take_over_from(host, epoch).await,
            false => Ok(()),
        }
    }

    fn is_lost(&self, host: HostId, epoch: u64) -> bool {
        let state = self.cx.cluster.view();
        fate(state.hosts().presence(host), state.loss(host)) == Fate::TakeOver(epoch)
    }

    /// Whether a member has returned from its loss in this epoch.
    fn has_returned(&self, host: HostId, epoch: u64) -> bool {
        let state = self.cx.cluster.view();
        let was_lost = (1..=state.applied_index()).contains(&epoch);
        was_lost && state.hosts().get(host).is_some() && state.loss(host) != Some(epoch)
    }

    /// Take over the copies of a lost host, unless another host has done so or they have ended.
    pub(crate) async fn take_over_from(
        self: &Arc<Self>,
        owner: HostId,
        epoch: u64,
    ) -> Result<(), String> {
        let (cx, _turn) = (&self.cx, self.turn.lock().await);
        let ids = self.copies_of(owner);
        if ids.is_empty() || self.has_returned(owner, epoch) {
            return Ok(());
        }
        let others = cx.others();
        let go_first = async |host| {
            cx.status_of(host).await?;
            cx.ask(host, &Call::TakeOver { host: owner, epoch, is_owner: false }).await.err()
        };
        let lower = others.iter().copied().filter(|host| *host < cx.node);
        let failures = join_all(lower.map(go_first)).await;
        let mut findings = find::ask(cx, &others, owner, &ids).await;
        findings.failures.extend(failures.into_iter().flatten());
        let presence = cx.cluster.view().hosts().presence(owner);
        let Some(plan) = cx.holder(|holder| holder.plan_takeover(&ids, &findings, presence)) else {
            return Err(format!("another host did not answer: {}", findings.failures.join("; ")));
        };
        self.release_ended(owner, plan.release);
        plan.assign.into_iter().for_each(|(to, ids)| self.assign(owner, to, ids));
        self.deliver(owner, plan.deliver, plan.mark).await;
        Ok(())
    }

    /// Make copies of `owner` messages of this host, on stable storage. Returns those for which
    /// that was done. The caller must have the `turn`.
    pub(crate) async fn acquire(&self, owner: HostId, mut ids: Vec<EntryId>) -> Vec<EntryId> {
        ids.retain(|id| {
            let hold = self.cx.spool.hold_of(*id).filter(|hold| hold.owner() == Some(owner));
            let own = hold.map(Hold::after_transfer);
            own.inspect(|own| self.cx.spool.update_copy(*id, Some(owner), &[], *own)).is_some()
        });
        // Otherwise a restart would deliver them again.
        while let Err(error) = self.cx.spool.flush().await {
            if matches!(error, SpoolError::Closed) {
                return Vec::new();
            }
            tracing::warn!(%error, "cannot record the messages of another host yet");
            sleep(PAUSE).await;
        }
        ids.retain(|id| self.cx.spool.owns(*id));
        if !ids.is_empty() {
            self.cx.wake.anti_entropy.notify_one(); // they need a copy
        }
        ids
    }

    /// Deliver copies. Those that are `doubtful` are marked even if they are at rest. The caller
    /// must have the `turn`.
    pub(crate) async fn deliver(
        self: &Arc<Self>,
        owner: HostId,
        mut ids: Vec<EntryId>,
        doubtful: Vec<EntryId>,
    ) {
        let (cx, from) = (&self.cx, self.cx.name_of(owner));
        self.note_skipped();
        ids.extend(&doubtful);
        let mut active = HashSet::from_iter(doubtful);
        cx.holder(|holder| {
            active.extend(ids.iter().filter(|id| holder.activity(**id) != Activity::AtRest))
        });
        // Marks come first: after a crash, these would look like any other queued message.
        let (queue, host) = (self.queue.clone(), from.clone());
        let mark = move |message: Message| {
            let is_copy = message.hold.owner() == Some(owner);
            (is_copy && queue.log_takeover(&message, &host, true)).then_some(message.id)
        };
        let (marked, _) = bulk::read(cx, &Vec::from_iter(active.clone()), mark).await;
        bulk::write_marks(cx, &marked).await;
        let ids = self.acquire(owner, ids).await;
        cx.holder(|holder| active.extend(ids.iter().filter(|id| holder.settle(**id))));
        if !ids.is_empty() {
            let (this, marked) = (Arc::clone(self), HashSet::from_iter(marked));
            self.queue.spawn(async move { this.schedule(from, ids, active, marked).await });
        }
    }

    /// Schedule messages that were taken over, and log those that are not `marked` yet. Possible
    /// duplicates come last: most of them have arrived already.
    async fn schedule(
        &self,
        from: String,
        ids: Vec<EntryId>,
        active: HashSet<EntryId>,
        marked: HashSet<EntryId>,
    ) {
        let (cx, queue, host) = (&self.cx, self.queue.clone(), from.clone());
        let messages = ids.len() as u64;
        tracing::warn!("taking over {messages} messages of {from}");
        let take_over = move |message: Message| {
            let is_possible = marked.contains(&message.id)
                || queue.log_takeover(&message, &host, active.contains(&message.id));
            if !is_possible {
                queue.adopt(&message);
            }
            is_possible.then_some(message.id)
        };
        let (possible, unread) = bulk::read(cx, &ids, take_over).await;
        cx.owner(|owner| owner.suspended.extend(unread));
        bulk::schedule(cx, &self.queue, &possible).await;
        let (by, possible_duplicates) = (cx.name_of(cx.node), possible.len() as u64);
        tracing::warn!(
            "{from} may have delivered {possible_duplicates} of these {messages} messages already"
        );
        let takeover = Takeover { from, by, at: wall_time(), messages, possible_duplicates };
        cx.holder(|holder| holder.taken_over(takeover));
        let events = &METRICS.message_copies_total;
        events.with_label_values(&["possible_duplicate"]).inc_by(possible_duplicates);
        events.with_label_values(&["taken_over"]).inc_by(messages);
        let records = cx.records.lock().await;
        let (dir, takeovers) = (records.clone(), cx.holder(|holder| holder.takeovers()));
        let _ = spawn_blocking(move || dir.save(&takeovers)).await; // or the node stops
    }
}
