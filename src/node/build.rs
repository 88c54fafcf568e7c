//! The composition root: the only place that knows all stages and connects them.

use std::sync::Arc;
use std::time::Instant;

use anyhow::Context as _;
use mxfleet_admin::Admin;
use mxfleet_admin::audit::Recorder;
use mxfleet_admin::backend::Backend;
use mxfleet_admin::desired::Drafts;
use mxfleet_admin::domains::UncountedHandler;
use mxfleet_admin::queue::{CustomerMailHandler, QueueHandler, etrn_forwarder};
use mxfleet_admin::quotas::Quotas;
use mxfleet_admin::reports::DigestHandler;
use mxfleet_admin::trace::{SEARCHES_MAX, TraceHandler};
use mxfleet_admin::turns::Turns;
use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::{self, Config, ConsoleAccess};
use mxfleet_base::resolver::Dns;
use mxfleet_base::store::Store;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Target};
use mxfleet_cluster::Cluster;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::client::{Client, Roots};
use mxfleet_delivery::route::{HostIdentity, LoopAddresses, Router, interface_addresses};
use mxfleet_delivery::worker::{CrashCounts, QueueManager};
use mxfleet_fleet::known_networks::NetworkKeeper;
use mxfleet_fleet::peers::QueryAll;
use mxfleet_fleet::stats::StatsHandler;
use mxfleet_fleet::trace_log::TraceReplicator;
use mxfleet_inbound::callout::Callout;
use mxfleet_inbound::connection::{self, Admission, Inbound, OnAccepted, TlsIdentity};
use mxfleet_inbound::filter::Filters;
use mxfleet_inbound::policy::{GuessLimiter, Policy, RejectionMonitor};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_reports::bounce::Notifier;
use mxfleet_reports::bounce::verp::{ProcessedBounces, VerpReceiver, VerpRecords};
use mxfleet_reports::trace::Trace;
use mxfleet_service::customers::links::Links;
use mxfleet_service::customers::mail::Templates;
use mxfleet_service::doctor::{self, Doctor};
use mxfleet_service::health::{HealthChecker, ListenAddresses, Monitor};
use mxfleet_service::mail_path::{self, MailPath};
use mxfleet_service::mx::{MxControllers, TrafficMeter};
use mxfleet_service::operators::inbox::Inbox;
use mxfleet_service::operators::local::LocalMail;
use mxfleet_service::probe::{Prober, Probes};
use mxfleet_service::retention::Retention;
use mxfleet_spool::{Queued, Recovered, Spool};
use mxfleet_util::Clock;
use mxfleet_web::Logo;
use mxfleet_web::site::Site;

use super::last_exit;
use super::reload::{ConfigFile, load_certificates};
use super::stores::{open_stats, open_trace};

/// All components of a node, connected to each other but not yet started.
pub(super) struct Node {
    pub(super) path: MailPath,
    pub(super) verp: Arc<VerpReceiver>,
    pub(super) inbound: Arc<Inbound<Spool>>,
    pub(super) admission: Admission,
    pub(super) trace_log: TraceReplicator,
    pub(super) networks: NetworkKeeper,
    pub(super) blacklist: EventRecorder,
    pub(super) admin: Arc<Admin>,
    pub(super) tls: Arc<TlsIdentity>,
    pub(super) console: ConsoleAccess,
    pub(super) logo: Logo,
    pub(super) trace: Trace,
    pub(super) mx: MxControllers,
    pub(super) site: Site,
    pub(super) retention: Retention,
}

