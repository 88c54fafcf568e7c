//! The metrics listener. Gauges are read at each scrape.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::future::BoxFuture;
use ipnet::IpNet;
use mxfleet_base::config::Limits;
use mxfleet_base::share::limited;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::{Cluster, Difference, Gauges};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_inbound::connection::TlsIdentity;
use mxfleet_inbound::policy::Policy;
use mxfleet_service::health::{HostHealth, Problem, Severity};
use mxfleet_state::hosts::{Host, HostState};
use mxfleet_util::workers::times_without_progress;
use mxfleet_util::{CLUSTER_VERSION, UnixTime};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

use super::listener;
use super::public::Health;

/// The most incidents that get a time series. With more, the cause is unlikely to be customers'
/// servers, and other alerts fire.
const INCIDENT_SERIES_MAX: usize = 50;
/// The most poison messages that get a time series. Further ones appear when these are removed.
const POISON_SERIES_MAX: usize = 20;

/// The components of the node that a metrics scrape reads its gauges from.
pub struct Sources {
    /// The health checks, which show whether this host accepts mail.
    pub health: Health,
    /// The source of the gauges about Raft and the replicated state.
    pub cluster: Cluster,
    pub deliveries: QueueManager,
    /// The recipient policy, which monitors the rate of rejections.
    pub policy: Arc<Policy>,
    /// The SMTP certificates, for the gauge of their expiry.
    pub tls: Arc<TlsIdentity>,
    /// The runtime of inbound SMTP sessions.
    pub inbound: Handle,
}

struct Scrapes {
    sources: Sources,
    /// A lock that allows one scrape at a time, so that the values of concurrent scrapes do not
    /// mix.
    one: Mutex<()>,
}

/// Serves `/metrics` and the health checks until `stop` is canceled. The per-network connection
/// limit does not apply to `exempt` networks.
pub fn serve(
    listener: TcpListener,
    sources: Sources,
    exempt: Vec<IpNet>,
    limits: Arc<Limits>,
    stop: CancellationToken,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        mxfleet_fleet::raft_metrics::create_series();
        let health = sources.health.clone().router();
        let scrapes = Arc::new(Scrapes { sources, one: Mutex::default() });
        let router = Router::new().route("/metrics", get(answer)).with_state(scrapes).merge(health);
        listener::serve(listener, None, router, listener::rules(&limits, exempt), &limits, stop)
            .await;
    })
}

