//! The owner compares its queue with the copies every few seconds, and replaces missing ones. So no
//! failure of either side needs a procedure of its own.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use mxfleet_cluster::settings::{self, CopyRule};
use mxfleet_cluster::{Host, Presence, State};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::ledger::Ledger;
use super::messages::{Call, Reply};
use super::record::Records;
use super::{Inner, lock};
use crate::spool::{EntryId, Hold};
use crate::telemetry::metrics::METRICS;

const EVERY: Duration = Duration::from_secs(10);
/// The pause if many copies are missing, for example after a drain.
const SOON: Duration = Duration::from_secs(1);
/// How often the holders are asked which copies they have.
const LIST_EVERY: Duration = Duration::from_secs(600);
/// Missing copies that are stored in one review, and at the same time: new mail comes first.
const REPLACED_MAX: usize = 2000;
const REPLACED_AT_ONCE: usize = 8;
/// Messages that are looked up under one lock.
const AT_ONCE: usize = 1000;
/// A message that is younger is probably being copied.
const YOUNG_US: u64 = 10_000_000;

/// The hosts whose copies are in the ledger, with the number of the process that has listed them.
type Listed = HashMap<u64, u64>;

/// Which mail is copied.
#[derive(PartialEq, Eq)]
struct Rules {
    default: CopyRule,
    /// Domains with their own rule.
    domains: Vec<(String, CopyRule)>,
}

impl Rules {
    fn of(state: &State) -> Self {
        let own = state.domains().iter().filter_map(|row| Some((row.name.clone(), row.copies?)));
        Self { default: state.settings().get(settings::spool::COPIES), domains: own.collect() }
    }

    fn want_copies(&self) -> bool {
        let own = self.domains.iter().map(|(_, rule)| *rule);
        own.chain([self.default]).any(|rule| rule != CopyRule::Off)
    }
}

