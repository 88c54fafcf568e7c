//! The composition root: the only place that knows all stages and connects them.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use mxfleet_admin::Admin;
use mxfleet_admin::audit::Recorder;
use mxfleet_admin::backend::Backend;
use mxfleet_admin::desired::Drafts;
use mxfleet_admin::domains::UncountedHandler;
use mxfleet_admin::queue::{CustomerMailHandler, QueueHandler, etrn_forwarder};
use mxfleet_admin::quotas::Quotas;
use mxfleet_admin::trace::{SEARCHES_MAX, TraceHandler};
use mxfleet_admin::turns::Turns;
use mxfleet_base::authentication::Authenticator;
use mxfleet_base::config::{Config, ConsoleAccess, Limits, LogFormat};
use mxfleet_base::resolver::Dns;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_base::system::public_address::AllowedAddresses;
use mxfleet_base::telemetry::delivery_log::{DeliveryLog, Format, Target};
use mxfleet_cluster::Cluster;
use mxfleet_delivery::client::{self, Client, Roots};
use mxfleet_delivery::route::{HostIdentity, LoopAddresses, Router, interface_addresses};
use mxfleet_delivery::worker::{CrashCounts, QueueManager};
use mxfleet_fleet::JoinedCluster;
use mxfleet_fleet::copies::{self, Copies};
use mxfleet_fleet::known_networks::NetworkKeeper;
use mxfleet_fleet::peers::QueryAll;
use mxfleet_fleet::stats::StatsHandler;
use mxfleet_fleet::trace_log::TraceReplicator;
use mxfleet_inbound::callout::{self, Callout};
use mxfleet_inbound::connection::{self, Admission, Inbound, OnAccepted, Serving, TlsIdentity};
use mxfleet_inbound::filter::Filters;
use mxfleet_inbound::policy::{GuessLimiter, Policy, RejectionMonitor, SpoolShares};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_reports::trace::Trace;
use mxfleet_service::customers::links::Links;
use mxfleet_service::customers::mail::{Mailer, Templates};
use mxfleet_service::doctor::{self, Doctor};
use mxfleet_service::health::{self, ListenAddresses, Monitor};
use mxfleet_service::incidents::{self, Incidents};
use mxfleet_service::mx::{self, AcmeOptions, MxControllers, TrafficMeter};
use mxfleet_service::probe::{self, Prober, Probes};
use mxfleet_service::retention::Retention;
use mxfleet_spool::{Queued, Recovered, Spool};
use mxfleet_state::HostId;
use mxfleet_util::Clock;
use mxfleet_web::site::Site;

use super::delivery::{self, Delivery};
use super::files::acme_account_file;
use super::last_exit;
use super::reload::{ConfigFile, load_certificates};
use super::stores::{Stores, open_stats};

/// All components of a node, connected to each other but not yet started.
pub(super) struct Node {
    pub(super) cluster: Cluster,
    pub(super) spool: Spool,
    pub(super) inbound: Arc<Inbound<Spool>>,
    pub(super) admission: Admission,
    pub(super) copies: Copies,
    pub(super) trace_log: TraceReplicator,
    pub(super) networks: NetworkKeeper,
    pub(super) delivery: Delivery,
    pub(super) is_paused: bool,
    pub(super) blacklist: EventRecorder,
    pub(super) admin: Arc<Admin>,
    pub(super) tls: Arc<TlsIdentity>,
    pub(super) console: ConsoleAccess,
    pub(super) dns: Dns,
    pub(super) dns_command: mx::DnsCommand,
    pub(super) log: DeliveryLog,
    pub(super) trace: Trace,
    pub(super) node_id: HostId,
    pub(super) data_dir: PathBuf,
    pub(super) limits: Arc<Limits>,
    pub(super) serving: Serving,
    pub(super) mx: MxControllers,
    pub(super) incidents: Incidents,
    pub(super) site: Site,
    pub(super) retention: Retention,
}

