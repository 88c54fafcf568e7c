//! The owner compares its queue with the copies every few seconds, and replaces missing ones. So no
//! failure of either side needs a procedure of its own.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::queue_clock::QueueTime;
use mxfleet_cluster::settings::{self, CopyRule};
use mxfleet_cluster::{Host, HostId, Presence, State};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::EntryId;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::find;
use super::listing::{Listing, list};
use super::orphans;
use super::verify::{self, Reports};
use crate::copies::Inner;
use crate::copies::owner::Ledger;

/// How often the other hosts are asked whether they have restarted.
const SURVEY_EVERY: Duration = Duration::from_secs(2);
/// The shortest pause between two reviews, since each one reads the whole index.
const PAUSE: Duration = Duration::from_millis(250);
/// How often the queue is compared with the copies if nothing has happened.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// How often the holders are asked which copies they have.
const LIST_EVERY: Duration = Duration::from_secs(600);
/// Missing copies that are stored in one review, and at the same time: new mail comes first.
const REPLACED_MAX: usize = 2000;
const REPLACED_AT_ONCE: usize = 8;
/// Messages that are looked up under one lock.
const AT_ONCE: usize = 1000;

/// Which mail is copied.
#[derive(PartialEq, Eq)]
struct Rules {
    default: CopyRule,
    /// Domains with their own rule.
    domains: Vec<(String, CopyRule)>,
}

impl Rules {
    fn of(state: &State) -> Self {
        let own =
            state.domains().iter().filter_map(|row| Some((row.name.clone(), row.options.copies?)));
        Self { default: state.settings().get(settings::spool::COPIES), domains: own.collect() }
    }

    fn want_copies(&self) -> bool {
        let own = self.domains.iter().map(|(_, rule)| *rule);
        own.chain([self.default]).any(|rule| rule != CopyRule::Off)
    }
}

/// The reviews of a host.
pub(crate) struct Review<'a> {
    inner: &'a Arc<Inner>,
    queue: &'a QueueManager,
    rules: Rules,
    /// The hosts that were listed since the start.
    met: HashSet<HostId>,
    /// The hosts that could store copies in the last review.
    hosts: HashSet<HostId>,
    /// What holders know about the messages of the last process.
    reports: Reports,
    /// Those of these messages that were marked.
    marked: HashSet<EntryId>,
}

impl<'a> Review<'a> {
    pub(crate) fn new(inner: &'a Arc<Inner>, queue: &'a QueueManager) -> Self {
        let rules = Rules::of(&inner.cluster.view());
        let (met, hosts, reports, marked) = Default::default();
        Self { inner, queue, rules, met, hosts, reports, marked }
    }

    pub(crate) async fn run(mut self) {
        let inner = self.inner;
        let (mut compared, mut listed, mut is_due) = (Instant::now(), Instant::now(), true);
        loop {
            if listed.elapsed() >= LIST_EVERY {
                listed = Instant::now();
                inner.listed.lock().values_mut().for_each(|listing| listing.version = None);
                inner.ledger.lock().keep_exempt(|id| inner.spool.owns(id));
            }
            is_due |= self.survey().await;
            let unverified = Vec::from_iter(inner.ledger.lock().unverified.iter().copied());
            verify::check(inner, self.queue, &unverified).await;
            if is_due || compared.elapsed() >= COMPARE_EVERY {
                compared = Instant::now();
                is_due = self.compare().await;
            }
            sleep(PAUSE).await;
            is_due = is_due || timeout(SURVEY_EVERY, inner.review.notified()).await.is_ok();
        }
    }

    /// Find the hosts that answer, and list their copies if these may have changed. Returns whether
    /// anything is new.
    async fn survey(&mut self) -> bool {
        let (inner, state) = (self.inner, self.inner.cluster.view());
        let others: Vec<&Host> = state.hosts().iter().filter(|h| h.id != inner.node).collect();
        let answers = join_all(others.iter().map(|host| inner.status_of(host.id))).await;
        let is_cut_off = answers.iter().all(Option::is_none) && !inner.cluster.is_current();
        if is_cut_off && !inner.is_cut_off.swap(true, Ordering::Relaxed) {
            inner.forget_activity();
        }
        let (mut hosts, mut is_new) = (HashSet::new(), false);
        let (mut is_complete, mut new_hosts) = (true, Vec::new());
        for (host, status) in others.into_iter().zip(answers) {
            let Some(status) = status else { continue };
            self.queue.clock().follow(QueueTime { us: status.queue_time_us });
            let now = Listing { process: status.process, version: Some(status.version) };
            let before = inner.listed.lock().get(&host.id).copied();
            if before != Some(now) {
                is_new = true;
                if before.is_some_and(|before| before.process != now.process) {
                    inner.ledger.lock().outdate_all(host.id); // it has forgotten their activity
                }
                let is_first = !self.met.contains(&host.id);
                if let Err(why) = list(inner, host.id, is_first.then_some(&mut self.reports)).await
                {
                    tracing::debug!(host = host.name, "cannot compare its copies yet: {why}");
                    is_complete = false;
                    continue;
                }
                inner.listed.lock().insert(host.id, now);
                new_hosts.extend(self.met.insert(host.id).then_some(host.id));
            }
            hosts.extend(host.is_in_service().then_some(host.id));
        }
        self.check_start(&new_hosts).await;
        inner.is_cut_off.store(is_cut_off, Ordering::Relaxed);
        inner.is_reviewed.store(is_complete, Ordering::Relaxed);
        is_new | (std::mem::replace(&mut self.hosts, hosts) != self.hosts)
    }

