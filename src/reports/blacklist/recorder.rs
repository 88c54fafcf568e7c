//! Sends blacklist events to the fleet in batches, and retries each until its outcome is known.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::Recipient;
use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Cluster, ProposeError};
use mxfleet_state::blacklist::{BlacklistCommand, RecipientEvent};
use mxfleet_state::domains::Period;
use mxfleet_state::recipients::RecipientObservation;
use mxfleet_state::{HostId, Request, State, settings};
use mxfleet_util::workers::{Supervisor, idle, worker};
use mxfleet_util::{UnixTime, random_id};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::buffer::{Batch, Buffer};
use super::gauges;
use super::observations::Observations;

/// The delay before retrying a batch that failed or whose outcome is unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How long a stopping node waits for the outcome of one batch. With a leader, that takes two round
/// trips and a sync.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(4);
/// The actor that the audit log shows for blacklist events.
const ACTOR: &str = "node";

/// Buffers blacklist events and sends them to the fleet. Clones share their state.
#[derive(Clone)]
pub struct EventRecorder {
    shared: Arc<Shared>,
    observations: Observations,
}

struct Shared {
    node: HostId,
    buffer: Mutex<Buffer>,
    waiting_max: usize,
    added: Notify,
    /// How long to wait for more events before a batch is proposed.
    linger: Duration,
}

impl EventRecorder {
    /// Creates the recorder of the host `node`.
    pub fn new(node: HostId, limits: &Limits) -> Self {
        // Create each time series, so that it is exported as zero before the first event.
        for kind in ["rejected", "accepted"] {
            METRICS.blacklist_events_total.with_label_values(&[kind]);
        }
        let shared = Shared {
            node,
            buffer: Mutex::default(),
            waiting_max: limits.blacklist_backlog_max,
            added: Notify::new(),
            linger: limits.blacklist_batch_delay,
        };
        Self { shared: Arc::new(shared), observations: Observations::new(limits) }
    }

    /// Returns whether `address` has rejections, pending or replicated, that accepted mail must
    /// clear.
    pub(crate) fn has_rejections(&self, state: &State, address: &str) -> bool {
        state.blacklist().has_rejections(address)
            || self.shared.buffer.lock().has_rejection(address)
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

    /// Returns the handle through which other parts of the node report observations about
    /// recipients.
    pub fn observations(&self) -> Observations {
        self.observations.clone()
    }

    /// Reports that the server of `domain` has accepted mail for `address`, unless the fleet already
    /// knows.
    pub(crate) fn accepted(&self, state: &State, domain: &Period, address: String, at: UnixTime) {
        let owner = domain.stamp(state);
        if self.has_rejections(state, &address) {
            self.record(RecipientEvent::Accepted { address, owner });
        } else if state.recipients().should_report_accepted(&address, at)
            && self.observations.get(&address).is_none()
        {
            self.observations.report(RecipientObservation::Accepted { address, at, owner });
        }
    }

    /// Adds an event to the buffer. If the buffer is full, its oldest event is dropped.
    pub fn record(&self, event: RecipientEvent) {
        let kind = match event {
            RecipientEvent::Rejected { .. } => "rejected",
            RecipientEvent::Accepted { .. } => "accepted",
        };
        METRICS.blacklist_events_total.with_label_values(&[kind]).inc();
        self.shared.buffer.lock().push(event, self.shared.waiting_max);
        self.shared.added.notify_one();
    }

    /// Returns the number of events that the fleet has not counted yet.
    pub fn pending(&self) -> usize {
        self.shared.buffer.lock().len()
    }

    /// Starts the workers that send events and observations to the fleet.
    pub fn start(self, cluster: Cluster, workers: &Supervisor) {
        workers.start("blacklist", async move {
            tokio::join!(
                worker("blacklist-events", self.send_forever(&cluster)),
                worker("blacklist-observations", self.observations.run(&cluster)),
                worker("blacklist-metrics", gauges::run(&cluster)),
            )
        });
    }

    /// Sends the remaining events of a node that stops. Call this after its workers and the last
    /// delivery have ended. Without a quorum, it gives up after one attempt.
    pub async fn flush(&self, cluster: &Cluster) {
        while self.pending() > 0 {
            let sent = tokio::time::timeout(FLUSH_TIMEOUT, self.send_batch(cluster)).await;
            if !matches!(sent, Ok(Ok(()))) {
                let events = self.pending();
                tracing::warn!(events, "the fleet does not answer, so blacklist events are lost");
                return;
            }
        }
    }

    async fn send_forever(&self, cluster: &Cluster) {
        loop {
            while self.pending() == 0 {
                idle(self.shared.added.notified()).await;
            }
            tokio::time::sleep(self.shared.linger).await;
            if let Err(error) = self.send_batch(cluster).await {
                tracing::debug!(%error, "blacklist events are not counted yet");
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        }
    }

    /// Proposes the oldest events. After an error, or if the future is dropped, the next call
    /// repeats the same request.
    async fn send_batch(&self, cluster: &Cluster) -> Result<(), ProposeError> {
        let Batch { id, events } = self.shared.buffer.lock().batch(random_id());
        let count = events.len() as u64;
        let report = BlacklistCommand::Report { node: self.shared.node, id, events };
        let request = Request::new(id, ACTOR, clock::wall_time(), report);
        if let Err(refusal) = cluster.propose(request).await? {
            tracing::error!(%refusal, "the fleet refused blacklist events; they are lost");
            METRICS.blacklist_events_dropped_total.inc_by(count);
        }
        self.shared.buffer.lock().finish_batch();
        Ok(())
    }
}
