//! Limits the alerts that are sent to the webhook.
//!
//! An alert may wake somebody up, so only a few are sent each hour, followed by a summary with the
//! number of further messages. Each customer contact whom SPF or DKIM confirms has a separate
//! quota, which other senders cannot use up.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Address, Envelope, Generated, GeneratedKind, OperatorMail};
use mxfleet_base::system::clock::{timestamp, wall_time, wall_us};
use mxfleet_base::system::quota::SlidingWindow;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, SpoolError};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::alert::Alert;
use super::lookup::customers_of;

const HOUR: Duration = Duration::from_hours(1);
/// The pause before another attempt when the spool cannot store a summary alert.
const RETRY_PAUSE: Duration = Duration::from_mins(1);

/// The rate limiter for all webhook alerts of this node.
pub(super) struct AlertLimiter {
    cluster: Cluster,
    /// The most alerts per hour, for each customer contact and for all other senders together.
    max: usize,
    alerts: Arc<Mutex<RecentAlerts>>,
}

/// The alerts of the last hour.
#[derive(Debug, Default)]
struct RecentAlerts {
    others: SlidingWindow,
    contacts: HashMap<String, SlidingWindow>,
    /// The number of messages that raised no alert since the last summary.
    omitted: usize,
}

/// The permission to send one alert. Dropping it without [`AlertPermit::keep`] returns it to the
/// quota.
pub(super) struct AlertPermit {
    alerts: Arc<Mutex<RecentAlerts>>,
    contact: Option<String>,
    is_kept: bool,
}

impl AlertPermit {
    /// Uses up the permission, once the alert has been queued.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for AlertPermit {
    fn drop(&mut self) {
        if self.is_kept {
            return;
        }
        let mut alerts = self.alerts.lock();
        match &self.contact {
            None => alerts.others.undo(),
            Some(contact) => {
                if let Some(window) = alerts.contacts.get_mut(contact) {
                    window.undo();
                }
            }
        }
    }
}

impl AlertLimiter {
    pub(super) fn new(cluster: Cluster, max: usize) -> Self {
        Self { cluster, max, alerts: Arc::default() }
    }

    /// Reserves one alert if the hourly limit allows it. `author` is the author of the message if
    /// SPF or DKIM confirms the address.
    pub(super) async fn reserve(&self, author: Option<&Address>) -> Option<AlertPermit> {
        let slot =
            |contact| AlertPermit { alerts: Arc::clone(&self.alerts), contact, is_kept: false };
        {
            let mut alerts = self.alerts.lock();
            if alerts.others.take(self.max, HOUR, Instant::now()) {
                return Some(slot(None));
            }
        }
        let author = author?;
        if customers_of(&self.cluster.view(), author).await.is_empty() {
            return None;
        }
        let (contact, now) = (author.as_str().to_lowercase(), Instant::now());
        let mut alerts = self.alerts.lock();
        alerts.contacts.retain(|_, window| window.is_used(HOUR, now));
        let window = alerts.contacts.entry(contact.clone()).or_default();
        window.take(self.max, HOUR, now).then(|| slot(Some(contact)))
    }

    /// Counts a message to `to` whose alert was suppressed. A summary alert follows within the
    /// hour.
    pub(super) fn summarize_later(
        &self,
        queue: &QueueManager,
        hostname: &str,
        id: EntryId,
        to: Address,
    ) {
        {
            let mut alerts = self.alerts.lock();
            alerts.omitted += 1;
            if alerts.omitted > 1 {
                return; // the summary is planned
            }
        }
        let (queue, alerts) = (queue.clone(), Arc::clone(&self.alerts));
        let stopping = queue.stopping().clone();
        let summary =
            SummaryAlert { queue: queue.clone(), alerts, hostname: hostname.to_owned(), id, to };
        queue.spawn(summary.write_after(HOUR, stopping));
    }
}

/// A scheduled alert that reports how many messages had their alerts suppressed.
struct SummaryAlert {
    queue: QueueManager,
    alerts: Arc<Mutex<RecentAlerts>>,
    hostname: String,
    /// The queue ID of the first message whose alert was suppressed.
    id: EntryId,
    to: Address,
}

impl SummaryAlert {
    /// Queues the summary after `wait`, or as soon as the node stops, so that the summary survives
    /// a restart.
    async fn write_after(self, wait: Duration, stopping: CancellationToken) {
        stopping.run_until_cancelled(tokio::time::sleep(wait)).await;
        let omitted = {
            let mut alerts = self.alerts.lock();
            std::mem::take(&mut alerts.omitted)
        };
        while let Err(error) = self.write(omitted).await {
            tracing::warn!(%error, omitted, "cannot store an alert");
            if stopping.run_until_cancelled(tokio::time::sleep(RETRY_PAUSE)).await.is_none() {
                return;
            }
        }
    }

    async fn write(&self, omitted: usize) -> Result<(), SpoolError> {
        let Self { id, to, .. } = self;
        let mut draft = self
            .queue
            .spool()
            .begin(0)
            .map_err(|_| SpoolError::Disk("the spool is full".into()))?;
        let alert = Alert {
            id: draft.id().to_string(),
            to: to.to_string(),
            from: String::new(),
            authenticated: false,
            subject: format!("and {omitted} more"),
            text: format!(
                "{omitted} more messages to {to} arrived within the last hour. The operators \
                 received them by mail."
            ),
            queue_id: id.to_string(),
            node: self.hostname.clone(),
            time: timestamp(wall_time()).to_string(),
            diagnostics: String::new(),
        };
        let line = alert.line();
        draft.push(line.as_bytes()).await?;
        let kind = GeneratedKind::Role(OperatorMail::Alert);
        let generated = Generated { kind, id: id.to_string(), recipients: Vec::new() };
        let envelope =
            Envelope::for_generated([to], &self.hostname, wall_us(), line.is_ascii(), false);
        let envelope = Envelope { generated: Some(generated), ..envelope };
        let queued = draft.commit(envelope).await?;
        self.queue.accept(queued);
        Ok(())
    }
}
