//! The owner reports to the holders what happens to its messages.
//!
//! The holders delete the copies of delivered messages. Of the others they learn the results so
//! far, and which of them are being delivered at the moment: if this host is lost now, their
//! recipients may receive them twice.
//!
//! **Invariant:** each holder receives one report at a time, so that it learns the changes of a
//! message in their order. No holder waits for another one.

use std::collections::HashSet;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{HostId, spawn_blocking};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Spool};
use tokio::time::{sleep, sleep_until, timeout};

use super::intent::PATIENCE;
use crate::copies::Inner;
use crate::copies::messages::{Call, CallAnswer, IDS_MAX, Waiting};
use crate::copies::owner::{Release, SETTLED_AFTER};

/// How often the ledger is compared with the deliveries.
const EVERY: Duration = Duration::from_millis(50);
/// The same while there are no copies.
const IDLE: Duration = Duration::from_secs(1);
/// How long delivered messages wait for others, to be released in one call. They are delivered
/// again if this host is lost meanwhile.
const GATHER: Duration = Duration::from_millis(10);
/// The pause before a host that did not answer is called again.
const PAUSE: Duration = Duration::from_secs(3);
/// How long the last report may delay the end of the process.
const LAST_MAX: Duration = Duration::from_secs(2);
/// Waiting messages in one report. Each must be read.
const STATES_MAX: usize = 200;
/// Recipients in one call, whose states must fit into its body.
const RECIPIENTS_MAX: usize = 4000;

/// Sends the reports of a host.
#[derive(Clone, Copy)]
pub(crate) struct Reporter<'a> {
    pub(crate) inner: &'a Inner,
    pub(crate) queue: &'a QueueManager,
}

