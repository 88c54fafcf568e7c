//! The health of this host.
//!
//! **Invariant:** no sender can make a host fail. Trouble with senders' mail only triggers a test,
//! which contains no data that a sender chose. A failed test does not count while mail passes,
//! because a flood may have delayed the test.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::client::Client;
use mxfleet_fleet::copies::Copies;
use mxfleet_inbound::connection::Admission;
use mxfleet_inbound::filter::{Filter, FilterCounts, FilterFault, Filters};
use mxfleet_inbound::policy::Policy;
use mxfleet_spool::{DiskFault, STALL_AFTER, SpoolError};
use mxfleet_state::settings::{CopyRule, FilterFailure, FilterMode, UnknownDomain};
use mxfleet_state::{State, settings};
use mxfleet_util::tick;
use mxfleet_util::workers::worker;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::Severity::{Degraded, Failing, Paused};
use super::{Check, HostHealth, ListenAddresses, Problem, network};

/// How often the spool is checked for disk faults.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often the filters are tested while one is suspected of failing.
const SUSPECT_TEST_INTERVAL: Duration = Duration::from_secs(3);
/// How often the filters are tested when none is suspect, so that a host without mail notices
/// failures.
const ROUTINE_TEST_INTERVAL: Duration = Duration::from_secs(30);
/// How often the files of the configuration, and the resolver, are checked.
const CONFIG_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The maximum number of attacked domains that are listed. Each has a time series in the metrics.
const ATTACKED_DOMAINS_MAX: usize = 50;

/// Runs the health checks of this host, and keeps their results.
pub struct HealthChecker {
    pub host: OwnHost,
    pub filters: Filters,
    pub copies: Copies,
    pub admission: Admission,
    pub policy: Arc<Policy>,
    pub listening: ListenAddresses,
    /// The SMTP client that probes other hosts. It must not treat them as a mail loop.
    pub client: Client,
    /// A blocking check that reads the configuration file, and reports what is not in effect.
    pub configuration: Arc<dyn Fn() -> Vec<Problem> + Send + Sync>,
    /// The latest results of the checks that run in the background.
    pub results: Mutex<BTreeMap<Check, Vec<Problem>>>,
}

impl HealthChecker {
    /// Returns the current health from cached results, without running any test.
    pub(super) fn health(&self) -> HostHealth {
        let Self { host: OwnHost { cluster, spool, is_paused, .. }, copies, .. } = self;
        let mut problems: Vec<Problem> = self.results.lock().values().flatten().cloned().collect();
        if let Some(fault) = spool.fault() {
            problems.retain(|problem| problem.check != Check::Disk);
            problems.push(disk_problem(fault));
        }
        if let (damaged @ 1.., unreadable) = spool.damage() {
            let cause = format!(
                "the spool has had damaged or unreadable records since the node started \
                 (records: {damaged}; unreadable messages that are still here: {unreadable})"
            );
            let remedy = "Follow the runbook SpoolDamaged: drain the host, and replace its disk.";
            problems.push(Degraded.problem(Check::Disk, cause, remedy));
        }
        let rule = cluster.view().settings().get(settings::spool::COPIES);
        if rule == CopyRule::Require && copies.lacks_holder() {
            let cause = "no other host can store copies of mail, and spool.copies is `require`";
            let remedy =
                "Repair the other hosts, or run `mxfleet settings set spool.copies prefer`.";
            problems.push(Failing.problem(Check::Copies, cause, remedy));
        }
        if *is_paused {
            let cause = "delivery.paused is set";
            let remedy = "Remove that option from the configuration, and restart the node.";
            problems.push(Paused.problem(Check::Delivery, cause, remedy));
        }
        if cluster.view().hosts().is_standby() {
            let cause = "the fleet was restored from a backup, and is on standby";
            let remedy = "If it is to replace the old fleet, run `mxfleet cluster activate`.";
            problems.push(Failing.problem(Check::Cluster, cause, remedy));
        }
        if cluster.raft_failure().is_some() {
            let cause = "Raft has stopped on this host, which relays mail from its last state";
            let remedy = "Run `mxfleet cluster status` there, and follow the runbook RaftStopped.";
            problems.push(Degraded.problem(Check::Cluster, cause, remedy));
        }
        problems.extend(network::problems(cluster, copies));
        problems.sort();
        let mut attacked_domains = self.policy.attacked_domains();
        attacked_domains.truncate(ATTACKED_DOMAINS_MAX);
        let is_shedding_load = self.admission.is_overloaded();
        HostHealth { problems, is_shedding_load, attacked_domains }
    }

    pub(super) fn set(&self, check: Check, problems: impl IntoIterator<Item = Problem>) {
        self.results.lock().insert(check, problems.into_iter().collect());
    }

    /// Runs the health checks forever. `is_reported` returns whether any host has a problem of a
    /// kind. This host then tests for the same problem, so that MX names do not move here only
    /// because it has had no mail to notice the problem.
    pub(super) async fn run(&self, is_reported: impl Fn(Check) -> bool) {
        tokio::join!(
            worker("health-disk", self.watch_disk()),
            worker("health-filters", self.watch_filters(&is_reported)),
            worker("health-resolver", self.watch_resolver()),
            worker("health-files", self.watch_files())
        );
    }

