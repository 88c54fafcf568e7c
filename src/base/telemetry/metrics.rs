//! Declares all Prometheus metrics of a node.
//!
//! **Invariant:** labels have few possible values: no addresses, IPs or IDs. `peer` is a host of
//! the fleet. The metrics that name customers and domains, so that operators know whom to call,
//! are limited to a few series (`http/metrics.rs`).

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use prometheus::{
    CounterVec, Gauge, GaugeVec, Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec,
    IntGauge, IntGaugeVec, Opts, Registry,
};

/// The metrics of this process.
pub static METRICS: LazyLock<Metrics> = LazyLock::new(Metrics::new);

/// Maps the kind of a metric in `declare!` to its Prometheus type.
macro_rules! kind {
    (counter) => {
        IntCounter
    };
    (counters) => {
        IntCounterVec
    };
    (seconds_counters) => {
        CounterVec
    };
    (gauge) => {
        IntGauge
    };
    (gauges) => {
        IntGaugeVec
    };
    (seconds) => {
        Gauge
    };
    (seconds_by) => {
        GaugeVec
    };
    (histogram) => {
        Histogram
    };
    (histograms) => {
        HistogramVec
    };
}

/// Declares a metric by its name without `mxfleet_`, kind, labels or buckets, and help text.
macro_rules! declare {
    ($($name:ident: $kind:ident($($more:expr),*), $help:literal;)*) => {
        /// The metrics of a node. A field has the metric's name without `mxfleet_`.
        #[derive(Debug)]
        pub struct Metrics {
            registry: Registry,
            started: Instant,
            $(#[doc = $help] pub $name: kind!($kind),)*
        }

        /// All metric names; histograms add `_bucket`, `_sum` and `_count`.
        pub const NAMES: &[&str] = &[$(concat!("mxfleet_", stringify!($name))),*];

        impl Metrics {
            fn new() -> Self {
                let registry = Registry::new();
                let metrics = Self {
                    $($name: $kind(&registry, stringify!($name), $help $(, $more)*),)*
                    started: Instant::now(),
                    registry,
                };
                let build = &[env!("CARGO_PKG_VERSION"), REVISION];
                metrics.build_info.with_label_values(build).set(1);
                metrics.config_last_reload_successful.set(1);
                metrics
            }
        }
    };
}

/// The source revision that this program was built from.
const REVISION: &str = match option_env!("MXFLEET_REVISION") {
    Some(revision) => revision,
    None => "unknown",
};

declare! {
    // Incoming mail.
    smtp_connections_total: counters(&["result"]),
        "SMTP connections by result: accepted, busy (no session free), network_busy (too many from \
         one network), shed (no processor time left), replaced (closed for a new client), \
         early_talker, bad_proxy (a PROXY header is missing, invalid or not trusted)";
    smtp_shedding_load: gauge(),
        "1 if this node has turned clients away in the last 30 seconds, for lack of processor time \
         or of sessions";
    smtp_sessions: gauge(), "Open SMTP sessions";
    smtp_replies_total: counters(&["code"]), "SMTP replies sent, by code";
    smtp_transaction_duration_seconds: histogram(TRANSACTION_BUCKETS),
        "Time from MAIL to the reply to the end of data";
    tls_handshakes_total: counters(&["direction", "version", "result"]),
        "TLS handshakes by direction (in, out), version and result (ok, failed)";
    message_size_bytes: histogram(SIZE_BUCKETS), "Size of accepted messages";
    policy_decisions_total: counters(&["check", "decision"]),
        "Recipients by decision (accept, reject) and the check that made it";
    domains_rejected_abnormally: gauge(),
        "Domains that had mail accepted until recently and have nearly all of it rejected now; the \
         log names them";
    share_reached: gauges(&["resource", "party"]),
        "1 for each party that was refused a resource, or has waited for it, in the last two \
         minutes, because it has its share. At most 10 are listed for each resource";
    domain_under_attack: gauges(&["domain"]),
        "1 for each domain whose unknown recipients this node has deferred in the last two minutes, \
         because its server rejects most of them. At most 50 are listed";
    ready: gauge(), "1 if this node accepts mail, as /readyz reports";
    host_problem: gauges(&["check", "health"]),
        "1 for each problem of this host, by check (port, disk, filter, resolver, copies, \
         delivery, cluster, configuration, network) and by its effect on the health (failing, paused, \
         degraded)";

    // The spool.
    spool_messages: gauges(&["state"]), "Messages in the spool by state: queued, held, quarantined, corrupt";
    spool_kept_messages: gauge(), "Messages that have failed, and are kept";
    spool_kept_copies: gauge(), "Copies of other hosts' failed and quarantined messages";
    kept_evicted_total: counter(),
        "Failed and quarantined messages that were deleted early, because of `kept_bytes_max`";
    quarantine_skipped_total: counter(),
        "Rejected messages that were not kept, because of overload, a flood or the disk";
    spool_poison_message: gauges(&["id"]),
        "1 for each of the 20 oldest messages that are held because they ended a node three times";
    spool_recipients: gauge(), "Recipients that still have to be delivered to";
    spool_oldest_message_age_seconds: gauge(), "Age of the oldest message in the spool";
    spool_bytes: gauge(), "Size of the spool's segment files";
    spool_free_bytes: gauge(), "Free space on the spool's file system";
    spool_reserve_bytes: gauge(), "Free space below which no mail is accepted";
    spool_shares_full: gauge(),
        "Parties whose queued mail has used up their share of the spool; `share_reached` names them";
    spool_free_inodes: gauge(), "Free inodes on the spool's file system";
    spool_inodes: gauge(), "Inodes on the spool's file system; 0 if it has no limit";
    spool_writable: gauge(), "1 if the spool can store mail, 0 if its disk is full or failing";
    spool_fsync_duration_seconds: histogram(SYNC_BUCKETS), "Duration of a sync of the spool";
    spool_fsync_errors_total: counter(), "Failed syncs of the spool";
    spool_corrupt_records_total: counter(),
        "Spool records that had a wrong checksum, or could not be read";
    spool_torn_tails_total: counter(), "Incomplete records removed from the spool at startup";

    // Outgoing mail.
    delivery_paused: gauge(), "1 if this node was started with the option delivery.paused";
    delivery_attempts_total: counters(&["outcome", "reason", "provider"]),
        "Delivery attempts, one for each recipient, by outcome (delivered, deferred, failed), \
         reason, and mail provider";
    delivery_delay_seconds: histograms(DELAY_BUCKETS, &["stage"]),
        "Delay of delivered recipients by stage: queue, connect, transmit, total";
    delivery_connections: gauge(), "Open connections to customers' servers";
    destinations: gauge(), "Destinations with queued mail or a connection";
    destinations_throttled: gauge(),
        "Destinations limited to one connection because the last attempt failed";
    destinations_dead: gauge(), "Destinations whose servers have not answered several attempts";
    destinations_stalled: gauge(),
        "Destinations whose due mail is not attempted although no server is down";
    log_lines_dropped_total: counter(), "Lines missing from the delivery log or the node's log";
    customer_server_problem_seconds: gauges(&["customer", "domain", "problem", "cause"]),
        "How long a customer's server has had an incident, by problem (down, rejects_relay, \
         rejects_recipients, slow, loop, incompatible, certificate, forbidden) and cause (server, path, host). \
         The domain of a second route is second:DOMAIN. Only the longest are listed. The same on every node";
    incidents: gauge(), "Domains whose server has an incident. The same on every node";
    dsns_total: counters(&["kind", "outcome", "reason"]),
        "Delivery status notifications to senders, one for each recipient, by kind (failed, \
         delayed, relayed), outcome (sent, suppressed), and reason for suppressing them";
    dsns_received_total: counters(&["result"]),
        "Delivery status notifications received at VERP return paths, by result";
    authentication_checks_total: counters(&["method", "result"]),
        "SPF and DKIM checks of messages, by method and result (RFC 8601 section 2.7)";
    operator_mail_received_total: counters(&["role"]),
        "Messages to the operators, by role: postmaster, abuse, support, trouble and others";
    operator_mail_attempts_total: counters(&["outcome"]),
        "Attempts to forward mail to the operators, by outcome (delivered, deferred, failed)";
    trace_records_dropped_total: counter(), "Records missing from the trace";
    trace_files_evicted_total: counter(),
        "Days of the trace deleted early to stay below its size limit";
    trace_files_damaged_total: counter(), "Days of the trace that were damaged and set aside";
    dns_lookup_duration_seconds: histograms(LOOKUP_BUCKETS, &["type", "result"]),
        "Duration of DNS lookups by record type and result (found, none, failed)";

    // The blacklist.
    callouts_total: counters(&["result"]),
        "Recipients to be checked by callout, by result: valid, unknown, unclear, cached; without \
         a reply timeout, unreachable, busy; and random, a made-up recipient";
    blacklist_events_total: counters(&["kind"]),
        "Replies of customers' servers that count for the blacklist: rejected, accepted";
    blacklist_events_pending: gauge(),
        "Blacklist events on this node that the fleet has not counted yet";
    blacklist_events_dropped_total: counter(),
        "Blacklist events dropped because too many were pending";
    blacklist_hits_total: counter(), "Recipients rejected because they are on the blacklist";
    blacklist_entries: gauges(&["kind"]),
        "Recipients by kind: tracked (with rejections), trusted (accepted mail recently), exempt. \
         The same on every node";
    blacklist_frozen_domains: gauge(),
        "Frozen domains, in which no new recipient is listed. The same on every node";
    blacklist_freezes_total: counter(),
        "Domains frozen because their server rejected valid recipients. The same on every node";
    blacklist_withheld_total: counter(),
        "Recipients not listed in spite of their rejections, because they accepted mail recently. \
         The same on every node";
    blacklist_rechecks_total: counters(&["result"]),
        "Listed recipients checked again by callout, by result: valid, unknown, unclear; without \
         a reply timeout, unreachable, busy";
    blacklist_corrections_total: counter(),
        "Recipients removed from the blacklist because a callout found them valid. The same on \
         every node";
    recipient_observations_dropped_total: counter(),
        "Observations of recipients not reported to the fleet because too many were pending";

    // The fleet.
    raft_has_leader: gauge(), "1 if this node knows a leader that has a quorum";
    raft_is_leader: gauge(), "1 if this node is the leader";
    raft_stopped: gauge(), "1 if Raft has stopped on this node, which relays from its last state";
    raft_term: gauge(), "Current Raft term; every election increases it";
    raft_leader_changes_total: counter(), "Leader changes seen by this node";
    raft_last_log_index: gauge(), "Index of the last entry in this node's Raft log";
    raft_applied_index: gauge(), "Index of the last entry applied to this node's state";
    raft_members: gauges(&["role"]), "Members of the fleet by role: voter, learner";
    raft_peer_lag_entries: gauges(&["peer"]),
        "Log entries that a peer has not replicated yet, as reported by the leader";
    raft_peer_round_trip_seconds: seconds_by(&["peer"]), "Round-trip time to a peer";
    raft_proposals_total: counters(&["result"]),
        "Changes proposed by this node, by result: done, refused, no_quorum, unknown";
    raft_proposal_duration_seconds: histogram(PROPOSAL_BUCKETS),
        "Time from proposing a change until it is applied";
    raft_log_sync_duration_seconds: histogram(SYNC_BUCKETS),
        "Time from appending to the Raft log until the entry is durable";
    raft_log_bytes: gauge(), "Size of the Raft log on disk";
    raft_snapshot_duration_seconds: histogram(SNAPSHOT_BUCKETS), "Time to write a snapshot";
    raft_snapshot_failing: gauge(), "1 if the last snapshot could not be written or read back";
    cluster_peers_refused_total: counters(&["reason"]),
        "Connections refused on the cluster port, by reason";
    cluster_version: gauge(), "Version of the formats and features that the fleet uses";
    cluster_version_supported: gauge(),
        "Newest cluster version that this program supports; higher during an upgrade";
    cluster_state_differs: gauges(&["peer", "status"]),
        "On the leader: 1 if the state of a host differs, or was replaced in the last hour";
    cluster_state_age_seconds: seconds(),
        "Time since a quorum last confirmed that this node's state is current";

    // Filters.
    filter_checks_total: counters(&["filter", "result"]),
        "Messages by filter and result: accept, tag, reject, defer, failed, skipped";
    filter_failing: gauges(&["filter"]), "1 if the filter does not work";
    dns_list_lookups_total: counters(&["list", "result"]),
        "Clients looked up in DNS lists: listed, not_listed";
    dns_list_failing: gauges(&["list"]), "1 if the DNS list is ignored because it does not work";

    // MX names and hosts.
    messages_transferred_total: counters(&["direction"]),
        "Queued messages transferred between hosts, by direction: sent, received";
    hosts_lost: gauge(),
        "If this node is the leader: hosts that are lost, whose mail other hosts deliver";
    message_copies: gauge(), "Copies that this host has of other hosts' queued messages";
    message_copies_total: counters(&["event"]),
        "Copies of queued messages on other hosts, by event: stored, same_zone (stored in the \
         zone of the owner, although there is another), failed, refused, repeated (sent twice and \
         stored once), parked, unparked, updated, released, taken_over, \
         possible_duplicate";
    messages_without_copy: gauge(),
        "Queued messages that have no copy on another host, if spool.copies is not off";
    messages_in_one_zone: gauge(),
        "Queued messages whose copy is in the failure zone of this host, although there is another";
    messages_accepted_without_copy_total: counter(),
        "Messages that were acknowledged although no other host had stored a copy, if \
         spool.copies is not off";
    disk_rollbacks_total: counter(),
        "Times that other hosts knew of messages or results that this host's disk has lost";
    ended_records_damaged_total: counter(),
        "Entries in the record of ended messages that are damaged";
    dns_out_of_sync: gauge(),
        "1 if this node is the leader and DNS differs from the desired records";
    dns_updates_total: counter(), "DNS updates sent, and runs of the DNS command";
    dns_drift_total: counter(), "DNS updates that reverted a change made by somebody else";
    drains_overdue: gauge(), "Hosts that are still draining after their deadline";
    mx_names_without_certificate: gauge(),
        "MX names for which the ACME server has not issued or renewed a certificate";
    mx_names_orphaned: gauge(), "MX names that point to a host that is not in the fleet";
    customers_on_one_host: gauge(),
        "Customers whose MX names all point to one host, although they have several";
    certificates_stuck: gauge(),
        "Certificates with a new key that wait for DNS or for an operator before they are used";
    mx_names_overdue: gauge(), "MX names that customers still use after their retirement date";
    migration_overdue_customers: gauge(),
        "Customers that still use the old MX names after the end of a migration";

    // The node.
    build_info: gauges(&["version", "revision"]), "Version of the running program; always 1";
    time_seconds: seconds(), "System time of this host in seconds since 1970";
    config_last_reload_successful: gauge(), "1 if the last configuration reload succeeded";
    config_last_reload_success_timestamp_seconds: gauge(),
        "Time of the last successful configuration load";
    certificate_expiry_timestamp_seconds: gauges(&["kind"]),
        "When the first certificate expires, by kind: smtp, cluster";
    panics_total: counter(), "Internal errors that the node has survived; its log has the details";
    worker_stalled: gauges(&["worker"]),
        "1 if a background worker has made no progress for limits.worker_stall_timeout";
    runtime_workers: gauges(&["runtime"]), "Worker threads by async runtime: main, inbound";
    runtime_tasks: gauges(&["runtime"]), "Live tasks in each async runtime";
    runtime_queued_tasks: gauges(&["runtime"]), "Tasks waiting for a worker thread";
    runtime_busy_seconds_total: seconds_counters(&["runtime"]), "Busy time of the worker threads";
}

/// The histogram buckets for disk syncs: 0.1 ms to 4 s.
const SYNC_BUCKETS: &[f64] =
    &[0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 4.0];
/// The histogram buckets for Raft proposals: 1 ms to 5 s, the timeout of a proposal.
const PROPOSAL_BUCKETS: &[f64] =
    &[0.001, 0.0025, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0];
/// The histogram buckets for writing a Raft snapshot: 5 ms to 2 minutes.
const SNAPSHOT_BUCKETS: &[f64] = &[0.005, 0.02, 0.1, 0.5, 1.0, 2.5, 5.0, 15.0, 60.0, 120.0];
/// The histogram buckets for DNS lookups: 0.1 ms (from the cache) to 10 s.
const LOOKUP_BUCKETS: &[f64] =
    &[0.0001, 0.001, 0.005, 0.01, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
/// The histogram buckets for inbound SMTP transactions: 0.5 ms to 300 s.
const TRANSACTION_BUCKETS: &[f64] =
    &[0.0005, 0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 15.0, 60.0, 300.0];
/// The histogram buckets for delivery delays: 5 ms to 5 days.
const DELAY_BUCKETS: &[f64] = &[
    0.005, 0.01, 0.05, 0.1, 0.5, 1.0, 5.0, 30.0, 60.0, 300.0, 900.0, 3600.0, 14_400.0, 43_200.0,
    86_400.0, 259_200.0, 432_000.0,
];
/// The histogram buckets for message sizes: 1 KiB to 64 MiB.
const SIZE_BUCKETS: &[f64] = &[
    1024.0,
    4096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
    67_108_864.0,
];

impl Metrics {
    /// Returns the time since the first metric was used, which is shortly after the process
    /// started.
    pub fn process_age(&self) -> Duration {
        self.started.elapsed()
    }

    /// Renders all metrics in the text format of Prometheus.
    ///
    /// # Errors
    ///
    /// Fails if the Prometheus encoder finds a metric family malformed, which would be a bug.
    pub fn render(&self) -> Result<String, prometheus::Error> {
        let mut families = self.registry.gather();
        families.extend(prometheus::gather());
        prometheus::TextEncoder::new().encode_to_string(&families)
    }
}

#[expect(
    clippy::expect_used,
    reason = "metrics are constant; every test would fail on a duplicate name"
)]
fn register<C: prometheus::core::Collector + Clone + 'static>(
    registry: &Registry,
    made: prometheus::Result<C>,
) -> C {
    let metric = made.expect("a constant metric is well-formed");
    registry.register(Box::new(metric.clone())).expect("each metric is declared once");
    metric
}

