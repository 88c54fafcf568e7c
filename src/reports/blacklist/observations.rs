//! What this node observes about recipients, on its way to the fleet.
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
use mxfleet_cluster::{Cluster, Command, ProposeError, RecipientObservation};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

/// Limits of one command.
const BATCH_OBSERVATIONS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 44 << 10;
/// Maximum size of an observation without its address.
const FRAME_BYTES: usize = 16;
/// Pause after a proposal failed.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The shortest time between two commands that only record deliveries. Most mail is the first of the
/// day for its mailbox, and a command costs the fleet more than the copy of a message does.
const DELIVERIES_PAUSE: Duration = Duration::from_secs(2);
/// The author of these changes in the audit log.
const ACTOR: &str = "node";

/// Sends observations to the fleet. Clones share their state.
#[derive(Clone)]
pub struct Observations {
    shared: Arc<Shared>,
}

/// Why the server should be asked about a recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// It has rejected an extension of this mailbox.
    Extension,
    /// It has rejected the recipient, perhaps because its directory is broken.
    Rejection,
}

/// Starts a callout in the background.
type Verify = Box<dyn Fn(&Recipient, Trigger) + Send + Sync>;

struct Shared {
    verify: OnceLock<Verify>,
    /// The newest observation of each address.
    pending: Mutex<HashMap<String, RecipientObservation>>,
    pending_max: usize,
    /// Time to wait for more before a command is proposed.
    linger: Duration,
    added: Notify,
    /// An answer to a callout is pending, which saves other hosts theirs, or a full batch is.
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

    /// Set what starts a callout in the background. Only the first call counts.
    pub fn verify_with(&self, verify: impl Fn(&Recipient, Trigger) + Send + Sync + 'static) {
        self.shared.verify.get_or_init(|| Box::new(verify));
    }

    /// Ask the server about a recipient soon. Its answer is an observation.
    pub fn verify(&self, recipient: &Recipient, trigger: Trigger) {
        self.shared.verify.get().into_iter().for_each(|verify| verify(recipient, trigger));
    }

    /// Send an observation soon, or drop it if too many are pending.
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

    /// The pending observation of an address.
    pub fn get(&self, address: &str) -> Option<RecipientObservation> {
        self.shared.pending.lock().get(address).cloned()
    }

    /// Send observations until dropped.
    pub(super) async fn run(&self, cluster: &Cluster) {
        loop {
            while self.shared.pending.lock().is_empty() {
                self.shared.added.notified().await;
            }
            tokio::time::sleep(self.shared.linger).await;
            let (batch, is_all) = self.next_batch();
            let command = Command::Observations { observations: batch.clone() };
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

    /// The next observations to send, and whether they are all.
    fn next_batch(&self) -> (Vec<RecipientObservation>, bool) {
        let mut bytes = 0;
        let fits = |observation: &&RecipientObservation| {
            bytes += observation.subject().len() + FRAME_BYTES;
            bytes <= BATCH_BYTES_MAX
        };
        let pending = self.shared.pending.lock();
        let batch =
            Vec::from_iter(pending.values().take(BATCH_OBSERVATIONS_MAX).take_while(fits).cloned());
        let is_all = batch.len() == pending.len();
        (batch, is_all)
    }

    /// Remove a batch, except for addresses with a newer observation.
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
    use mxfleet_cluster::UnixTime;

    use super::*;

    fn taken(n: usize) -> RecipientObservation {
        RecipientObservation::Accepted { address: format!("u{n}@x.test"), at: clock::wall_time() }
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
        };
        observations.report(newer.clone());
        assert_eq!(observations.get("u1@x.test"), Some(newer));
    }
}