impl Node {
    #[expect(clippy::too_many_lines, reason = "the one place that connects all stages")]
    pub(super) fn build(
        config: &Config,
        file: &ConfigFile,
        joined: JoinedCluster,
        spool: Spool,
        recovered: &Recovered,
    ) -> anyhow::Result<Self> {
        let JoinedCluster { cluster, node_id, dns } = joined;
        let limits = Arc::new(config.limits.clone());
        let hostname = &config.node.hostname;
        let fleet = cluster.clone();
        let clock: Clock = Arc::new(move || fleet.settled_time(wall_time()));
        let stats = open_stats(&config.node.data_dir, &cluster, &limits);
        let Stores { queue_clock, blacklist, trace, verp_records, store } =
            Stores::open(config, node_id, &spool, &limits, &cluster, Arc::clone(&clock))?;
        let parts = copies::Parts {
            cluster: cluster.clone(),
            spool: spool.clone(),
            node: node_id,
            dir: config.node.data_dir.join("copies"),
            trace: Arc::new(trace.clone()),
            ended_bytes_max: limits.ended_bytes_max,
        };
        let copies = Copies::new(parts, recovered);
        let trace_log =
            TraceReplicator::new(cluster.clone(), trace.clone(), stats.clone(), node_id);
        let log = delivery_log(config)?
            .with_observer(Arc::new(trace.clone()))
            .with_observer(stats.observer());
        let authenticator =
            Authenticator::new(cluster.clone(), dns.clone(), hostname, Arc::clone(&limits));
        let (mx_port, own) = (config.delivery.mx_port, host_identity(config));
        let router = Router::new(cluster.clone(), dns.clone(), own.clone(), mx_port, &limits)
            .with_verification(config.delivery.verify_domains);
        let tls = Arc::new(TlsIdentity::load(hostname, &[])?);
        load_certificates(config, &tls);
        let client =
            Client::new(hostname.clone(), Arc::clone(&limits), &root_certificates(config))?
                .with_certificate(tls.client_certificate())
                .with_resolver(dns.clone())
                .with_source_addresses(cluster.clone())
                .with_login(config.smarthost.clone())
                .with_store(store.clone())
                .with_loop_detector(router.clone());
        let (name, known) = (&config.node.name, KnownNetworks::default());
        let networks = NetworkKeeper::new(cluster.clone(), name, known.clone(), store.clone());
        let delivery = Delivery::new(delivery::Parts {
            spool: spool.clone(),
            cluster: cluster.clone(),
            router: router.clone(),
            client: client.clone(),
            authenticator: authenticator.clone(),
            hostname: hostname.clone(),
            blacklist: blacklist.clone(),
            verp_records: verp_records.clone(),
            store,
            known: known.clone(),
            holders: Arc::new(copies.clone()),
            crashes: open_crash_records(config),
            clock: queue_clock,
            trace: trace.clone(),
            log: log.clone(),
            limits: Arc::clone(&limits),
        });
        let queue = delivery.queue.clone();
        let retention = Retention {
            cluster: cluster.clone(),
            trace: trace.clone(),
            queue: queue.clone(),
            copies: copies.clone(),
            returns: verp_records,
            clock,
        };
        let probes = build_probes(config, &cluster, router.clone(), &dns)?;
        let callout =
            build_callout(client.clone(), &cluster, router.clone(), &queue, &blacklist, &limits);
        let policy = build_policy(&cluster, hostname, &limits, callout, queue.clone());
        let policy = Arc::new(policy);
        let admission = Admission::new(known, config.smtp.exempt_networks.clone());
        let serving = Serving::default();
        let mailer = Mailer {
            cluster: cluster.clone(),
            spool: spool.clone(),
            deliveries: queue.clone(),
            hostname: hostname.clone(),
            templates: Templates { dir: config.template_dir.clone() },
        };
        let incidents = Incidents::new(incidents::Parts {
            cluster: cluster.clone(),
            name: name.to_owned(),
            mailer: mailer.clone(),
            router: router.clone(),
            client: client.clone(),
        });
        let dns_command = mx::DnsCommand::new(config);
        let mta_sts = mx::mta_sts::Policies::new(cluster.clone(), dns.clone());
        let controllers = MxControllers::new(mx::MxParts {
            mta_sts: mta_sts.clone(),
            cluster: cluster.clone(),
            mailer: mailer.clone(),
            router: router.clone(),
            blacklist: blacklist.clone(),
            serving: serving.clone(),
            node: node_id,
            tsig_key_file: config.tsig_key_file.clone(),
            dns_command: dns_command.clone(),
            acme: AcmeOptions {
                ca_file: config.acme_ca_file.clone(),
                account_file: acme_account_file(config),
            },
            dns: dns.uncached(),
            https: client::verifying_tls_config(&root_certificates(config))?,
            allowed: allowed_addresses(config),
            tls: Arc::clone(&tls),
            copies: copies.clone(),
            trace_log: trace_log.clone(),
        });
        let filters = Filters::new(
            cluster.clone(),
            dns.clone(),
            Some(authenticator.clone()),
            hostname,
            Arc::clone(&limits),
        );
        let health = health::Parts {
            cluster: cluster.clone(),
            spool: spool.clone(),
            filters: filters.clone(),
            copies: copies.clone(),
            admission: admission.clone(),
            policy: Arc::clone(&policy),
            dns: dns.clone(),
            listening: ListenAddresses {
                listeners: own.listeners.clone(),
                interfaces: own.addresses.clone(),
            },
            client: Client::new(hostname.clone(), Arc::clone(&limits), &root_certificates(config))?,
            is_paused: config.delivery.paused,
            configuration: file.checker(),
        };
        let health = Monitor::new(name, health);
        let queues = QueueHandler {
            host: name.to_owned(),
            queue: queue.clone(),
            copies: copies.clone(),
            is_paused: config.delivery.paused,
        };
        let queues = QueryAll::new(cluster.clone(), name, queues);
        let inbound = Inbound::new(connection::Parts {
            hostname: hostname.clone(),
            limits: Arc::clone(&limits),
            policy: Arc::clone(&policy),
            authenticator: Some(authenticator.clone()),
            filters: Some(filters.clone()),
            intake: spool.clone(),
            accepted: on_accepted(delivery.clone(), controllers.traffic()),
            tls: Some(Arc::clone(&tls)),
            unlimited_networks: config.smtp.exempt_networks.clone(),
            admission: admission.clone(),
            proxies: config.smtp.proxies.clone(),
            retry: etrn_forwarder(queues.clone()),
            serving: serving.clone(),
            shares: Some(SpoolShares::new(cluster.clone(), spool.clone(), Arc::clone(&limits))),
            log: Some(log.clone()),
        });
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

        let doctor = doctor::Parts {
            health: health.clone(),
            tls: Arc::clone(&tls),
            router: router.clone(),
            prober: probes.local().clone(),
            authenticator,
            mailer: mailer.clone(),
            reserve_bytes: limits.disk_reserve_bytes,
        };
        let customer_mail =
            CustomerMailHandler { host: node_id, queue: queue.clone(), trace: trace.clone() };
        let admin = Arc::new(Admin {
            node: name.clone(),
            console: config.console.as_ref().map(|console| console.url(&config.node.hostname)),
            uncounted: QueryAll::new(cluster.clone(), name, UncountedHandler(queue.clone())),
            queues,
            trace: traces,
            stats,
            customer_mail: QueryAll::new(cluster.clone(), name, customer_mail),
            links: Links::new(cluster.clone(), mailer.clone()),
            quotas: Quotas::new(&limits),
            own: Arc::new(own),
            health,
            doctor: Doctor::new(cluster.clone(), name, doctor::Examiner::new(doctor)),
            surveyor: controllers.surveyor(),
            mta_sts,
            mailer,
            policy,
            filters,
            deliveries: queue,
            copies: copies.clone(),
            router,
            client,
            cluster: cluster.clone(),
            blacklist: blacklist.clone(),
            probes,
            retention: QueryAll::new(cluster.clone(), name, retention.clone()),
            audit: Recorder::new(cluster.clone(), name),
            drafts: Drafts::default(),
        });
        let site = Site::new(Backend::new(Arc::clone(&admin)));
        Ok(Self {
            cluster,
            spool,
            inbound: Arc::new(inbound),
            admission,
            copies,
            trace_log,
            networks,
            delivery,
            is_paused: config.delivery.paused,
            blacklist,
            admin,
            tls,
            console: config.console.clone().map(|console| console.access).unwrap_or_default(),
            dns,
            dns_command,
            log,
            trace,
            node_id,
            data_dir: config.node.data_dir.clone(),
            limits,
            serving,
            mx: controllers,
            incidents,
            site,
            retention,
        })
    }
}

