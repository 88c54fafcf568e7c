//! Connects, starts and stops the parts that carry a stored message: the queue, its copies, and the
//! moves of mail that this host cannot deliver.
//!
//! The node and the simulator both use [`MailPath`], so the simulator finds mistakes in these
//! connections and in their order. The steps are `build`, `rejoin`, `start`, a shutdown of the
//! supervisor, and `finish`.

mod handlers;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::queue_clock::QueueClock;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::worker::{CrashCounts, Handlers, QueueManager};
use mxfleet_fleet::copies::{Copies, TraceSink};
use mxfleet_spool::{Recovered, SpoolError};
use mxfleet_util::AgreedTime;
use mxfleet_util::workers::{Supervisor, idle, until_stop, worker};
use tokio::sync::mpsc;

pub use self::handlers::handlers;
use crate::customers::mail::{Mailer, Templates};
use crate::incidents::{Incidents, Mover};

/// The way of a message from the spool to a customer's server, or to another host. Clones share
/// their state.
#[derive(Clone)]
pub struct MailPath {
    pub host: OwnHost,
    pub queue: QueueManager,
    pub copies: Copies,
    /// Puts the fleet's own notifications on this path.
    pub mailer: Mailer,
    incidents: Incidents,
}

impl MailPath {
    /// Connects the parts for a spool that was just recovered. Nothing is delivered yet.
    pub fn build(
        host: &OwnHost,
        handlers: Handlers,
        trace: Arc<dyn TraceSink>,
        crashes: CrashCounts,
        templates: Templates,
        recovered: &Recovered,
    ) -> Self {
        let OwnHost { cluster, spool, hostname, data_dir, .. } = host.clone();
        let clock =
            QueueClock::open(&data_dir.join("queue-time"), spool.newest_id_time(), cluster.clone());
        clock.catch_up(AgreedTime::new(cluster.settled_time(wall_time())));
        spool.use_clock(Arc::clone(&clock));
        let copies = Copies::new(host, trace, recovered);
        let queue = QueueManager::new(host, handlers, clock, Arc::new(copies.clone()), crashes);
        let mailer = Mailer { cluster, spool, deliveries: queue.clone(), hostname, templates };
        let incidents = Incidents::new(host, mailer.clone());
        Self { host: host.clone(), queue, copies, mailer, incidents }
    }

    /// Schedules the recovered messages that no other host may have taken over, and returns to the
    /// fleet if it has declared this host lost. No mail may be accepted before.
    pub async fn rejoin(&self, recovered: Recovered) {
        self.copies.recover(&self.queue, recovered);
        self.copies.rejoin().await;
    }

    /// Starts the workers that deliver, copy and move mail.
    ///
    /// A host that is out of service transfers its queue, unless the whole fleet is on standby.
    /// `receivers` returns the hosts that may get mail that this host cannot deliver.
    /// `verp_reports` is the loop of the `VerpReceiver`, which runs only on a host that delivers.
    pub fn start(
        &self,
        workers: &Supervisor,
        is_serving: impl Fn() -> bool + Send + Sync + 'static,
        receivers: impl Fn() -> Vec<String> + Send + Sync + 'static,
        verp_reports: impl Future<Output = ()> + Send + 'static,
    ) {
        let Self { host, queue, copies, incidents, .. } = self.clone();
        workers.start_graceful("delivery", self.clone().deliver(workers.clone(), verp_reports));
        let (moves, wanted) = mpsc::channel(Mover::REQUESTS_MAX);
        let mover = Mover::new(host.cluster.clone(), queue.clone(), receivers, moves);
        workers.start("mail-moves", mover.run());
        let is_leaving = move || !is_serving() && !host.cluster.view().hosts().is_standby();
        copies.start(queue, Box::new(is_leaving), wanted, workers.stop.clone());
        incidents.start(workers);
    }

    async fn deliver(self, workers: Supervisor, verp_reports: impl Future<Output = ()>) {
        let is_active = until_stop(idle(self.host.cluster.wait_until_active())).await.is_some();
        if is_active && !self.host.is_paused {
            tokio::join!(
                worker("queue", self.queue.run(workers)),
                worker("verp-reports", verp_reports)
            );
        } else {
            self.queue.run_paused().await;
        }
    }

    /// Sends the last results to the holders, and closes the spool. The workers must have stopped.
    ///
    /// # Errors
    ///
    /// Fails if the last records cannot be written to the spool.
    pub async fn finish(&self) -> Result<(), SpoolError> {
        self.copies.finish(&self.queue).await;
        self.host.spool.close().await
    }
}
