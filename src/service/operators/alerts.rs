//! Limits the alerts that are sent to the webhook.
//!
//! An alert may wake somebody up, so there are a few each hour, and then a summary with the number
//! of further messages. Contacts of customers who are confirmed by SPF or DKIM have a quota of
//! their own, which others cannot use up.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Address, Envelope, Generated, GeneratedKind, OperatorMail};
use mxfleet_base::system::clock::{timestamp, wall_time, wall_us};
use mxfleet_base::system::quota::Window;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, SpoolError};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::alert::Alert;
use super::lookup::customers_of;

const HOUR: Duration = Duration::from_hours(1);
/// Pause after the spool rejected a summary.
const RETRY_PAUSE: Duration = Duration::from_mins(1);

/// Limits alerts. One serves the whole node.
pub(super) struct AlertLimiter {
    cluster: Cluster,
    /// Alerts per hour, for each contact and for all others together.
    max: usize,
    alerts: Arc<Mutex<Alerts>>,
}

/// The alerts of the last hour.
#[derive(Debug, Default)]
struct Alerts {
    others: Window,
    contacts: HashMap<String, Window>,
    /// Messages without an alert since the last summary.
    omitted: usize,
}

/// The permission for one alert. If it is dropped without [`Slot::keep`], another message may use
/// it.
pub(super) struct Slot {
    alerts: Arc<Mutex<Alerts>>,
    contact: Option<String>,
    is_kept: bool,
}

impl Slot {
    /// The alert was written.
    pub(super) fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for Slot {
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

    /// The permission for an alert, if the limit allows one. `author`: the author of the message if
    /// SPF or DKIM confirms it.
    pub(super) async fn slot(&self, author: Option<&Address>) -> Option<Slot> {
        let slot = |contact| Slot { alerts: Arc::clone(&self.alerts), contact, is_kept: false };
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

    /// Count a message to `to` without an alert. A summary follows within the hour.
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
            Summary { queue: queue.clone(), alerts, hostname: hostname.to_owned(), id, to };
        queue.spawn(summary.write_after(HOUR, stopping));
    }
}

/// The summary of messages without an alert.
struct Summary {
    queue: QueueManager,
    alerts: Arc<Mutex<Alerts>>,
    hostname: String,
    /// The first of the messages.
    id: EntryId,
    to: Address,
}

impl Summary {
    /// Write the summary after `wait`, or when the node stops: the queue keeps it.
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
        let envelope = Envelope::own([to], &self.hostname, wall_us(), line.is_ascii(), false);
        let envelope = Envelope { generated: Some(generated), ..envelope };
        let queued = draft.commit(envelope).await?;
        self.queue.accept(queued);
        Ok(())
    }
}
