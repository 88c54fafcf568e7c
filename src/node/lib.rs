//! Runs a node: builds all stages, starts them, waits for a signal, and shuts down in order.
//!
//! # Example
//!
//! The entry point is [`run`]. It creates its own runtimes, and blocks until the node has stopped.
//!
//! ```
//! use std::path::Path;
//! use mxfleet_base::{config, system::supervisor::InheritedSockets};
//!
//! fn run_node(file: &Path) -> anyhow::Result<()> {
//!     let text = std::fs::read_to_string(file)?;
//!     let config = config::check(&text).map_err(|problems| anyhow::anyhow!("{problems:?}"))?;
//!     // Taking the sockets changes the environment, so no other thread may exist yet.
//!     let inherited = InheritedSockets::take()?;
//!     mxfleet_node::run(config, file, inherited)
//! }
//! ```

mod build;
pub mod files;
mod last_exit;
mod listen;
mod reload;
mod renewal;
mod stores;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use build::Node;
use listen::{Listeners, listen};
use mxfleet_admin::backend::Backend;
use mxfleet_admin::hosts::begin_scheduled_drains;
use mxfleet_admin::http::metrics::{self, Sources};
use mxfleet_admin::http::public::{self, Endpoint, Health};
use mxfleet_admin::reports::send_reports;
use mxfleet_base::config::{Config, Limits};
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::supervisor::{self, InheritedSockets};
use mxfleet_base::system::{pid_file, private};
use mxfleet_cluster::Cluster;
use mxfleet_delivery::OwnHost;
use mxfleet_fleet::outbound::OutboundReporter;
use mxfleet_fleet::{quorum, stats};
use mxfleet_inbound::connection;
use mxfleet_reports::bounce::verp;
use mxfleet_service::customers::announcement;
use mxfleet_spool::Spool;
use mxfleet_util::workers::{Supervisor, idle, worker};
use mxfleet_util::{Ticks, tick};
use mxfleet_web::console::Console;
use reload::ConfigFile;
use renewal::CertificateWatcher;
use tokio::runtime::{Builder, Handle};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinError;

/// How often the spool's disk is checked for a hung write.
const HANG_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The time that the log thread gets to write the reason before the process exits abruptly.
const EXIT_LOG_DELAY: Duration = Duration::from_secs(1);

/// An error that would recur after a restart, so the supervisor should not restart the node.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PermanentError(String);

/// Runs a node until SIGTERM or SIGINT, then shuts it down. `file` is the configuration file, and
/// `inherited` has the sockets that a supervisor has opened.
///
/// Inbound SMTP sessions run on a separate runtime, so that the kernel gives Raft, deliveries and
/// admin calls their share of the processors however many sessions are busy.
///
/// # Errors
///
/// Fails if the node cannot start (as with an unusable data folder or listen address), if a worker
/// or the disk fails later, or if the shutdown fails. The error is a `PermanentError` if a restart
/// would not help.
pub fn run(config: Config, file: &Path, inherited: InheritedSockets) -> anyhow::Result<()> {
    let runtime = |name| Builder::new_multi_thread().thread_name(name).enable_all().build();
    let (main, inbound) = (runtime("main")?, runtime("inbound")?);
    main.block_on(serve(config, file, inherited, inbound.handle()))
}