impl Reporter<'_> {
    pub(crate) async fn run(self) {
        let inner = self.inner;
        let (mut reports, mut busy) = (FuturesUnordered::new(), HashSet::new());
        let (mut compared, mut with_states) = (Instant::now(), false);
        let mut gathered = pin!(self.gather());
        loop {
            let is_idle = inner.ledger.lock().is_empty();
            tokio::select! {
                () = sleep_until((compared + if is_idle { IDLE } else { EVERY }).into()) => {
                    compared = Instant::now();
                    self.compare(compared);
                    with_states = self.has_valid_states();
                }
                () = inner.copied.notified(), if is_idle => {}
                () = &mut gathered => gathered.set(self.gather()),
                () = inner.started.notified() => {}
                Some(holder) = reports.next() => {
                    busy.remove(&holder);
                }
            }
            let uninformed = inner.ledger.lock().uninformed(with_states);
            for holder in uninformed.into_iter().filter(|holder| busy.insert(*holder)) {
                reports.push(async move {
                    if let Err(why) = self.report(holder, with_states).await {
                        tracing::debug!(holder, "cannot report to the holder of copies: {why}");
                        self.note_failure(holder).await;
                        self.pause(holder).await;
                    }
                    holder
                });
            }
        }
    }

    /// Report the last results before this host stops, unless the holders are slow. Without them,
    /// others would deliver these messages again if this host did not return.
    pub(crate) async fn finish(self) {
        let report = async {
            // The spool contains the last results only after it has written them.
            self.inner.spool.flush().await.map_err(|error| error.to_string())?;
            self.inner.collect_ends();
            self.compare(Instant::now());
            // Nothing is running any more, so there is no reason to wait until messages settle.
            self.compare(Instant::now() + SETTLED_AFTER);
            let with_states = self.has_valid_states();
            let uninformed = || self.inner.ledger.lock().uninformed(with_states);
            let inform = |holder| async move {
                while uninformed().contains(&holder) {
                    self.report(holder, with_states).await?;
                }
                Ok::<(), String>(())
            };
            let results = join_all(uninformed().into_iter().map(inform)).await;
            results.into_iter().collect::<Result<(), String>>()
        };
        if let Err(why) = timeout(LAST_MAX, report).await.unwrap_or(Err("timeout".to_owned())) {
            tracing::warn!("the holders of copies did not receive the last results: {why}");
        }
    }

    /// Wait for the end of some messages, and release their copies.
    async fn gather(self) {
        self.inner.spool.ended().await;
        let is_awaited = !self.inner.ledger.lock().hosts().is_empty();
        sleep(if is_awaited { GATHER } else { EVERY }).await;
        self.inner.collect_ends();
    }

    /// Note in the ledger what has happened to messages since the last call.
    fn compare(self, now: Instant) {
        let sending = self.inner.sending.lock();
        let active = self.queue.take_active(|to| sending.works(to));
        drop(sending);
        let mut ledger = self.inner.ledger.lock();
        active.into_iter().for_each(|id| ledger.activate(id, now));
        ledger.settle(now);
        let uncopied = ledger.uncopied().len();
        METRICS.messages_without_copy.set(i64::try_from(uncopied).unwrap_or(i64::MAX));
    }

    /// Whether holders may rely on the states of messages. Others may be taking them over already,
    /// and while the disk fails, the spool lacks results. Until the messages of the last process
    /// are marked, the holders must remember which of them were active.
    fn has_valid_states(self) -> bool {
        let is_checked = self.inner.ledger.lock().is_checked;
        is_checked && self.inner.is_sole_owner() && self.inner.spool.is_writable()
    }

    /// Send a host the next part of what it has yet to learn.
    async fn report(self, holder: HostId, with_states: bool) -> Result<(), String> {
        // A host that refuses announcements, because this one is lost, still deletes copies.
        let announced = self.announce(holder).await;
        self.release(holder).await?;
        announced?;
        let most = if with_states { STATES_MAX } else { 0 };
        let ids = self.inner.ledger.lock().take_outdated(holder, most);
        self.update(holder, ids.clone()).await.inspect_err(|_| {
            let mut ledger = self.inner.ledger.lock();
            ids.into_iter().for_each(|id| ledger.outdate(id));
        })
    }

    /// Report which messages are being delivered.
    async fn announce(self, holder: HostId) -> Result<(), String> {
        let Some(ids) = self.inner.ledger.lock().unannounced(holder, IDS_MAX) else {
            return Ok(());
        };
        let start = Instant::now();
        let reply = self.inner.ask(holder, &Call::Active { ids: ids.clone() }).await?;
        let CallAnswer::Missing { missing, .. } = reply else { return Err(reply.unexpected()) };
        let is_ours = |id: &EntryId| self.inner.spool.owns(*id);
        let missing: Vec<EntryId> = missing.into_iter().filter(is_ours).collect();
        let mut ledger = self.inner.ledger.lock();
        ledger.note_answer(holder, start.elapsed() < PATIENCE, None);
        ledger.announced(holder, &ids);
        ledger.miss(holder, &missing);
        drop(ledger);
        // One of the two has gone back in time, like a virtual machine with its memory.
        if !missing.is_empty() {
            self.inner.list_again(holder);
            self.inner.review.notify_one();
        }
        self.inner.announced.notify_waiters();
        Ok(())
    }

    /// Let deliveries go on without a holder.
    async fn note_failure(self, holder: HostId) {
        let inner = self.inner;
        let mut silent = inner.ledger.lock().silent();
        if !silent.contains(&holder) {
            // A host that was frozen may take its state for current, although it is lost.
            inner.cluster.catch_up(PATIENCE).await;
            silent.push(holder);
            let witness = inner.choose_holder(&silent, CopyRule::Prefer);
            inner.ledger.lock().note_answer(holder, false, witness);
            inner.announced.notify_waiters();
        }
    }

    /// Wait after a failed report, unless deliveries wait for the next one.
    async fn pause(self, holder: HostId) {
        let start = Instant::now();
        sleep(EVERY).await;
        while start.elapsed() < PAUSE && !self.inner.ledger.lock().is_awaited(holder) {
            sleep(EVERY).await;
        }
    }

    /// Let a host delete copies that are no longer needed.
    async fn release(self, holder: HostId) -> Result<(), String> {
        let (surplus, ended) = self.inner.ledger.lock().released(holder, IDS_MAX);
        let (ids, departed): (Vec<_>, Vec<_>) =
            surplus.into_iter().partition(|id| self.inner.spool.owns(*id));
        if !departed.is_empty() {
            self.inner.ledger.lock().confirm(holder, &departed, Release::Surplus);
            self.inner.list_again(holder); // their copies may be the only ones now
        }
        if !ids.is_empty() || !ended.is_empty() {
            let results = self.inner.trace.as_ref().and_then(|to| to.final_results(&ended));
            let call = Call::Release { ids: ids.clone(), ended: ended.clone(), results };
            self.inner.ask(holder, &call).await?;
            let mut ledger = self.inner.ledger.lock();
            ledger.confirm(holder, &ids, Release::Surplus);
            ledger.confirm(holder, &ended, Release::Ended);
        }
        Ok(())
    }

    /// Report the state of messages that wait for another attempt.
    async fn update(self, holder: HostId, mut ids: Vec<EntryId>) -> Result<(), String> {
        ids.retain(|id| self.inner.spool.owns(*id));
        let mut messages = read_states(&self.inner.spool, ids).await;
        while !messages.is_empty() {
            let call = Call::Update { messages: first_part(&mut messages) };
            self.inner.ask(holder, &call).await?;
        }
        Ok(())
    }
}

/// The states of those messages that can be read now.
pub(crate) async fn read_states(spool: &Spool, ids: Vec<EntryId>) -> Vec<Waiting> {
    if ids.is_empty() {
        return Vec::new();
    }
    let spool = spool.clone();
    let read = spawn_blocking(move || {
        let load = |id| spool.load(id).ok().flatten(); // the next delivery reports an error
        let waiting = ids.into_iter().filter_map(load).map(|message| Waiting {
            id: message.id,
            held: message.hold.is_held(),
            states: message.states,
        });
        waiting.collect()
    });
    read.await.unwrap_or_default() // it fails only when the node stops
}

/// The first messages whose states fit into one call.
pub(crate) fn first_part(messages: &mut Vec<Waiting>) -> Vec<Waiting> {
    let mut recipients = 0;
    let fitting = messages.iter().take_while(|message| {
        let is_first = recipients == 0;
        recipients += message.states.len();
        is_first || recipients <= RECIPIENTS_MAX
    });
    let count = fitting.count();
    messages.drain(..count).collect()
}
