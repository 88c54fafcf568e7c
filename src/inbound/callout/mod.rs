//! Callout verification, for domains that enable it. The customer's server is asked whether a
//! recipient exists while the client waits. A late answer is cached for the next client.
//!
//! A callout sends `MAIL FROM:<>` and `RCPT TO`, using the route and TLS policy of the domain.
//! Connections are reused, and the fleet caches the results for a while. Negative results do not
//! count as rejections, so they blacklist nobody. A callout for a random recipient detects a
//! catch-all server.
//!
//! `recheck` verifies the blacklisted recipients of all domains again in the background.
//!
//! Callouts never defer mail: if the server is unreachable, slow, busy or unclear, the recipient is
//! accepted, as it would be without callouts, unless a recipient list lacks it or `outage` limits
//! it. They cannot overload a server either: each domain has a few connections and a bounded queue,
//! and a callout costs less than the message it may save.

mod doubts;
mod outage;
mod queue;
mod recheck;
#[cfg(test)]
mod tests;
mod verifier;

use std::sync::Arc;
use std::time::{Duration, Instant};

use doubts::Doubts;
use mxfleet_base::share::{Pool, Resource};
use mxfleet_base::smtp::{Destination, Recipient};
use mxfleet_base::system::clock;
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::OwnHost;
use mxfleet_reports::blacklist::{CalloutTrigger, Observations};
use mxfleet_state::recipients::{RecipientObservation, Verification};
use mxfleet_state::settings;
use outage::Outages;
use parking_lot::Mutex;
use queue::{Queue, Queued};
use recheck::RecheckQueue;

/// A callback that returns whether deliveries to a destination are currently failing.
pub type IsFailing = Arc<dyn Fn(&Destination) -> bool + Send + Sync>;

/// Verifies recipients by callout. Clones share their state.
#[derive(Clone)]
pub struct Callout {
    inner: Arc<Inner>,
}

struct Inner {
    host: OwnHost,
    /// Reports the results of callouts to the fleet.
    observations: Observations,
    /// Returns whether deliveries to a destination are failing, in which case no callout is made.
    is_failing: IsFailing,
    /// The connections of all verifiers, which are charged to the customers.
    connections: Pool,
    queue: Mutex<Queue>,
    rechecks: Mutex<RecheckQueue>,
    doubts: Mutex<Doubts>,
    outages: Mutex<Outages>,
}

/// What a customer's server knows about a recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Answer {
    /// The server accepts the recipient.
    Exists,
    /// The server rejects the recipient as unknown.
    Unknown,
    /// The server accepts a random recipient too, so its answer proves nothing.
    AcceptsAll,
    /// The server could not be asked, or its reply is unclear.
    Open,
    /// The server was not asked, and will not be, because its queue of callouts is full.
    Skipped,
}

/// The result of a callout.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Finding {
    /// The server accepts mail for the recipient.
    Valid,
    /// The recipient does not exist.
    Unknown,
    /// The server's reply does not show whether the recipient exists.
    Unclear,
    /// No server of the domain sent an SMTP greeting.
    Unreachable,
    /// The server has greeted, and then refused the callout or hung up before RCPT.
    Refused,
    /// Too many callouts are waiting for the server.
    Busy,
    /// The server did not reply in time.
    Timeout,
}

impl Finding {
    fn from_known(is_known: bool) -> Self {
        if is_known { Self::Valid } else { Self::Unknown }
    }

    /// Returns whether the server accepts the recipient, or `None` if the callout was inconclusive.
    fn is_known(self) -> Option<bool> {
        match self {
            Self::Valid => Some(true),
            Self::Unknown => Some(false),
            Self::Unclear | Self::Unreachable | Self::Refused | Self::Busy | Self::Timeout => None,
        }
    }

    /// Returns the label under which the metrics count this result.
    fn as_str(self) -> &'static str {
        match self {
            Self::Valid => "valid",
            Self::Unknown => "unknown",
            Self::Unclear | Self::Refused => "unclear",
            Self::Unreachable => "unreachable",
            Self::Busy => "busy",
            Self::Timeout => "timeout",
        }
    }
}

impl Callout {
    /// Creates the callout queues. Connections are opened on demand.
    pub fn new(host: &OwnHost, observations: Observations, is_failing: IsFailing) -> Self {
        let limits = &host.limits;
        let queue = Queue::new(limits.callout_connections_max, limits.callouts_waiting_max);
        let rechecks = RecheckQueue::new(limits);
        let outages = Mutex::new(Outages::new(limits.callout_pause, Instant::now()));
        let connections = Pool::new(Resource::Callouts, limits.all_callout_connections_max);
        let inner = Inner {
            host: host.clone(),
            observations,
            is_failing,
            connections,
            outages,
            doubts: Mutex::default(),
            queue: Mutex::new(queue),
            rechecks: Mutex::new(rechecks),
        };
        let inner = Arc::new(inner);
        let weak = Arc::downgrade(&inner);
        inner.observations.set_verifier(move |recipient, trigger| {
            let Some(callout) = weak.upgrade().map(|inner| Self { inner }) else { return };
            match trigger {
                CalloutTrigger::Extension => callout.recheck(recipient),
                CalloutTrigger::Rejection => callout.doubt_rejection(recipient),
            }
        });
        Self { inner }
    }

    /// Returns the destination whose server is asked about `recipient`.
    fn destination(&self, recipient: &Recipient) -> Destination {
        recipient.routed(&self.inner.host.cluster.view())
    }