async fn serve(
    config: Config,
    file: &Path,
    inherited: InheritedSockets,
    inbound: &Handle,
) -> anyhow::Result<()> {
    let mut file = ConfigFile::new(file)?;
    mxfleet_fleet::check_folder(&config)?;
    let data_dir = &config.node.data_dir;
    std::fs::create_dir_all(data_dir)
        .with_context(|| format!("cannot create {}", data_dir.display()))?;
    if let Err(error) = private::restrict(data_dir) {
        let data_dir = data_dir.display();
        tracing::warn!(%error, "other users may read files in {data_dir}; check their permissions");
    }
    let mut signals = Signals::new()?;
    let listeners = listen(&config, inherited, inbound)?;
    let dns = Dns::new(&config.dns_servers, &config.limits);
    let cluster = mxfleet_fleet::start_cluster(&config, &dns).await?;
    // A node whose spool fails must exit before it can win an election. Otherwise it would lead again
    // after each restart, and no other host could declare it lost.
    let (spool, recovered) = stores::open_spool(&config, &cluster)?;
    // Without the replicated state every recipient would be rejected.
    tokio::select! {
        // The failure is polled first, so that a program that is too old for the replicated state
        // accepts no mail.
        biased;
        error = cluster.wait_for_fatal_error() => anyhow::bail!(PermanentError(error)),
        () = catch_up(&cluster, &config.limits, ) => {}
        () = signals.stop() => return Ok(()),
    }
    let node = Node::build(&config, &file, cluster.clone(), dns, spool.clone(), &recovered)?;
    pid_file::write(data_dir)
        .with_context(|| format!("cannot write into {}", data_dir.display()))?;
    // A shutdown waits for the disk, so this worker is never stopped.
    let hang = exit_if_disk_hangs(spool, config.limits.disk_hang_timeout);
    Supervisor::default().start("disk-hang", hang);
    node.path.rejoin(recovered).await;
    let workers = Supervisor::default();
    node.start(&workers);
    node.serve(listeners, &workers);
    let (host, allow_loopback) = (node.path.host.clone(), config.delivery.allow_loopback_routes);
    workers.start("outgoing-addresses", OutboundReporter { host, allow_loopback }.run());
    let renewal = CertificateWatcher::new(files::certificate_files(&config), Arc::clone(&node.tls));
    workers.start("certificate-files", renewal.clone().run());
    tracing::info!(
        smtp = ?config.smtp.listen,
        admin = %config.admin_socket.display(),
        "node {} ({}) accepts mail", config.node.name, config.node.hostname
    );
    warn_of_incomplete_setup(&config, &cluster);
    supervisor::notify_ready();
    let running = wait_for_signal(&node, &mut signals, &workers, &mut file, &renewal);
    let mut outcome = tokio::select! {
        outcome = running => outcome,
        Err(error) = worker("watchdog", keep_alive(inbound)) => Err(error.into()),
    };
    supervisor::notify_stopping();
    tracing::info!("shutting down: no new mail is accepted, running transactions finish");
    workers.shut_down().await;
    // The shutdown continues after an error, and the first error is returned.
    outcome = outcome.and(node.path.finish().await.map_err(Into::into));
    // This may wait for Raft, so it follows all that concerns mail.
    node.blacklist.flush(&cluster).await;
    cluster.shutdown().await;
    node.flush_logs().await;
    outcome = outcome.and(pid_file::remove(data_dir).map_err(Into::into));
    tracing::info!("stopped");
    outcome
}

/// Waits for the newest replicated state, so that mail is accepted for domains that were added
/// while this node was down. Without a quorum, the node continues with its last state.
async fn catch_up(cluster: &Cluster, limits: &Limits) {
    let report = |progress: &str| {
        tracing::info!("joining the fleet: {progress}");
        supervisor::notify_starting(&format!("joining the fleet: {progress}"));
    };
    cluster.wait_until_joined_with(report).await;
    if !cluster.catch_up(limits.catch_up_timeout).await {
        tracing::warn!(
            "cannot reach the leader of the fleet: continuing with the last known state; \
             rejections that may be outdated are temporary (450)"
        );
    }
}

/// Logs a message if the key for DNS updates is unusable or `service.operators` is not set.
fn warn_of_incomplete_setup(config: &Config, cluster: &Cluster) {
    if let Some(problem) = files::tsig_key_problem(config) {
        tracing::error!(
            "{problem}; no MX name can move while this node is the leader. The file is read again \
             at the next change"
        );
    }

    if cluster.view().settings().operators().next().is_none() {
        tracing::warn!(
            "service.operators is not set: mail to support@, trouble@, abuse@ and other role \
             addresses is deferred with 450; run `mxfleet settings set service.operators \
             ADDRESS,...`"
        );
    }
}

