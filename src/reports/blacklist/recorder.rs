//! Sends blacklist events to the fleet in batches, and retries each until its outcome is known.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::config::Limits;
use mxfleet_base::smtp::Recipient;
use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{
    BlacklistCommand, Cluster, Command, HostId, ProposeError, RecipientEvent, RecipientObservation,
    Request, State, UnixTime, random_id, settings,
};
use mxfleet_spool::{EntryId, Spool};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use super::backlog::SharedBacklog;
use super::files::{OutboxError, next_incarnation, read_outbox};
use super::gauges;
use super::observations::Observations;
use super::outbox::{WriteRequest, Writer};
use super::record::{Batch, Event, EventKey};

/// The delay before retrying a batch that failed or whose outcome is unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The number of batches between two deletions of old outbox files.
const TRIM_BATCHES: u64 = 256;
/// The actor that the audit log shows for blacklist events.
const ACTOR: &str = "node";

/// Stores blacklist events on disk and sends them to the fleet. Clones share their state.
#[derive(Clone)]
pub struct EventRecorder {
    shared: Arc<Shared>,
    /// The channel to the outbox's writer thread, which exits when the last recorder is dropped.
    writes: mpsc::Sender<WriteRequest>,
    observations: Observations,
}

struct Shared {
    /// Events of earlier runs of the process whose messages are still queued.
    earlier: Arc<HashMap<EventKey, Event>>,
    backlog: Arc<SharedBacklog>,
    /// How long to wait for more events before a batch is proposed.
    linger: Duration,
    node: HostId,
    incarnation: AtomicU64,
    /// The sequence number of the newest batch in this run of the process.
    sequence: AtomicU64,
    /// The batch that was still being proposed when the previous process ended.
    unfinished: Mutex<Option<Batch>>,
}

impl EventRecorder {
    /// Opens the outbox of the host `node` in `dir`. `queued` lists the messages in the spool.
    ///
    /// # Errors
    ///
    /// Fails only if the writer thread cannot be spawned. Disk errors are just logged: events may
    /// then be lost, but mail is still relayed.
    pub fn open(
        dir: &Path,
        node: HostId,
        queued: &[EntryId],
        limits: &Limits,
    ) -> Result<Self, OutboxError> {
        let report = |error: &OutboxError| {
            tracing::error!("{error}; rejections may not count for the blacklist");
        };
        let mut found = read_outbox(dir).inspect_err(report).unwrap_or_default();
        let now = clock::wall_time();
        let incarnation = next_incarnation(dir, now).inspect_err(report).unwrap_or(now.ms());
        let queued: HashSet<EntryId> = queued.iter().copied().collect();
        let mut earlier = std::mem::take(&mut found.earlier);
        earlier.retain(|(entry, _), _| queued.contains(entry));
        // Create each time series, so that it is exported as zero before the first event.
        for kind in ["rejected", "accepted"] {
            METRICS.blacklist_events_total.with_label_values(&[kind]);
        }
        let (writes, requests) = mpsc::channel();
        let pending = std::mem::take(&mut found.pending);
        let shared = Shared {
            earlier: Arc::new(earlier),
            backlog: Arc::new(SharedBacklog::new(pending, limits.blacklist_backlog_max)),
            linger: limits.blacklist_batch_delay,
            node,
            incarnation: AtomicU64::new(incarnation),
            sequence: AtomicU64::new(0),
            unfinished: Mutex::new(found.batch.clone()),
        };
        let (backlog, earlier) = (Arc::clone(&shared.backlog), Arc::clone(&shared.earlier));
        let writer = Writer::new(dir, found, backlog, earlier);
        std::thread::Builder::new()
            .name("outbox".to_owned())
            .spawn(move || writer.run(&requests))
            .map_err(|source| OutboxError::new("start the thread that writes", dir, source))?;
        Ok(Self { shared: Arc::new(shared), writes, observations: Observations::new(limits) })
    }