    /// Calls `Router::share_wildcard_queue` for `recipient`, and gives up after
    /// `callout_timeout`.
    pub(crate) async fn share_queue(&self, recipient: &mut Recipient) {
        let OwnHost { router, limits, .. } = &self.inner.host;
        // After a timeout the recipient keeps a queue of its own.
        let _ =
            tokio::time::timeout(limits.callout_timeout, router.share_wildcard_queue(recipient))
                .await;
    }

    /// Asks the customer's server whether `recipient` exists, unless the answer is cached. Waits at
    /// most `callout_timeout` for each callout.
    ///
    /// If `needs_proof` is set, the recipient counts as existing only if the server rejects a
    /// random recipient, which may take another callout. Only in that mode can the answer be
    /// [`Answer::AcceptsAll`].
    pub async fn ask(&self, recipient: &Recipient, needs_proof: bool) -> Answer {
        let (key, to) = (recipient.key(), self.destination(recipient));
        let (result, finding) = match self.cached_result(&key, recipient.domain_or_wildcard()) {
            Some(is_known) => ("cached", Finding::from_known(is_known)),
            None => {
                let finding = self.verify_with_timeout(recipient, key, &to).await;
                if finding == Finding::Valid {
                    self.try_any_extension(recipient);
                }
                if finding == Finding::Valid && !needs_proof {
                    let (callout, valid) = (self.clone(), recipient.clone());
                    tokio::spawn(async move { callout.probe_catch_all(&valid).await });
                }
                (finding.as_str(), finding)
            }
        };
        METRICS.callouts_total.with_label_values(&[result]).inc();
        let is_proof = needs_proof && finding == Finding::Valid;
        let finding = if is_proof { self.probe_catch_all(recipient).await } else { finding };
        match (finding, is_proof) {
            (Finding::Valid, true) => Answer::AcceptsAll,
            (Finding::Valid, false) | (Finding::Unknown, true) => Answer::Exists,
            (Finding::Unknown, false) => Answer::Unknown,
            (Finding::Busy, _) => Answer::Skipped,
            (Finding::Unclear | Finding::Unreachable | Finding::Refused | Finding::Timeout, _) => {
                Answer::Open
            }
        }
    }

    /// Returns how the server answers for a random recipient. If no answer is cached, the callout
    /// uses the route and the domain of the `valid` recipient, because the server may not know other
    /// subdomains of a wildcard.
    async fn probe_catch_all(&self, valid: &Recipient) -> Finding {
        let (host, to) = (&self.inner.host, self.destination(valid));
        let row = &*to.route_name();
        // Read the pending observation before the state, because it is removed once the state has
        // it.
        let (pending, state) = (self.inner.observations.get(row), host.cluster.view());
        if let Some(RecipientObservation::CatchAll { is_catch_all, version, .. }) = pending
            && version == state.domains().version(row)
        {
            return Finding::from_known(is_catch_all);
        }
        if let Some(is_catch_all) = state.recipients().is_catch_all(row, clock::wall_time()) {
            return Finding::from_known(is_catch_all);
        }
        match valid.with_local_part(&format!("{:016x}-nobody", random_u64())) {
            Some(random) => self.verify_with_timeout(&random, row.to_owned(), &to).await,
            None => Finding::Unclear,
        }
    }

    /// Schedules a callout for the recipient's mailbox with an arbitrary address extension
    /// (`user+tag`). If the server accepts that address, other extensions need no callouts.
    fn try_any_extension(&self, recipient: &Recipient) {
        let state = self.inner.host.cluster.view();
        let delimiters = state.settings().get(settings::recipient::DELIMITER);
        recipient.with_probe_extension(delimiters).iter().for_each(|any| self.recheck(any));
    }

    /// Returns whether the recipient `key` exists, according to an earlier callout of any node.
    /// Returns `None` if no result is cached, or the domain has changed since.
    pub(crate) fn cached_result(&self, key: &str, row: &str) -> Option<bool> {
        let host = &self.inner.host;
        let (pending, state) = (self.inner.observations.get(key), host.cluster.view());
        if let Some(RecipientObservation::Answered { is_known, version, .. }) = pending
            && version == state.domains().version(row)
        {
            return is_known;
        }
        match state.recipients().verification(key, clock::wall_time()) {
            Verification::Passes => Some(true),
            Verification::Unknown => Some(false),
            Verification::Ask => None,
        }
    }

    /// Calls [`Self::verify`], but waits at most `callout_timeout`, because a client is waiting.
    /// The callout continues after the timeout.
    async fn verify_with_timeout(
        &self,
        recipient: &Recipient,
        key: String,
        to: &Destination,
    ) -> Finding {
        let wait = self.inner.host.limits.callout_timeout;
        let is_stalled = self.inner.queue.lock().is_stalled(&to.to_string(), wait, Instant::now());
        let wait = if is_stalled { Duration::ZERO } else { wait };
        tokio::time::timeout(wait, self.verify(recipient, key, to))
            .await
            .unwrap_or(Finding::Timeout)
    }

    /// Queues a callout to the server of `to`, and waits for its result. `key` is the key of the
    /// recipient or, for a random recipient, the name of the route.
    async fn verify(&self, recipient: &Recipient, key: String, to: &Destination) -> Finding {
        let inner = &self.inner;
        if (inner.is_failing)(to) {
            return Finding::Unreachable;
        }
        let queued = inner.queue.lock().push(to, recipient, key, Instant::now());
        let finding = match queued {
            Queued::Waiting { finding, needs_verifier } => {
                if needs_verifier {
                    tokio::spawn(verifier::run(Arc::clone(inner), to.clone()));
                }
                finding
            }
            Queued::Paused(why) => return why,
            Queued::Full => return Finding::Busy,
        };
        finding.await.unwrap_or(Finding::Unreachable)
    }
}
