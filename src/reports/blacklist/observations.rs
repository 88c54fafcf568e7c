//! Sends what this node observes about recipients, in deliveries and callouts, to the fleet.
//!
//! Observations are hints, so they are kept in memory only: after a crash the node observes the
//! same again. They are sent together, and kept until the fleet has applied them.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::Recipient;
use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Cluster, ProposeError};
use mxfleet_state::Command;
use mxfleet_state::recipients::RecipientObservation;
use mxfleet_util::workers::idle;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

/// The maximum number of observations in one Raft command.
const BATCH_OBSERVATIONS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 44 << 10;
/// The maximum encoded size of an observation, not counting its address.
const OVERHEAD_BYTES: usize = 16;
/// The delay before a failed proposal is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The minimum time between two Raft commands that only record deliveries. Most messages are the
/// first of the day for their mailbox, and so cause an observation, and a command costs the fleet
/// more than copying a message.
const DELIVERIES_PAUSE: Duration = Duration::from_secs(2);
/// The actor that the audit log shows for observations.
const ACTOR: &str = "node";

/// Sends observations to the fleet. Clones share their state.
#[derive(Clone)]
pub struct Observations {
    shared: Arc<Shared>,
}

/// The reason for a background callout, which asks a server whether a recipient exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CalloutTrigger {
    /// The server has rejected the mailbox with an address extension, such as `jane+x`.
    Extension,
    /// The server has rejected the recipient, perhaps because its user directory is broken.
    Rejection,
}

/// A callback that starts a callout in the background.
type StartCallout = Box<dyn Fn(&Recipient, CalloutTrigger) + Send + Sync>;

struct Shared {
    verify: OnceLock<StartCallout>,
    /// The newest observation of each address.
    pending: Mutex<HashMap<String, RecipientObservation>>,
    pending_max: usize,
    /// How long to wait for more observations before a command is proposed.
    linger: Duration,
    added: Notify,
    /// Ends the pause between commands when a batch is full, or when a callout result is pending,
    /// which saves other hosts the same callout.
    urgent: Notify,
}

impl Observations {
    pub(super) fn new(limits: &Limits) -> Self {
        let shared = Shared {
            verify: OnceLock::new(),
            pending: Mutex::default(),
            pending_max: limits.observations_waiting_max,
            linger: limits.observations_batch_delay,
            added: Notify::new(),
            urgent: Notify::new(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Sets the callback that starts a callout in the background. Only the first call has an
    /// effect.
    pub fn set_verifier(
        &self,
        verify: impl Fn(&Recipient, CalloutTrigger) + Send + Sync + 'static,
    ) {
        self.shared.verify.get_or_init(|| Box::new(verify));
    }

    /// Starts a background callout for `recipient`, whose result is reported as an observation.
    pub fn verify(&self, recipient: &Recipient, trigger: CalloutTrigger) {
        self.shared.verify.get().into_iter().for_each(|verify| verify(recipient, trigger));
    }

    /// Queues an observation for the fleet, or drops it if too many are pending.
    pub fn report(&self, observation: RecipientObservation) {
        let mut pending = self.shared.pending.lock();
        let key = observation.subject();
        if pending.len() >= self.shared.pending_max && !pending.contains_key(key) {
            METRICS.recipient_observations_dropped_total.inc();
            return;
        }
        let is_delivery = matches!(observation, RecipientObservation::Accepted { .. });
        pending.insert(key.to_owned(), observation);
        if !is_delivery || pending.len() >= BATCH_OBSERVATIONS_MAX.min(self.shared.pending_max / 2)
        {
            self.shared.urgent.notify_one();
        }
        drop(pending);
        self.shared.added.notify_one();
    }

    /// Returns the observation of `address` that the fleet has not applied yet, if any.
    pub fn get(&self, address: &str) -> Option<RecipientObservation> {
        self.shared.pending.lock().get(address).cloned()
    }

    /// Proposes pending observations in batches until the future is dropped.
    pub(super) async fn run(&self, cluster: &Cluster) {
        loop {
            while self.shared.pending.lock().is_empty() {
                idle(self.shared.added.notified()).await;
            }
            tokio::time::sleep(self.shared.linger).await;
            let (batch, is_all) = self.next_batch();
            let command = Command::Observations(batch.clone());
            match cluster.change(ACTOR, clock::wall_time(), command).await {
                Ok(Ok(_)) => {}
                Ok(Err(refusal)) => tracing::error!(%refusal, "the fleet refused observations"),
                Err(error @ ProposeError::TooLarge { .. }) => {
                    tracing::error!(%error, "observations are dropped");
                }
                Err(error) => {
                    tracing::debug!(%error, "observations are not applied yet");
                    tokio::time::sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            self.remove(&batch);
            if is_all {
                let _ = timeout(DELIVERIES_PAUSE, self.shared.urgent.notified()).await; // either ends the pause
            }
        }
    }

    /// Returns the next batch, and whether it contains all pending observations.
    fn next_batch(&self) -> (Vec<RecipientObservation>, bool) {
        let mut bytes = 0;
        let fits = |observation: &&RecipientObservation| {
            bytes += observation.subject().len() + OVERHEAD_BYTES;
            bytes <= BATCH_BYTES_MAX
        };
        let pending = self.shared.pending.lock();
        let batch =
            Vec::from_iter(pending.values().take(BATCH_OBSERVATIONS_MAX).take_while(fits).cloned());
        let is_all = batch.len() == pending.len();
        (batch, is_all)
    }

    /// Removes a sent batch from the pending observations, but keeps newer ones for its addresses.
    fn remove(&self, batch: &[RecipientObservation]) {
        let mut pending = self.shared.pending.lock();
        for observation in batch {
            if pending.get(observation.subject()) == Some(observation) {
                pending.remove(observation.subject());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::UnixTime;

    use super::*;

    fn taken(n: usize) -> RecipientObservation {
        RecipientObservation::Accepted {
            address: format!("u{n}@x.test"),
            at: clock::wall_time(),
            owner: Default::default(),
        }
    }

    #[tokio::test]
    async fn observations_are_sent_in_batches_and_kept_until_then() {
        let limits =
            Limits { observations_batch_delay: Duration::from_millis(1), ..Limits::default() };
        let (observations, cluster) = (Observations::new(&limits), Cluster::detached());
        (0..2500).for_each(|n| observations.report(taken(n)));
        assert!(observations.get("u7@x.test").is_some());
        let done = async {
            while !observations.shared.pending.lock().is_empty() {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        tokio::select! {
            () = observations.run(&cluster) => {}
            () = done => {}
        }
        assert_eq!(cluster.view().blacklist().counts().trusted, 2500);
        assert_eq!(cluster.view().applied_index(), 3, "a thousand in each command");
        assert!(observations.get("u7@x.test").is_none());
    }

    #[tokio::test]
    async fn a_newer_observation_replaces_an_older_one_even_at_the_limit() {
        let observations =
            Observations::new(&Limits { observations_waiting_max: 2, ..Limits::default() });
        (0..3).for_each(|n| observations.report(taken(n)));
        assert!(observations.get("u2@x.test").is_none());
        let newer = RecipientObservation::Accepted {
            address: "u1@x.test".into(),
            at: UnixTime::from_ms(7),
            owner: Default::default(),
        };
        observations.report(newer.clone());
        assert_eq!(observations.get("u1@x.test"), Some(newer));
    }
}