impl Node {
    #[expect(clippy::too_many_lines, reason = "the one place that connects all stages")]
    pub(super) fn build(
        config: &Config,
        file: &ConfigFile,
        cluster: Cluster,
        dns: Dns,
        spool: Spool,
        recovered: &Recovered,
    ) -> anyhow::Result<Self> {
        let config::Node { name, hostname, data_dir, .. } = &config.node;
        let (limits, roots) = (Arc::new(config.limits.clone()), Roots::configured(config));
        let fleet = cluster.clone();
        let clock: Clock = Arc::new(move || fleet.settled_time(wall_time()));
        let stats = open_stats(data_dir, &cluster, &limits);
        let trace = open_trace(data_dir, &limits).context("cannot write the trace")?;
        let store = Store::new(data_dir.join("store"), Arc::clone(&clock), &limits);
        let returns = VerpRecords::open(&data_dir.join("returns"), Arc::clone(&clock));
        let log = delivery_log(config)?
            .with_observer(Arc::new(trace.clone()))
            .with_observer(stats.observer());
        let (mx_port, own) = (config.delivery.mx_port, host_identity(config));
        let router = Router::new(cluster.clone(), dns.clone(), own.clone(), mx_port, &limits)
            .with_verification(config.delivery.verify_domains);
        let tls = Arc::new(TlsIdentity::load(hostname, &[])?);
        load_certificates(config, &tls);
        let client = Client::new(hostname.clone(), Arc::clone(&limits), &roots)?
            .with_certificate(tls.client_certificate())
            .with_resolver(dns.clone())
            .with_source_addresses(cluster.clone())
            .with_login(config.smarthost.clone())
            .with_store(store.clone())
            .with_loop_detector(router.clone());
        let authenticator =
            Authenticator::new(cluster.clone(), dns.clone(), hostname, Arc::clone(&limits));
        let filters = Filters::new(
            cluster.clone(),
            dns.clone(),
            authenticator.clone(),
            hostname,
            Arc::clone(&limits),
        );
        let host = OwnHost {
            id: cluster.node_id().unwrap_or_default(),
            name: name.clone(),
            hostname: hostname.clone(),
            data_dir: data_dir.clone(),
            limits: Arc::clone(&limits),
            is_paused: config.delivery.paused,
            cluster: cluster.clone(),
            spool,
            log,
            dns,
            router: router.clone(),
            client: client.clone(),
        };

        let (blacklist, known) = (EventRecorder::new(host.id, &limits), KnownNetworks::default());
        let networks = NetworkKeeper::new(cluster.clone(), name, known.clone(), store.clone());
        let notifier = Arc::new(Notifier::new(&host, authenticator.clone(), trace.clone()));
        let inbox = Arc::new(Inbox::new(Arc::clone(&notifier), Arc::clone(&limits)));
        let verp = Arc::new(VerpReceiver {
            notifier,
            records: returns.clone(),
            bounces: ProcessedBounces::new(store),
            blacklist: blacklist.clone(),
            router: router.clone(),
            limits: Arc::clone(&limits),
        });
        let local = LocalMail { inbox: Arc::clone(&inbox), verp: Arc::clone(&verp) };
        let last_exit = last_exit::read_and_reset(&data_dir.join("last-exit"));
        let path = MailPath::build(
            &host,
            mail_path::handlers(local, known.clone()),
            Arc::new(trace.clone()),
            CrashCounts::open(&data_dir.join("crashes"), last_exit),
            Templates { dir: config.template_dir.clone() },
            recovered,
        );
        let MailPath { queue, copies, mailer, .. } = path.clone();

        let trace_log =
            TraceReplicator::new(cluster.clone(), trace.clone(), stats.clone(), host.id);
        let retention = Retention {
            cluster: cluster.clone(),
            trace: trace.clone(),
            stats: stats.clone(),
            queue: queue.clone(),
            copies: copies.clone(),
            returns,
            clock,
        };
        let prober = Prober::new(&host, &roots, config.delivery.allow_loopback_routes)?;
        let probes = Probes::new(cluster.clone(), name, prober);
        let policy = Arc::new(build_policy(&path, &blacklist));
        let admission = Admission::new(known, config.smtp.exempt_networks.clone());
        let mx = MxControllers::new(
            config,
            &path,
            Arc::clone(&tls),
            blacklist.clone(),
            trace_log.clone(),
        )?;
        let health = Monitor::new(HealthChecker {
            host: host.clone(),
            filters: filters.clone(),
            copies: copies.clone(),
            admission: admission.clone(),
            policy: Arc::clone(&policy),
            listening: ListenAddresses {
                listeners: own.listeners.clone(),
                interfaces: own.addresses.clone(),
            },
            client: Client::new(hostname.clone(), Arc::clone(&limits), &roots)?,
            configuration: file.checker(),
            results: Default::default(),
        });
        let queues = QueueHandler {
            host: name.to_owned(),
            queue: queue.clone(),
            copies: copies.clone(),
            is_paused: host.is_paused,
        };
        let queues = QueryAll::new(cluster.clone(), name, queues);
        let inbound = connection::Parts {
            policy: Arc::clone(&policy),
            authenticator: authenticator.clone(),
            filters: filters.clone(),
            intake: host.spool.clone(),
            accepted: on_accepted(queue.clone(), inbox, mx.traffic.clone()),
            tls: Arc::clone(&tls),
            unlimited_networks: config.smtp.exempt_networks.clone(),
            admission: admission.clone(),
            proxies: config.smtp.proxies.clone(),
            retry: etrn_forwarder(queues.clone()),
            serving: mx.serving.clone(),
        };
        let inbound = Arc::new(Inbound::new(&host, inbound));
        let traces = TraceHandler {
            cluster: cluster.clone(),
            node: name.clone(),
            trace: trace.clone(),
            queue: queue.clone(),
            copies: copies.clone(),
            trace_log: trace_log.clone(),
            turns: Turns::new(SEARCHES_MAX),
        };
        let traces = QueryAll::new(cluster.clone(), name, traces);
        let stats = StatsHandler { cluster: cluster.clone(), stats, queue: queue.clone() };
        let stats = QueryAll::new(cluster.clone(), name, stats);

        let customer_mail =
            CustomerMailHandler { host: host.id, queue: queue.clone(), trace: trace.clone() };
        let doctor = doctor::Parts {
            host,
            health: health.clone(),
            tls: Arc::clone(&tls),
            prober: probes.local().clone(),
            authenticator,
        };
        let admin = Arc::new(Admin {
            node: name.clone(),
            console: config.console.as_ref().map(|console| console.url(&config.node.hostname)),
            uncounted: QueryAll::new(cluster.clone(), name, UncountedHandler(queue.clone())),
            queues,
            trace: traces,
            stats,
            customer_mail: QueryAll::new(cluster.clone(), name, customer_mail),
            digests: QueryAll::new(cluster.clone(), name, DigestHandler(queue.clone())),
            links: Links::new(cluster.clone(), mailer.clone()),
            quotas: Quotas::new(&limits),
            own: Arc::new(own),
            health,
            doctor: Doctor::new(cluster.clone(), name, doctor::Examiner::new(doctor)),
            surveyor: mx.surveyor.clone(),
            mta_sts: mx.mta_sts.clone(),
            mailer,
            policy,
            filters,
            deliveries: queue,
            copies,
            router,
            client,
            cluster: cluster.clone(),
            blacklist: blacklist.clone(),
            probes,
            retention: QueryAll::new(cluster.clone(), name, retention.clone()),
            audit: Recorder::new(cluster, name),
            drafts: Drafts::default(),
        });
        let logo = Logo::load(config.logo.as_ref());
        let site = Site::new(Backend::new(Arc::clone(&admin)), logo.clone());
        Ok(Self {
            path,
            verp,
            inbound,
            admission,
            trace_log,
            networks,
            blacklist,
            admin,
            tls,
            logo,
            console: config.console.clone().map(|console| console.access).unwrap_or_default(),
            trace,
            mx,
            site,
            retention,
        })
    }
}