    /// Check the messages of the last process against hosts that have answered for the first time.
    /// They are not delivered before the first check.
    async fn check_start(&mut self, new_hosts: &[HostId]) {
        let inner = self.inner;
        if new_hosts.is_empty() && inner.ledger.lock().is_checked {
            return;
        }
        join_all(new_hosts.iter().map(|host| verify::check_gap(inner, *host))).await;
        verify::check_results(inner, self.queue, &self.reports).await;
        let mut ids = inner.own_messages();
        ids.retain(|id| inner.restart.is_older(*id));
        // An earlier process may have learned of an end, and stopped before it deleted the message.
        let ended = find::ended(inner, ids.clone()).await;
        let can_ask = !new_hosts.is_empty();
        ids.retain(|id| ended.contains(id) || can_ask && !self.reports.contains_key(id));
        verify::check(inner, self.queue, &ids).await;
        verify::mark_survivors(inner, self.queue, &self.reports, &mut self.marked).await;
        inner.ledger.lock().is_checked = true;
        inner.announced.notify_waiters();
    }

    /// Compare all messages with their copies, and store those that are missing. Returns whether
    /// there is more to store.
    async fn compare(&mut self) -> bool {
        let (inner, state) = (self.inner, self.inner.cluster.view());
        self.reports.retain(|id, _| inner.spool.owns(*id));
        self.reports.shrink_to_fit();
        if std::mem::replace(&mut self.rules, Rules::of(&state)) != self.rules {
            inner.ledger.lock().keep_exempt(|_| false);
        }
        inner.ledger.lock().forget(|id| {
            matches!(state.hosts().presence(id), Presence::RemovedEmpty | Presence::RemovedLost)
        });
        let copied = resolve_departed(inner).await;
        // Whether a domain wants no copies is found out when its message is read.
        let mut wanted = if self.rules.want_copies() { inner.own_messages() } else { copied };
        wanted.retain(|id| !inner.spool.is_storing(*id));
        let mut missing = without_copy(&inner.ledger, &wanted, &self.hosts);
        // A fleet of one host has nowhere to copy them.
        let is_alarming = self.rules.want_copies() && inner.has_others();
        let alarming = if is_alarming { missing.clone() } else { Vec::new() };
        inner.ledger.lock().recount(alarming, |id| is_alarming && inner.spool.owns(id));
        // A new copy would show the next process a message that certainly waits for its delivery.
        missing.retain(|id| !inner.waiting.lock().contains(id));
        missing.retain(|id| !inner.ledger.lock().unverified.contains(id));
        let has_more = !self.hosts.is_empty() && replace(inner, &missing).await;
        let can_hold = |id| state.hosts().get(id).is_some_and(Host::is_in_service);
        let is_alone = !inner.others().into_iter().any(can_hold);
        inner.ledger.lock().release_others(&self.hosts, |id| is_alone && !can_hold(id));
        has_more
    }
}

/// Decide about the copies of messages that have left this host without an end. Returns the other
/// messages with copies.
async fn resolve_departed(inner: &Arc<Inner>) -> Vec<EntryId> {
    let copied = inner.ledger.lock().copied();
    let (copied, departed): (Vec<_>, Vec<_>) =
        copied.into_iter().partition(|id| inner.spool.owns(*id));
    inner.collect_ends();
    let mut by_holder: HashMap<HostId, Vec<EntryId>> = HashMap::new();
    for id in departed {
        let holders = inner.ledger.lock().depart(id);
        holders.into_iter().for_each(|holder| by_holder.entry(holder).or_default().push(id));
    }
    for (holder, ids) in by_holder {
        let is_lost = inner.loss(&inner.cluster.view()).is_some();
        if is_lost || orphans::resolve(inner, holder, &ids).await.is_err() {
            inner.list_again(holder);
        }
    }
    copied
}

/// Store missing copies. Returns whether more are missing, and hosts can store them.
async fn replace(inner: &Arc<Inner>, missing: &[EntryId]) -> bool {
    let (mut copying, mut works) = (JoinSet::new(), true);
    for id in missing.iter().copied().take(REPLACED_MAX) {
        if copying.len() >= REPLACED_AT_ONCE && matches!(copying.join_next().await, Some(Ok(false)))
        {
            works = false;
            break;
        }
        let inner = Arc::clone(inner);
        // It may be delivered in the meantime.
        copying.spawn(async move { inner.copy_stored(id).await || !inner.spool.owns(id) });
    }
    while copying.join_next().await.is_some() {}
    works && missing.len() > REPLACED_MAX
}

/// Those of `ids` that need a copy on these hosts. Deliveries need the ledger meanwhile.
fn without_copy(ledger: &Mutex<Ledger>, ids: &[EntryId], hosts: &HashSet<HostId>) -> Vec<EntryId> {
    ids.chunks(AT_ONCE).flat_map(|ids| ledger.lock().missing(ids, hosts)).collect()
}