async fn answer(State(scrapes): State<Arc<Scrapes>>) -> Response {
    let rendered = {
        let _one = scrapes.one.lock();
        scrapes.sources.update_gauges();
        METRICS.render()
    };
    match rendered {
        Ok(text) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text)
            .into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

impl Sources {
    /// Refreshes every gauge that its own component does not keep up to date.
    fn update_gauges(&self) {
        METRICS.ready.set(self.health.is_ready().into());
        METRICS.spool_writable.set(self.deliveries.spool().is_writable().into());
        self.update_health_gauges();
        METRICS.time_seconds.set((wall_time() - UnixTime::EPOCH).as_secs_f64());
        self.update_queue_gauges();
        self.update_rejection_gauges();
        for (reason, count) in self.cluster.peers_refused() {
            let counter = METRICS.cluster_peers_refused_total.with_label_values(&[reason]);
            counter.inc_by(count.saturating_sub(counter.get()));
        }
        METRICS.raft_stopped.set(self.cluster.raft_failure().is_some().into());
        if let Ok(gauges) = self.cluster.gauges() {
            update_cluster_gauges(&gauges);
        }
        if let Some(ends) = self.tls.earliest_expiry() {
            METRICS.certificate_expiry_timestamp_seconds.with_label_values(&["smtp"]).set(ends);
        }
        let state = self.cluster.view();
        update_mx_gauges(&state, wall_time());
        METRICS.share_reached.reset();
        for (resource, party) in limited::recent() {
            let labels = [resource.as_str(), &party.name(&state)];
            METRICS.share_reached.with_label_values(&labels).set(1);
        }
        METRICS.worker_stalled.reset();
        for (worker, time) in times_without_progress() {
            let is_stalled = time >= self.deliveries.limits().worker_stall_timeout;
            METRICS.worker_stalled.with_label_values(&[worker]).set(is_stalled.into());
        }
        update_runtime_gauges("main", &Handle::current());
        update_runtime_gauges("inbound", &self.inbound);
    }

    fn update_health_gauges(&self) {
        let HostHealth { problems, is_shedding_load, attacked_domains } =
            self.health.monitor.own_health();
        METRICS.smtp_shedding_load.set(is_shedding_load.into());
        METRICS.domain_under_attack.reset();
        for domain in attacked_domains {
            METRICS.domain_under_attack.with_label_values(&[domain]).set(1);
        }
        let is_paused = problems.iter().any(|problem| problem.severity == Severity::Paused);
        METRICS.delivery_paused.set(is_paused.into());
        METRICS.host_problem.reset();
        for Problem { check, severity, .. } in problems {
            METRICS.host_problem.with_label_values(&[check.as_str(), severity.as_str()]).set(1);
        }
    }

    fn update_queue_gauges(&self) {
        let gauges = self.deliveries.gauges();
        METRICS.spool_recipients.set(to_i64(gauges.recipients));
        METRICS.spool_oldest_message_age_seconds.set(to_i64(gauges.oldest_seconds));
        let destinations = gauges.destinations;
        METRICS.destinations.set(to_i64(destinations.all as u64));
        METRICS.destinations_throttled.set(to_i64(destinations.throttled as u64));
        METRICS.destinations_stalled.set(to_i64(destinations.stalled as u64));
        METRICS.spool_poison_message.reset();
        for id in self.deliveries.poison_ids().iter().take(POISON_SERIES_MAX) {
            METRICS.spool_poison_message.with_label_values(&[id.to_string()]).set(1);
        }
        self.update_incident_gauges();
    }

    fn update_incident_gauges(&self) {
        let (state, now) = (self.cluster.view(), self.cluster.clock(wall_time()).agreed());
        let mut incidents = state.incidents().open(now);
        incidents.sort_by_key(|incident| incident.since);
        METRICS.customer_server_problem_seconds.reset();
        for incident in incidents.iter().take(INCIDENT_SERIES_MAX) {
            let (kind, cause) = (incident.kind.as_str(), incident.cause.as_str());
            let labels = &[incident.customer, &incident.route.name, kind, cause];
            let seconds = (now.time() - incident.since).as_secs();
            let gauge = METRICS.customer_server_problem_seconds.with_label_values(labels);
            gauge.set(to_i64(seconds));
        }
        METRICS.incidents.set(to_i64(incidents.len() as u64));
    }

    fn update_rejection_gauges(&self) {
        let monitor = self.policy.monitor();
        for change in monitor.compare(Instant::now()) {
            let (domain, accepted, refused) = (&change.domain, change.accepted, change.rejected);
            if change.is_abnormal {
                tracing::warn!(domain, accepted, refused, "valid recipients are suddenly rejected");
            } else {
                tracing::info!(domain, accepted, refused, "rejections are normal again");
            }
        }
        METRICS.domains_rejected_abnormally.set(to_i64(monitor.abnormal_count() as u64));
    }
}

fn update_mx_gauges(state: &mxfleet_state::State, now: UnixTime) {
    METRICS
        .mx_names_without_certificate
        .set(to_i64(state.certificates().uncertified_names(now).count() as u64));
    METRICS.certificates_stuck.set(to_i64(state.certificates().stuck(now).count() as u64));
    METRICS.mx_names_orphaned.set(to_i64(state.names().orphaned(now).count() as u64));
    METRICS.customers_on_one_host.set(to_i64(state.names().customers_on_one_host().len() as u64));
    METRICS.mx_names_overdue.set(to_i64(state.names().overdue(now).count() as u64));
    METRICS
        .migration_overdue_customers
        .set(to_i64(state.migrations().overdue_customers(now) as u64));
    METRICS.drains_overdue.set(to_i64(drains_late(state, now)));
}

fn drains_late(state: &mxfleet_state::State, now: UnixTime) -> u64 {
    let is_late = |host: &&Host| match &host.state {
        HostState::Draining(drain) => drain.is_late(now),
        HostState::InService | HostState::Retired { .. } => false,
    };
    state.hosts().iter().filter(is_late).count() as u64
}

fn update_cluster_gauges(gauges: &Gauges) {
    METRICS.raft_has_leader.set(gauges.has_leader.into());
    METRICS.raft_is_leader.set(gauges.is_leader.into());
    METRICS.raft_snapshot_failing.set(gauges.is_snapshot_failing.into());
    METRICS.cluster_version.set(gauges.cluster_version.unwrap_or(CLUSTER_VERSION).into());
    METRICS.cluster_version_supported.set(CLUSTER_VERSION.into());
    METRICS.raft_term.set(to_i64(gauges.term));
    METRICS.raft_last_log_index.set(to_i64(gauges.last_log_index));
    METRICS.raft_applied_index.set(to_i64(gauges.applied_index));
    METRICS.raft_log_bytes.set(to_i64(gauges.log_bytes));
    for (role, count) in [("voter", gauges.voters), ("learner", gauges.learners)] {
        METRICS.raft_members.with_label_values(&[role]).set(to_i64(count as u64));
    }
    // If no quorum has confirmed the state since the start, the state counts as old as the process.
    let process = METRICS.process_age();
    METRICS.cluster_state_age_seconds.set(gauges.state_age.unwrap_or(process).as_secs_f64());
    if let Some(ends_at) = gauges.certificate_ends_at {
        let ends = METRICS.certificate_expiry_timestamp_seconds.with_label_values(&["cluster"]);
        ends.set(to_i64(ends_at.secs()));
    }
    METRICS.cluster_state_differs.reset();
    for host in &gauges.differing_hosts {
        let status = match host.difference {
            Difference::Differs => "differs",
            Difference::Replaced => "replaced",
        };
        METRICS.cluster_state_differs.with_label_values(&[host.name.as_str(), status]).set(1);
    }
    // The series are reset, so that hosts that have left the fleet disappear.
    METRICS.raft_peer_lag_entries.reset();
    METRICS.raft_peer_round_trip_seconds.reset();
    for peer in &gauges.peers {
        let name = &[peer.name.as_str()];
        if let Some(lag) = peer.lag_entries {
            METRICS.raft_peer_lag_entries.with_label_values(name).set(to_i64(lag));
        }
        if let Some(round_trip) = peer.round_trip {
            let gauge = METRICS.raft_peer_round_trip_seconds.with_label_values(name);
            gauge.set(round_trip.as_secs_f64());
        }
    }
}

fn update_runtime_gauges(name: &str, runtime: &Handle) {
    let runtime = runtime.metrics();
    let workers = runtime.num_workers();
    METRICS.runtime_workers.with_label_values(&[name]).set(to_i64(workers as u64));
    METRICS.runtime_tasks.with_label_values(&[name]).set(to_i64(runtime.num_alive_tasks() as u64));
    METRICS
        .runtime_queued_tasks
        .with_label_values(&[name])
        .set(to_i64(runtime.global_queue_depth() as u64));
    let busy: f64 =
        (0..workers).map(|worker| runtime.worker_total_busy_duration(worker).as_secs_f64()).sum();
    let counter = METRICS.runtime_busy_seconds_total.with_label_values(&[name]);
    counter.inc_by((busy - counter.get()).max(0.0));
}

fn to_i64(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}