/// Returns the callback that counts and queues each message once it is durable in the spool.
fn on_accepted(delivery: Delivery, traffic: TrafficMeter) -> OnAccepted<Queued> {
    Arc::new(move |queued: Queued| {
        traffic.count(&queued.envelope);
        delivery.inbox.count(&queued.envelope);
        delivery.queue.accept(queued);
    })
}

fn build_callout(
    client: Client,
    cluster: &Cluster,
    router: Router,
    queue: &QueueManager,
    blacklist: &EventRecorder,
    limits: &Arc<Limits>,
) -> Callout {
    let queue = queue.clone();
    Callout::new(callout::Parts {
        view: Arc::new(cluster.clone()),
        router,
        client,
        observations: blacklist.observations(),
        is_failing: Arc::new(move |to| queue.is_failing(to)),
        limits: Arc::clone(limits),
    })
}

fn build_probes(
    config: &Config,
    cluster: &Cluster,
    router: Router,
    dns: &Dns,
) -> anyhow::Result<Probes> {
    let prober = Prober::new(probe::ProberParts {
        cluster: cluster.clone(),
        router,
        dns: dns.clone(),
        hostname: &config.node.hostname,
        limits: &config.limits,
        roots: &root_certificates(config),
        allow_loopback: config.delivery.allow_loopback_routes,
    })?;
    Ok(Probes::new(cluster.clone(), &config.node.name, prober))
}