impl Inner {
    pub(super) async fn review(self: &Arc<Self>, records: &Records) {
        let mut rounds = interval(EVERY);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut listed, start) = (Listed::new(), Instant::now());
        let (mut rules, mut listed_at) = (Rules::of(&self.cluster.view()), Instant::now());
        loop {
            rounds.tick().await;
            let former = std::mem::replace(&mut rules, Rules::of(&self.cluster.view()));
            if former != rules {
                lock(&self.ledger).keep_exempt(|_| false);
            }
            if listed_at.elapsed() >= LIST_EVERY {
                listed_at = Instant::now();
                listed.clear();
                lock(&self.ledger).keep_exempt(|id| self.spool.has(id));
            }
            let hosts = self.holders_that_answer(&mut listed).await;
            lock(&self.ledger).unlisted_until_us = None;
            self.announced.notify_waiters();
            forget_losses(self, records, &listed).await;
            // Hosts that start together do not answer at first.
            let is_early = start.elapsed() < EVERY && listed.len() < self.others().len();
            if self.compare(&hosts, rules.want_copies()).await > REPLACED_MAX || is_early {
                rounds.reset_after(SOON);
            }
        }
    }

    /// The hosts that can store copies now.
    async fn holders_that_answer(&self, listed: &mut Listed) -> HashSet<u64> {
        let state = self.cluster.view();
        let mut hosts = HashSet::new();
        for host in state.hosts().iter().filter(|host| host.id != self.node) {
            let (before, now) = (listed.remove(&host.id), self.process_of(host.id).await);
            if before.is_some() && before != now {
                // After a restart it considers all its copies active.
                lock(&self.ledger).outdate_all(host.id);
            }
            let Some(process) = now else { continue };
            if before != now && !self.list(host.id).await {
                continue;
            }
            listed.insert(host.id, process);
            if host.is_in_service() {
                hosts.insert(host.id);
            }
        }
        hosts
    }

    /// Compare all messages with their copies, and store those that are missing. Returns their
    /// number.
    pub(super) async fn compare(
        self: &Arc<Self>,
        hosts: &HashSet<u64>,
        want_copies: bool,
    ) -> usize {
        let state = self.cluster.view();
        let is_gone = |id| {
            matches!(state.hosts().presence(id), Presence::RemovedEmpty | Presence::RemovedLost)
        };
        let own = self.own_messages();
        let on_hold = own.iter().filter(|(_, hold)| *hold == Hold::Operator).map(|(id, _)| *id);
        lock(&self.ledger).forget(is_gone);
        let on_hold = on_hold.collect();
        lock(&self.ledger).note_holds(on_hold);
        let mut copied = lock(&self.ledger).copied();
        copied.sort_unstable();
        let has_left = copied.iter().filter(|id| !self.spool.has(**id));
        has_left.for_each(|id| lock(&self.ledger).finish(*id));
        // IDs stay ahead of the wall clock if that was ahead once.
        let last_us = self.spool.newest_id_us().saturating_sub(YOUNG_US);
        // Whether a domain wants no copies is found out when its message is read.
        let is_wanted = |id: &EntryId| match want_copies {
            true => id.micros() < last_us && !lock(&self.waiting).contains(id),
            false => copied.binary_search(id).is_ok(),
        };
        let wanted: Vec<EntryId> = own.into_iter().map(|(id, _)| id).filter(is_wanted).collect();
        let missing = without_copy(&self.ledger, &wanted, hosts);
        if !hosts.is_empty() {
            self.replace(&missing).await;
        }
        // A fleet of one host has nowhere to copy them.
        let alarming = match self.has_others() {
            true => without_copy(&self.ledger, &missing, hosts).len(),
            false => 0,
        };
        METRICS.messages_without_copy.set(i64::try_from(alarming).unwrap_or(i64::MAX));
        let leaves = |id| !state.hosts().get(id).is_some_and(Host::is_in_service);
        lock(&self.ledger).release_others(hosts, leaves);
        if hosts.is_empty() { 0 } else { missing.len() }
    }

    async fn replace(self: &Arc<Self>, missing: &[EntryId]) {
        let mut copying = JoinSet::new();
        for id in missing.iter().copied().take(REPLACED_MAX) {
            if copying.len() >= REPLACED_AT_ONCE
                && matches!(copying.join_next().await, Some(Ok(false)))
            {
                break; // no host can store copies at the moment
            }
            let inner = Arc::clone(self);
            copying.spawn(async move {
                let is_copied = inner.copy_stored(id).await;
                // It may have been delivered in the meantime.
                is_copied || inner.spool.hold_of(id).is_none()
            });
        }
        while copying.join_next().await.is_some() {}
    }

    /// Compare the ledger with the copies that a host has. Returns whether it has answered.
    async fn list(&self, holder: u64) -> bool {
        let (mut after, mut known) = (None, lock(&self.ledger).held_at(holder));
        loop {
            let found = self.ask(holder, Call::List { after }.encode()).await;
            let Ok(Reply::Copies { ids }) = found else { return false };
            let Some(last) = ids.last() else { break };
            after = Some(*last);
            for id in &ids {
                known.remove(id);
            }
            let (here, gone): (Vec<EntryId>, Vec<EntryId>) =
                ids.into_iter().partition(|id| self.spool.has(*id));
            let (lost, done): (Vec<EntryId>, Vec<EntryId>) =
                gone.into_iter().partition(|id| self.was_lost(*id) || self.spool.is_damaged(*id));
            done.into_iter().for_each(|id| lock(&self.ledger).release(holder, id));
            if !lost.is_empty() {
                // They may have been delivered, but a duplicate is better than a loss.
                tracing::warn!("another host delivers {} messages that this one lost", lost.len());
                if self.ask(holder, Call::Deliver { ids: lost }.encode()).await.is_err() {
                    return false;
                }
            }
            let mut ledger = lock(&self.ledger);
            here.into_iter().for_each(|id| ledger.add_listed(holder, id));
        }
        // What is left was there before, and is not there any more.
        lock(&self.ledger).remove(holder, known.into_iter());
        true
    }

    /// Whether the disk of this host has lost a message that it had before the start.
    fn was_lost(&self, id: EntryId) -> bool {
        lock(&self.losses).as_ref().is_some_and(|losses| {
            let is_own =
                u64::from(id.node()) == self.node || self.former().any(|host| host == id.node());
            is_own && id.micros() <= losses.until_us && !losses.found.contains(&id)
        })
    }
}

/// Those of `ids` that need a copy on these hosts. Deliveries need the ledger meanwhile.
fn without_copy(ledger: &Mutex<Ledger>, ids: &[EntryId], hosts: &HashSet<u64>) -> Vec<EntryId> {
    ids.chunks(AT_ONCE).flat_map(|ids| lock(ledger).missing(ids, hosts)).collect()
}

/// After all hosts have delivered what this one lost, a restart need not ask them again.
async fn forget_losses(inner: &Inner, records: &Records, listed: &Listed) {
    let is_current = inner.cluster.is_current();
    let state = inner.cluster.view();
    let mut others = state.hosts().iter().filter(|host| host.id != inner.node);
    if is_current && lock(&inner.losses).is_some() && others.all(|h| listed.contains_key(&h.id)) {
        let records = records.clone();
        let forgotten = tokio::task::spawn_blocking(move || records.forget_losses()).await;
        if let Ok(Err(error)) = forgotten {
            tracing::warn!(%error, "cannot delete the record of lost messages");
        }
    }
}
