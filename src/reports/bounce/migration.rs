//! Records the delivery results of migration notifications, which have no sender to bounce to.

use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::verdict::Verdict;
use mxfleet_delivery::worker::truncate_reply;
use mxfleet_state::migrations::{MigrationCommand, MigrationMail, NotificationResult};

/// The delay between attempts to record a result while the fleet has no quorum.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Records a notification's result in the background, so that deliveries never wait for a quorum.
/// If this host stops first, the notification is still shown as queued, and never wrongly as sent.
pub(super) fn report(cluster: &Cluster, mail: &MigrationMail, verdict: &Verdict) {
    let result = match verdict {
        Verdict::Delivered { .. } => NotificationResult::Sent,
        Verdict::Retry { failure, .. } => {
            NotificationResult::Deferred(truncate_reply(&failure.text))
        }
        Verdict::Fail { failure, .. } => NotificationResult::Failed(truncate_reply(&failure.text)),
    };
    let is_deferred = matches!(result, NotificationResult::Deferred(_));
    let (cluster, mail) = (cluster.clone(), mail.clone());
    tokio::spawn(async move {
        while cluster.view().is_new_notification_result(&mail, &result) {
            let command =
                MigrationCommand::Attempted { mail: mail.clone(), result: result.clone() };
            // Recording a deferral is not retried, because the next delivery attempt reports a new
            // result.
            if cluster.change("migration", wall_time(), command).await.is_ok() || is_deferred {
                return;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    });
}
