//! Logs messages that are deferred without an attempt because their server is down.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Enhanced, Envelope};
use mxfleet_base::telemetry::delivery_log::{Attempt, Delays, DeliveryLog, Status};
use mxfleet_spool::EntryId;
use mxfleet_util::{Added, Ticks};

use super::Engine;
use crate::schedule::SuspendedJob;

/// How often the messages that have begun to wait for a failing server are logged.
const INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of messages that are logged in each interval. Each must be read from the
/// spool.
const MESSAGES_MAX: usize = 1000;

/// The background task that logs messages whose server has failed since they were accepted.
pub(super) struct SuspendedSearch(pub(super) Arc<Engine>);

impl SuspendedSearch {
    /// Logs newly suspended messages every second, until the stop.
    pub(super) async fn run(self) {
        let engine = &self.0;
        let mut ticks = Ticks::new(INTERVAL);
        while ticks.tick().await {
            let jobs = engine.lock().schedule.newly_suspended_jobs(MESSAGES_MAX);
            for SuspendedJob { id, recipients, error } in jobs {
                // An unreadable message is reported by its next attempt.
                if let Ok(Some(message)) = engine.read(id).await {
                    let recipients = recipients.as_slice();
                    log_suspended(&engine.host.log, id, &message.envelope, recipients, &error);
                }
            }
        }
    }
}

/// Logs that a message is deferred until its server answers again, which may take hours.
pub(super) fn log_suspended(
    log: &DeliveryLog,
    id: EntryId,
    envelope: &Arc<Envelope>,
    recipients: &[u32],
    error: &str,
) {
    for recipient in recipients {
        log.attempt(&Attempt {
            failed_at: None,
            is_unknown_user: false,
            duplicate: None,
            id: &id.to_string(),
            envelope,
            recipient: *recipient,
            relay: None,
            encryption: Added::default(),
            delays: Delays::default(),
            dsn: Enhanced(4, 4, 1),
            status: Status::Deferred,
            reply: &format!("delivery temporarily suspended: {error}"),
            failure: None,
        });
    }
}