    fn write(&self, write: WriteRequest) {
        // If the thread is gone, the reply channel is dropped, which counts as a failure.
        let _ = self.writes.send(write);
    }

    /// Returns whether `address` has rejections, pending or replicated, that accepted mail must
    /// clear.
    pub(crate) fn has_rejections(&self, state: &State, address: &str) -> bool {
        state.blacklist().has_rejections(address)
            || self.shared.backlog.events.lock().has_rejection(address)
    }

    /// Returns the blacklist key under which a rejection of `recipient` is counted.
    ///
    /// A server may reject `jane+x` and accept `jane`, so the key is normally the full address.
    /// That would give an attacker a new count with each extension, so a callout checks `jane`.
    /// While the server answers that this mailbox does not exist, rejections count for the mailbox.
    pub(crate) fn rejected_key(
        &self,
        state: &State,
        recipient: &Recipient,
        now: UnixTime,
    ) -> String {
        let delimiters = state.settings().get(settings::recipient::DELIMITER);
        let Some(mailbox) = recipient.without_extension(delimiters) else { return recipient.key() };
        let key = mailbox.key();
        let entry = state.blacklist().entry(&key, now);
        if entry.is_some_and(|it| it.exemption.is_some() || it.trusted_until > Some(now)) {
            return recipient.key();
        }
        let lifetime = state.settings().get(settings::callout::NEGATIVE_LIFETIME);
        let answer = state.recipients().last_answer(&key);
        if answer.is_some_and(|it| it.is_known == Some(false) && it.is_recent(now, lifetime)) {
            return key;
        }
        self.observations.verify(&mailbox, super::CalloutTrigger::Extension);
        recipient.key()
    }

    /// Returns the queued messages that have events from before this process started.
    pub fn messages_with_earlier_events(&self) -> impl Iterator<Item = EntryId> {
        self.shared.earlier.keys().map(|(entry, _)| *entry)
    }

    /// Returns a recipient's event from before this process started, if the message was still
    /// queued at startup.
    pub(crate) fn earlier_event(&self, entry: EntryId, recipient: u32) -> Option<&RecipientEvent> {
        self.shared.earlier.get(&(entry, recipient)).map(|event| &event.event)
    }

    /// Returns the handle through which other parts of the node report observations about
    /// recipients.
    pub fn observations(&self) -> Observations {
        self.observations.clone()
    }

    /// Reports that mail was accepted for an address without rejections, unless the fleet already
    /// knows.
    pub(crate) fn observe_accepted(&self, state: &State, address: String, at: UnixTime) {
        if state.recipients().should_report_accepted(&address, at)
            && self.observations.get(&address).is_none()
        {
            self.observations.report(RecipientObservation::Accepted { address, at });
        }
    }

    /// Starts writing `events` to the outbox at once. When the returned future completes, they are
    /// on stable storage, or dropped if the disk failed.
    pub fn record(&self, mut events: Vec<Event>) -> impl Future<Output = ()> + Send + use<> {
        let before = events.len();
        events.retain(|event| !self.shared.earlier.contains_key(&event.key()));
        METRICS.blacklist_duplicate_events_total.inc_by((before - events.len()) as u64);
        for event in &events {
            let kind = if event.is_rejection() { "rejected" } else { "accepted" };
            METRICS.blacklist_events_total.with_label_values(&[kind]).inc();
        }
        let written = (!events.is_empty()).then(|| {
            let (reply, written) = oneshot::channel();
            self.write(WriteRequest::Events(events, reply));
            written
        });
        async move {
            if let Some(written) = written {
                let _ = written.await; // the thread has counted failures
            }
        }
    }

    /// Waits until all events recorded so far are written.
    pub async fn flush(&self) {
        let (reply, written) = oneshot::channel();
        self.write(WriteRequest::Events(Vec::new(), reply));
        let _ = written.await;
    }

    /// Returns the number of events that the fleet has not counted yet.
    pub fn pending(&self) -> usize {
        self.shared.backlog.events.lock().len()
    }

