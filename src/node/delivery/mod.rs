//! Connects the queue manager with what follows a delivery: bounces, the blacklist, return paths
//! and the mailboxes of the operators.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::Limits;
use mxfleet_base::store::Store;
use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_base::system::queue_clock::QueueClock;
use mxfleet_base::telemetry::delivery_log::DeliveryLog;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::client::Client;
use mxfleet_delivery::route::Router;
use mxfleet_delivery::worker::{self, CrashCounts, Holders, QueueManager};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_reports::bounce::verp::{ProcessedBounces, VerpReceiver, VerpRecords, VerpSender};
use mxfleet_reports::bounce::{
    CrashRecovery, GeneratedMail, LocalDomains, Notifier, NotifierParts, ResultReporter,
};
use mxfleet_reports::trace::Trace;
use mxfleet_service::operators::inbox::Inbox;
use mxfleet_service::operators::local::LocalMail;
use mxfleet_spool::Spool;
use mxfleet_util::workers::{Supervisor, worker};

/// The dependencies from which `Delivery` is built.
pub(crate) struct Parts {
    pub(crate) spool: Spool,
    pub(crate) cluster: Cluster,
    pub(crate) router: Router,
    pub(crate) client: Client,
    pub(crate) authenticator: Authenticator,
    pub(crate) hostname: String,
    pub(crate) blacklist: EventRecorder,
    pub(crate) verp_records: VerpRecords,
    pub(crate) store: Store,
    pub(crate) known: KnownNetworks,
    pub(crate) trace: Trace,
    pub(crate) holders: Arc<dyn Holders>,
    pub(crate) crashes: CrashCounts,
    pub(crate) clock: Arc<QueueClock>,
    pub(crate) log: DeliveryLog,
    pub(crate) limits: Arc<Limits>,
}

/// The outbound side of a node: the queue manager and its helpers. Clones share their state.
#[derive(Clone)]
pub(crate) struct Delivery {
    pub(crate) queue: QueueManager,
    pub(crate) inbox: Arc<Inbox>,

    verp: Arc<VerpReceiver>,
}

impl Delivery {
    pub(crate) fn new(parts: Parts) -> Self {
        let Parts { spool, cluster, router, client, blacklist, trace, log, limits, .. } = parts;
        let domains = LocalDomains::new(cluster.clone(), vec![parts.hostname.clone()]);
        let generated = Arc::new(GeneratedMail::default());
        let notifier = Arc::new(Notifier::new(NotifierParts {
            spool: spool.clone(),
            cluster: cluster.clone(),
            authenticator: parts.authenticator,
            trace,
            hostname: parts.hostname,
            domains: domains.clone(),
            generated: Arc::clone(&generated),
        }));
        let inbox = Arc::new(Inbox::new(Arc::clone(&notifier), Arc::clone(&limits)));
        let verp = Arc::new(VerpReceiver {
            notifier: Arc::clone(&notifier),
            records: parts.verp_records.clone(),
            bounces: ProcessedBounces::new(parts.store),
            blacklist: blacklist.clone(),
            router: router.clone(),
            limits: Arc::clone(&limits),
        });

        let queue = QueueManager::new(worker::QueueManagerParts {
            reporter: Arc::new(ResultReporter {
                known: parts.known,
                notifier: Arc::clone(&notifier),
                blacklist: blacklist.clone(),
                cluster: cluster.clone(),
            }),
            recovery: Arc::new(CrashRecovery { spool: spool.clone(), domains, generated }),
            local: Arc::new(LocalMail { inbox: Arc::clone(&inbox), verp: Arc::clone(&verp) }),
            return_paths: Arc::new(VerpSender { notifier, records: parts.verp_records, blacklist }),
            spool,
            cluster,
            router,
            client,
            holders: parts.holders,
            crashes: parts.crashes,
            clock: parts.clock,
            log,
            limits,
        });
        Self { queue, inbox, verp }
    }

    /// Keeps the queue paused, delivering nothing, until `stop` is canceled.
    pub(crate) async fn pause(self) {
        self.queue.run_paused().await;
    }

    /// Delivers queued mail until `workers` stop.
    pub(crate) async fn run(self, workers: Supervisor) {
        tokio::join!(
            worker("queue", self.queue.run(workers)),
            worker("verp-reports", self.verp.run())
        );
    }
}