/// The signals that the node handles. They are registered first, because an unhandled signal would
/// kill the process.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
    hang_up: Signal,
}

impl Signals {
    fn new() -> std::io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            hang_up: signal(SignalKind::hangup())?,
        })
    }

    async fn stop(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

impl Node {
    /// Starts the workers that need no listener.
    fn start(&self, workers: &Supervisor) {
        let OwnHost { id, cluster, data_dir, .. } = &self.path.host;
        let (serving, health) = (self.mx.serving.clone(), self.admin.health.clone());
        let (is_serving, receivers) =
            (move || serving.is_serving(), move || health.transfer_targets());
        self.path.start(workers, is_serving, receivers, Arc::clone(&self.verp).run());
        self.blacklist.clone().start(cluster.clone(), workers);
        self.mx.clone().start(workers);
        self.trace_log.clone().start(workers);
        self.networks.clone().start(workers);
        stats::start(self.admin.stats.clone(), *id, workers);
        workers.start("quorum", quorum::watch(cluster.clone(), data_dir.join("last-quorum")));
        workers.start_graceful("verp-keys", verp::rotate(cluster.clone()));
        workers.start_graceful("status-page", self.site.clone().run());
        workers.start_graceful("audit", self.admin.audit.clone().run());
        workers.start("scheduled-drains", begin_scheduled_drains(Arc::clone(&self.admin)));
        workers.start_graceful("retention", self.retention.clone().run());
        workers.start("customer-reports", send_reports(Arc::clone(&self.admin)));
        workers.start("address-notifications", announcement::run(self.path.mailer.clone()));
        self.admin.health.clone().start(workers);
    }

    /// Starts a worker for each listener.
    fn serve(&self, listeners: Listeners, workers: &Supervisor) {
        let (OwnHost { cluster, limits, .. }, stop) = (&self.path.host, &workers.stop);
        let health = Health {
            monitor: self.admin.health.clone(),
            draining: stop.clone(),
            serving: self.mx.serving.clone(),
            cluster: cluster.clone(),
        };
        let serve_pages = |endpoint, pages| {
            public::serve_public(endpoint, pages, health.clone(), Arc::clone(limits), stop.clone())
        };
        if let Some(listener) = listeners.http {
            let pages = self.site.clone().router();
            let networks = listeners.http_networks.clone();
            let endpoint = Endpoint { listener, networks, tls: None };
            workers.start_graceful("http-listener", serve_pages(endpoint, pages));
        }
        if let Some(listener) = listeners.console {
            let tls = self.console.https.then(|| Arc::clone(&self.tls));
            let mut networks = listeners.http_networks.clone();
            networks.proxies.extend(&self.console.proxies);
            let console = Console::new(Backend::new(Arc::clone(&self.admin)), self.console.clone());
            let endpoint = Endpoint { listener, networks, tls };
            workers.start_graceful(
                "console-listener",
                serve_pages(endpoint, console.router(self.logo.clone())),
            );
        }
        if let Some(listener) = listeners.metrics {
            let sources = Sources {
                health,
                cluster: cluster.clone(),
                deliveries: self.path.queue.clone(),
                policy: Arc::clone(&self.admin.policy),
                tls: Arc::clone(&self.tls),
                inbound: listeners.inbound.clone(),
            };
            let exempt = listeners.http_networks.exempt;
            workers.start_graceful(
                "metrics-listener",
                metrics::serve(listener, sources, exempt, Arc::clone(limits), stop.clone()),
            );
        }
        let admin = mxfleet_admin::serve(listeners.admin, Arc::clone(&self.admin), stop.clone());
        workers.start_graceful("admin-listener", async {
            if let Err(error) = idle(admin).await {
                tracing::error!(%error, "the admin socket has failed");
            }
        });
        let _inbound = listeners.inbound.enter();
        workers.start("load-shedding", self.admission.clone().run());
        for listener in listeners.smtp {
            let serving = connection::serve(listener, Arc::clone(&self.inbound), stop.clone());
            workers.start_graceful("smtp-listener", serving);
        }
    }

    /// Flushes the delivery log, the trace and the statistics. The first two time out if their
    /// readers or disks stall.
    async fn flush_logs(&self) {
        let timeout = self.path.host.limits.log_flush_timeout;
        let (log, trace) = (self.path.host.log.clone(), self.trace.clone());
        let stats = self.admin.stats.local().stats.clone();
        let flush = move || {
            log.flush(timeout);
            // Results witnessed for other hosts go into this host's trace, because their owners can
            // no longer be asked whether a replica has them.
            for owner in trace.witnessed_hosts().into_keys() {
                trace.settle_witnessed(owner, |_| false, Duration::ZERO);
            }
            if !trace.flush(timeout) {
                tracing::error!("cannot write the last records of the trace");
            }
            if let Err(error) = stats.close() {
                tracing::error!(%error, "cannot write the last counts of the statistics");
            }
        };
        if let Err(error) = tokio::task::spawn_blocking(flush).await {
            tracing::error!(%error, "cannot flush the logs");
        }
    }
}

/// Resets the supervisor's watchdog, if there is one, for as long as both runtimes run tasks.
async fn keep_alive(inbound: &Handle) -> Result<(), JoinError> {
    let Some(mut ticks) = supervisor::watchdog_interval().map(Ticks::new) else { return Ok(()) };
    while ticks.tick().await {
        inbound.spawn(async {}).await?;
        supervisor::notify_alive();
    }
    Ok(())
}

/// Waits for SIGTERM or SIGINT, and reloads the configuration on SIGHUP. Returns an error if a
/// worker exits, or if the cluster or the disk fails.
async fn wait_for_signal(
    node: &Node,
    signals: &mut Signals,
    workers: &Supervisor,
    file: &mut ConfigFile,
    renewal: &CertificateWatcher,
) -> anyhow::Result<()> {
    let OwnHost { cluster, spool, dns, log, .. } = &node.path.host;
    let mut disk_failure = std::pin::pin!(worker("disk-failure", spool.wait_for_failure()));
    let mut repaired_disk = std::pin::pin!(cluster.wait_for_repaired_disk());
    loop {
        tokio::select! {
            _ = signals.terminate.recv() => return Ok(()),
            _ = signals.interrupt.recv() => return Ok(()),
            _ = signals.hang_up.recv() => {
                supervisor::notify_reloading();
                file.reload(renewal, dns, &node.mx.dns_command, log);
                supervisor::notify_ready();
            }
            error = cluster.wait_for_fatal_error() => anyhow::bail!(PermanentError(error)),
            error = &mut disk_failure => anyhow::bail!(
                "the spool has failed ({error}); exiting, so that other hosts deliver its mail"
            ),
            error = &mut repaired_disk => anyhow::bail!(
                "the disk works again after an error that has stopped Raft ({error}); exiting, so \
                 that the node is started again"
            ),
            name = workers.wait_for_exit() => anyhow::bail!("the worker {name} has exited"),
        }
    }
}

/// Ends the process once a write to the spool has hung for `limit`, because other hosts take over
/// no mail while this one answers them. An orderly shutdown would wait for that write.
async fn exit_if_disk_hangs(spool: Spool, limit: Duration) {
    while spool.busy_for() < limit {
        tick(HANG_CHECK_INTERVAL).await;
    }
    tracing::error!(
        "a write to the spool has hung for {} seconds (limits.disk_hang_timeout); exiting, so that \
         other hosts deliver the mail of this one",
        limit.as_secs()
    );
    tokio::time::sleep(EXIT_LOG_DELAY).await;
    std::process::exit(1);
}