    /// Sends events and observations to the fleet until `stop` is canceled. Remaining events are
    /// sent after the next start.
    pub fn run(
        self,
        cluster: Cluster,
        spool: Spool,
        stop: CancellationToken,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::select! {
                () = self.send(&cluster, &spool) => {}
                () = self.observations.run(&cluster) => {}
                () = gauges::run(&cluster) => {}
                () = stop.cancelled() => {}
            }
        })
    }

    async fn send(&self, cluster: &Cluster, spool: &Spool) {
        let unfinished = &self.shared.unfinished;
        let mut unfinished = unfinished.lock().take();
        loop {
            let batch = match unfinished.take() {
                Some(batch) => batch,
                None => self.next_batch(cluster).await,
            };
            let events = self.shared.backlog.events.lock().batch(Some(batch.last));
            self.propose(cluster, &batch, &events).await;
            self.shared.backlog.events.lock().remove_through(batch.last);
            self.write(WriteRequest::Done(batch.last));
            if batch.sequence.is_multiple_of(TRIM_BATCHES) {
                self.trim(spool).await;
            }
        }
    }

    /// Deletes old outbox files, once the spool has synced the outcomes that followed their events.
    pub(super) async fn trim(&self, spool: &Spool) {
        if spool.flush().await.is_ok() {
            self.write(WriteRequest::Trim);
        }
    }

    /// Waits for events, and records a batch of them on disk.
    async fn next_batch(&self, cluster: &Cluster) -> Batch {
        self.shared.backlog.wait().await;
        tokio::time::sleep(self.shared.linger).await;
        loop {
            let sequence = self.shared.sequence.fetch_add(1, Ordering::Relaxed) + 1;
            let events = self.shared.backlog.events.lock().batch(None);
            let numbers = events.first().zip(events.last()).map(|(a, b)| (a.0, b.0));
            let (first, last) = numbers.unwrap_or_default();
            let incarnation = self.incarnation(cluster, sequence);
            let request = format!("{:032x}", random_id());
            let batch = Batch { incarnation, sequence, request, first, last };
            let (reply, written) = oneshot::channel();
            self.write(WriteRequest::Batch(batch.clone(), reply));
            if written.await.unwrap_or(false) {
                return batch;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the incarnation (the number of this process run) for a new batch. The number is
    /// raised if the fleet knows a later one, as after a disk rollback on a host whose clock was
    /// ahead.
    fn incarnation(&self, cluster: &Cluster, sequence: u64) -> u64 {
        let own = self.shared.incarnation.load(Ordering::Relaxed);
        let last = cluster.view().blacklist().last_report(self.shared.node);
        let later = last.filter(|last| *last >= (own, sequence)).map(|(last, _)| last + 1);
        self.shared.incarnation.store(later.unwrap_or(own), Ordering::Relaxed);
        later.unwrap_or(own)
    }

    /// Proposes a batch to the fleet, and retries until its outcome is known.
    async fn propose(&self, cluster: &Cluster, batch: &Batch, events: &[(u64, Event)]) {
        let command = Command::Blacklist(BlacklistCommand::Report {
            node: self.shared.node,
            incarnation: batch.incarnation,
            sequence: batch.sequence,
            events: events.iter().map(|(_, event)| event.event.clone()).collect(),
        });
        let id = u128::from_str_radix(&batch.request, 16).unwrap_or_else(|_| random_id());
        loop {
            let request = Request::new(id, ACTOR, clock::wall_time(), command.clone());
            let error = match cluster.propose(request).await {
                Ok(Ok(_)) => return,
                Ok(Err(refusal)) => refusal.to_string(),
                Err(error @ ProposeError::TooLarge { .. }) => error.to_string(),
                Err(error) => {
                    tracing::debug!(%error, "blacklist events are not counted yet");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            };
            tracing::error!(error, "the fleet refused blacklist events; they are lost");
            METRICS.blacklist_events_dropped_total.inc_by(events.len() as u64);
            return;
        }
    }
}