    /// Watches the spool for disk faults. After an error or a stall, a test write decides whether
    /// the disk is healthy, because the spool recovers from each error and even a very slow disk
    /// finishes each write.
    async fn watch_disk(&self) {
        let (spool, mut errors) = (&self.host.spool, 0);
        loop {
            let has_failed = self.results.lock().get(&Check::Disk).is_some_and(|it| !it.is_empty());
            match spool.fault() {
                Some(DiskFault::Stalled) => {
                    self.set(Check::Disk, [disk_problem(DiskFault::Stalled)])
                }
                None if has_failed || errors != spool.disk_errors() => {
                    errors = spool.disk_errors();
                    self.test_disk().await;
                }
                None | Some(DiskFault::Full | DiskFault::Failing) => {}
            }
            tick(DISK_CHECK_INTERVAL).await;
        }
    }

    pub(crate) async fn test_disk(&self) {
        let fault = match timeout(STALL_AFTER, self.host.spool.test_disk()).await {
            Ok(Ok(())) => None,
            Ok(Err(SpoolError::Full)) => Some(DiskFault::Full),
            Ok(Err(_)) => Some(DiskFault::Failing),
            Err(_) => Some(DiskFault::Stalled),
        };
        self.set(Check::Disk, fault.map(disk_problem));
    }

    async fn watch_filters(&self, is_reported: &impl Fn(Check) -> bool) {
        let (mut before, mut tested) = (HashMap::<Filter, FilterCounts>::new(), Instant::now());
        loop {
            tick(SUSPECT_TEST_INTERVAL).await;
            let now: HashMap<Filter, FilterCounts> = self.filters.counts().into_iter().collect();
            let is_doubtful = |(filter, tally): (&Filter, &FilterCounts)| {
                let before = before.get(filter).copied().unwrap_or_default();
                tally.missed > before.missed && tally.judged == before.judged
            };
            let has_doubt = is_reported(Check::Filter) || now.iter().any(is_doubtful);
            before = now;
            if has_doubt || tested.elapsed() >= ROUTINE_TEST_INTERVAL {
                self.test_filters(has_doubt).await;
                tested = Instant::now();
            }
        }
    }

    /// Tests all filters with [`Filters::check_health`], and stores the problems.
    pub(crate) async fn test_filters(&self, with_sample: bool) {
        let Self { host: OwnHost { cluster, .. }, filters, .. } = self;
        let test = async |(filter, before): (Filter, FilterCounts)| {
            let fault = filters.check_health(&filter, with_sample).await.err()?;
            let (_, after) = filters.counts().into_iter().find(|(one, _)| *one == filter)?;
            (after.judged == before.judged)
                .then(|| filter_problem(&cluster.view(), &filter, &fault))
        };
        let problems = join_all(filters.counts().into_iter().map(test)).await;
        self.set(Check::Filter, problems.into_iter().flatten());
    }

    /// Watches the DNS resolver. An outage makes the host fail only if senders' domains are
    /// checked, because mail is otherwise accepted without DNS.
    async fn watch_resolver(&self) {
        let (OwnHost { cluster, dns, .. }, mut replies) = (&self.host, 0);
        loop {
            tick(CONFIG_CHECK_INTERVAL).await;
            let is_needed = cluster.view().filters().unknown_domain != UnknownDomain::Accept;
            let is_silent = is_needed && dns.reply_count() == replies && !dns.is_responsive().await;
            let cause = "no name server answers, so sender.unknown_domain defers all mail";
            let is_down = is_silent && dns.reply_count() == replies;
            self.set(
                Check::Resolver,
                is_down.then(|| Failing.problem(Check::Resolver, cause, RESOLVER_REMEDY)),
            );
            replies = dns.reply_count();
        }
    }

    async fn watch_files(&self) {
        loop {
            self.test_files().await;
            tick(CONFIG_CHECK_INTERVAL).await;
        }
    }

    pub(crate) async fn test_files(&self) {
        let check = Arc::clone(&self.configuration);
        // The blocking task fails only when the node stops.
        if let Ok(problems) = tokio::task::spawn_blocking(move || check()).await {
            self.set(Check::Configuration, problems);
        }
    }
}

/// The advice to operators when the DNS resolver does not work.
pub(crate) const RESOLVER_REMEDY: &str =
    "Repair the resolver, or name others in `[dns] servers` and reload the node.";

fn disk_problem(fault: DiskFault) -> Problem {
    let remedy = match fault {
        DiskFault::Full => "Free space in node.data_dir, or enlarge its file system.",
        DiskFault::Failing | DiskFault::Stalled => {
            "Look for errors of the disk with `dmesg`. If they last, the node exits, and other hosts \
             deliver its mail."
        }
    };
    Failing.problem(Check::Disk, fault.to_string(), remedy)
}

/// Converts a filter's fault to a problem. The severity depends only on the fleet's settings, so
/// that the option of one domain cannot make a host fail.
fn filter_problem(state: &State, filter: &Filter, fault: &FilterFault) -> Problem {
    let settings = state.settings();
    let is_deferred = match fault {
        _ if settings.get(settings::filter::MODE) == FilterMode::Off => false,
        FilterFault::Down(_) | FilterFault::ScannerDown => {
            settings.get(settings::filter::ON_FAILURE) == FilterFailure::Defer
        }
        FilterFault::Defers(_) => true,
    };
    let remedy = "Start the filter, read its log, and check that the node's user may open its \
                  socket (`adduser mxfleet GROUP`).";
    match is_deferred {
        true => {
            Failing.problem(Check::Filter, format!("mail is deferred: {filter} {fault}"), remedy)
        }
        false => Degraded.problem(
            Check::Filter,
            format!("mail is not filtered: {filter} {fault}"),
            remedy,
        ),
    }
}