/// Returns the callback that counts and queues each message once it is durable in the spool.
fn on_accepted(
    queue: QueueManager,
    inbox: Arc<Inbox>,
    traffic: TrafficMeter,
) -> OnAccepted<Queued> {
    Arc::new(move |queued: Queued| {
        traffic.count(&queued.envelope);
        inbox.count(&queued.envelope);
        queue.accept(queued);
    })
}

/// Returns this host's names and addresses, by which the router recognizes routing loops.
fn host_identity(config: &Config) -> HostIdentity {
    HostIdentity {
        names: [config.node.hostname.clone()].into(),
        addresses: interface_addresses(),
        listeners: config.smtp.listen.clone(),
        allow_loopback: config.delivery.allow_loopback_routes,
        allowed: config.delivery.allowed_addresses(),
        protocols: config.delivery.inet_protocols,
        aliases: LoopAddresses::default(),
    }
}

/// Creates the recipient policy, which asks customers' servers and watches the queue.
fn build_policy(path: &MailPath, blacklist: &EventRecorder) -> Policy {
    let OwnHost { cluster, hostname, limits, .. } = path.host.clone();
    let queue = path.queue.clone();
    let guesses = GuessLimiter::new(&limits, Box::new(move |to| queue.queued_guesses(to)));
    let monitor = RejectionMonitor::new(limits.rejections_window, Instant::now());
    let queue = path.queue.clone();
    let callout = Callout::new(
        &path.host,
        blacklist.observations(),
        Arc::new(move |to| queue.is_failing(to)),
    );
    Policy::new(cluster, vec![hostname])
        .with_monitor(monitor)
        .with_callout(callout)
        .with_guesses(guesses)
}

fn delivery_log(config: &Config) -> anyhow::Result<DeliveryLog> {
    let target = match &config.log.deliveries {
        None => Target::Stream(Box::new(std::io::stdout())),
        Some(path) => Target::File(path.clone()),
    };
    let log = DeliveryLog::start(
        config.log.format,
        &config.node.name,
        target,
        config.limits.log_lines_max,
    )?;
    Ok(log.with_limits(&config.limits, &config.node.data_dir.join("spool"))?)
}
