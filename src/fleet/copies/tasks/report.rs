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
use mxfleet_base::smtp::Destination;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{HostId, timers};
use mxfleet_delivery::worker::QueueManager;
use tokio::time::{sleep, sleep_until, timeout};

use super::bulk;
use crate::copies::context::Context;
use crate::copies::messages::{Call, CallAnswer, IDS_MAX, Waiting, first_part};
use crate::copies::owner::intents::patience;
use crate::copies::owner::reports::{Releases, SETTLED_AFTER};

/// How often the owner learns which messages are being delivered.
const EVERY: Duration = Duration::from_millis(50);
/// The same while there are no copies.
const IDLE: Duration = Duration::from_secs(1);
/// How long delivered messages wait for others, to be released in one call. They are delivered
/// again if this host is lost meanwhile.
const GATHER: Duration = Duration::from_millis(10);
/// The pause before a host that did not answer is called again.
const PAUSE: Duration = Duration::from_secs(3);
/// How long the last report may delay the end of the process.
const LAST_MAX: Duration = timers::round_trips(8);

/// Sends the reports of a host.
#[derive(Clone, Copy)]
pub(crate) struct Reporter<'a> {
    pub(crate) cx: &'a Context,
    pub(crate) queue: &'a QueueManager,
}

impl Reporter<'_> {
    pub(crate) async fn run(self) {
        let cx = self.cx;
        let (mut reports, mut busy) = (FuturesUnordered::new(), HashSet::new());
        let (mut compared, mut with_states) = (Instant::now(), false);
        let mut gathered = pin!(self.gather());
        loop {
            let is_idle = cx.owner(|owner| owner.holders().is_empty());
            tokio::select! {
                () = sleep_until((compared + if is_idle { IDLE } else { EVERY }).into()) => {
                    compared = Instant::now();
                    self.compare(compared);
                    with_states = self.has_valid_states();
                }
                () = &mut gathered => gathered.set(self.gather()),
                () = cx.wake.reporter.notified() => {}
                Some(holder) = reports.next() => {
                    busy.remove(&holder);
                }
            }
            let uninformed = cx.owner(|owner| owner.uninformed(with_states));
            for holder in uninformed.into_iter().filter(|holder| busy.insert(*holder)) {
                reports.push(async move {
                    if let Err(why) = self.report(holder, with_states).await {
                        tracing::debug!(holder, "cannot report to the holder of copies: {why}");
                        self.note_failure(holder).await;
                        sleep(PAUSE).await;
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
            self.cx.flush().await?;
            self.cx.collect_ends();
            self.compare(Instant::now());
            // Nothing is running any more, so there is no reason to wait until messages settle.
            self.compare(Instant::now() + SETTLED_AFTER);
            let with_states = self.has_valid_states();
            let uninformed = || self.cx.owner(|owner| owner.uninformed(with_states));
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
        self.cx.spool.ended().await;
        let is_awaited = !self.cx.owner(|owner| owner.holders()).is_empty();
        sleep(if is_awaited { GATHER } else { EVERY }).await;
        self.cx.collect_ends();
    }

    /// Let the owner know what has happened to messages since the last call.
    fn compare(self, now: Instant) {
        let works = |to: &Destination| self.cx.owner(|owner| owner.destinations.works(to));
        let active = self.queue.take_active(works);
        self.cx.owner(|owner| owner.delivering(active, now));
        let uncopied = self.cx.owner(|owner| owner.without_copy());
        METRICS.messages_without_copy.set(i64::try_from(uncopied).unwrap_or(i64::MAX));
    }

    /// Whether holders may rely on the states of messages. Others may be taking them over already,
    /// and while the disk fails, the spool lacks results.
    fn has_valid_states(self) -> bool {
        self.cx.is_sole_owner() && self.cx.spool.is_writable()
    }

    /// Send a host the next part of what it has yet to learn.
    async fn report(self, holder: HostId, with_states: bool) -> Result<(), String> {
        // A host that refuses intents, because this one is lost, still deletes copies.
        let sent = self.send_intents(holder).await;
        self.release(holder).await?;
        sent?;
        if with_states { self.update(holder).await } else { Ok(()) }
    }

    /// Report which messages are being delivered.
    async fn send_intents(self, holder: HostId) -> Result<(), String> {
        let (cx, start) = (self.cx, Instant::now());
        let Some(ids) = cx.owner(|owner| owner.intents_for(holder)) else { return Ok(()) };
        let reply = cx.ask(holder, &Call::Active { ids: ids.clone() }).await?;
        let CallAnswer::Missing { mut missing, .. } = reply else { return Err(reply.unexpected()) };
        missing.retain(|id| cx.spool.owns(*id));
        cx.owner(|owner| owner.intents_received(holder, &ids, &missing, start.elapsed()));
        Ok(())
    }

    /// Let deliveries go on without a holder.
    async fn note_failure(self, holder: HostId) {
        if !self.cx.owner(|owner| owner.is_silent(holder)) {
            // A host that was frozen may take its state for current, although it is lost.
            self.cx.cluster.confirm_quorum(patience()).await;
            self.cx.owner(|owner| owner.report_failed(holder, &self.cx.candidates()));
        }
    }

    /// Let a host delete copies that are no longer needed.
    async fn release(self, holder: HostId) -> Result<(), String> {
        let cx = self.cx;
        let releases = cx.owner(|owner| owner.releases_for(holder, |id| cx.spool.owns(id)));
        if releases != Releases::default() {
            let Releases { surplus: ids, ended } = releases.clone();
            let results = cx.trace.final_results(&ended);
            cx.ask(holder, &Call::Release { ids, ended, results }).await?;
            cx.owner(|owner| owner.released(holder, &releases));
        }
        Ok(())
    }

    /// Report the state of messages that wait for another attempt.
    async fn update(self, holder: HostId) -> Result<(), String> {
        let cx = self.cx;
        let unchanged = cx.owner(|owner| owner.take_unchanged(holder));
        if !unchanged.is_empty() {
            let waiting = |id| {
                let held = cx.spool.hold_of(id).filter(|hold| hold.is_ours())?.is_held();
                Some(Waiting { id, held, states: Vec::new() })
            };
            let messages = unchanged.into_iter().filter_map(waiting).collect();
            return cx.ask(holder, &Call::Update { messages }).await.map(drop);
        }
        let mut ids = cx.owner(|owner| owner.take_outdated(holder));
        ids.retain(|id| cx.spool.owns(*id));
        // A slow disk may not have the results yet. Those of one that fails are reported later.
        if !ids.is_empty() && cx.flush().await.is_err() {
            cx.owner(|owner| owner.outdate(&ids));
            return Ok(());
        }
        let mut all = bulk::states(&cx.spool, ids.clone()).await;
        while !all.is_empty() {
            let messages = first_part(&mut all, IDS_MAX, |message| message.states.len());
            let sent = cx.ask(holder, &Call::Update { messages }).await;
            sent.inspect_err(|_| cx.owner(|owner| owner.outdate(&ids)))?;
        }
        Ok(())
    }
}