/// Returns this host's names and addresses, by which the router recognizes routing loops.
fn host_identity(config: &Config) -> HostIdentity {
    HostIdentity {
        names: [config.node.hostname.clone()].into(),
        addresses: interface_addresses(),
        listeners: config.smtp.listen.clone(),
        allow_loopback: config.delivery.allow_loopback_routes,
        allowed: allowed_addresses(config),
        protocols: config.delivery.inet_protocols,
        aliases: LoopAddresses::default(),
    }
}

fn allowed_addresses(config: &Config) -> AllowedAddresses {
    let networks = config.delivery.allowed_networks.clone();
    AllowedAddresses { networks, is_test: config.delivery.allow_loopback_routes }
}

fn build_policy(
    cluster: &Cluster,
    hostname: &str,
    limits: &Limits,
    callout: Callout,
    queue: QueueManager,
) -> Policy {
    let guesses = GuessLimiter::new(limits, Box::new(move |to| queue.queued_guesses(to)));
    let monitor = RejectionMonitor::new(limits.rejections_window, Instant::now());
    let policy = Policy::new(cluster.clone(), vec![hostname.to_owned()]);
    policy.with_monitor(monitor).with_callout(callout).with_guesses(guesses)
}

fn root_certificates(config: &Config) -> Roots {
    config.delivery.ca_file.clone().map_or(Roots::System, Roots::File)
}

fn delivery_log(config: &Config) -> anyhow::Result<DeliveryLog> {
    let format = match config.log.format {
        LogFormat::Text => Format::Text,
        LogFormat::Json => Format::Json,
    };
    let target = match &config.log.deliveries {
        None => Target::Stream(Box::new(std::io::stdout())),
        Some(path) => Target::File(path.clone()),
    };
    let log = DeliveryLog::start(format, &config.node.name, target, config.limits.log_lines_max)?;
    Ok(log.with_limits(&config.limits, &config.node.data_dir.join("spool"))?)
}

fn open_crash_records(config: &Config) -> CrashCounts {
    let dir = &config.node.data_dir;
    CrashCounts::open(&dir.join("crashes"), last_exit::read_and_reset(&dir.join("last-exit")))
}