fn opts(name: &str, help: &str) -> Opts {
    Opts::new(name, help).namespace("mxfleet")
}

fn counter(registry: &Registry, name: &str, help: &str) -> IntCounter {
    register(registry, IntCounter::with_opts(opts(name, help)))
}

fn counters(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntCounterVec {
    register(registry, IntCounterVec::new(opts(name, help), labels))
}

fn gauge(registry: &Registry, name: &str, help: &str) -> IntGauge {
    register(registry, IntGauge::with_opts(opts(name, help)))
}

fn gauges(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> IntGaugeVec {
    register(registry, IntGaugeVec::new(opts(name, help), labels))
}

fn seconds_counters(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> CounterVec {
    register(registry, CounterVec::new(opts(name, help), labels))
}

fn seconds(registry: &Registry, name: &str, help: &str) -> Gauge {
    register(registry, Gauge::with_opts(opts(name, help)))
}

fn seconds_by(registry: &Registry, name: &str, help: &str, labels: &[&str]) -> GaugeVec {
    register(registry, GaugeVec::new(opts(name, help), labels))
}

fn histograms(
    registry: &Registry,
    name: &str,
    help: &str,
    buckets: &[f64],
    labels: &[&str],
) -> HistogramVec {
    let opts = HistogramOpts::from(opts(name, help)).buckets(buckets.to_vec());
    register(registry, HistogramVec::new(opts, labels))
}

fn histogram(registry: &Registry, name: &str, help: &str, buckets: &[f64]) -> Histogram {
    let opts = HistogramOpts::from(opts(name, help)).buckets(buckets.to_vec());
    register(registry, Histogram::with_opts(opts))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_metric_has_our_prefix() {
        let text = METRICS.render().unwrap();
        assert!(text.contains("mxfleet_build_info{revision="));
        assert!(text.contains("mxfleet_smtp_sessions 0"));
        for family in METRICS.registry.gather() {
            assert!(NAMES.contains(&family.name()), "{}", family.name());
        }
    }

    #[test]
    fn every_metric_has_base_units() {
        // `promtool check metrics` refuses these and similar words.
        let units = ["milliseconds", "minutes", "hours", "days", "weeks", "kilobytes"];
        for name in NAMES {
            assert!(!name.split('_').any(|word| units.contains(&word)), "{name}");
        }
    }
}
