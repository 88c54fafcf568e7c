//! Reconciles DNS with the replicated state: the leader publishes the MX names, and records in the
//! state what it then observes at every authoritative server.
//!
//! One reconciliation reads the records at the primary, sends an update (RFC 2136) if they differ
//! from the desired ones, and reads them from every server. A name has moved when all servers
//! agree. Errors are recorded in the state, so that an operator sees them on any node.

mod exchange;
mod key;
mod keys;
mod ownership;
mod primary;
mod sets;
mod update;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::rr::RecordType;
use mxfleet_cluster::{Cluster, Command, HostId, MxName, NameCommand, State, settings};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use self::exchange::{ExchangeError, read_sets};
use self::key::KeyError;
use self::ownership::Ownership;
use self::primary::{Primary, Updated};
use self::sets::{Data, Set, SetName, Sets, desired, differences};
use crate::base::system::clock::wall_ms;
use crate::base::telemetry::metrics::METRICS;

/// How often the controller checks whether there is something to do.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// How often it retries while DNS is out of sync.
const RETRY_EVERY: Duration = Duration::from_secs(2);
/// How often it checks for changes by others while DNS is in sync.
const DRIFT_EVERY: Duration = Duration::from_mins(1);
/// Time to live of a temporary text record, in seconds.
const TEXT_TTL_S: u32 = 1;
/// How long all servers have to publish a temporary text record.
const TEXT_TIMEOUT: Duration = Duration::from_mins(5);
/// For the audit log.
const ACTOR: &str = "dns";

/// Keeps DNS in sync while this node leads.
#[derive(Clone)]
pub(super) struct DnsController {
    cluster: Cluster,
    key_file: Option<PathBuf>,
}

/// The last reconciliation.
struct Last {
    desired: Sets,
    in_sync: bool,
    next: Instant,
}

/// Why DNS is out of sync.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Exchange(#[from] ExchangeError),
    #[error("mx.dns_primary is not set")]
    NoPrimary,
    #[error("{server} is out of sync: {difference}")]
    OutOfSync { server: SocketAddr, difference: String },
}

/// The errors of a reconciliation.
#[derive(Debug, Default)]
struct SyncErrors {
    /// An error that affects all names. The names' own errors are left out then.
    all: Option<SyncError>,
    /// The first error of each name.
    names: BTreeMap<String, SyncError>,
}

impl SyncErrors {
    fn is_empty(&self) -> bool {
        self.all.is_none() && self.names.is_empty()
    }

    fn add(&mut self, name: &str, error: impl Into<SyncError>) {
        if self.all.is_none() {
            self.names.entry(name.to_owned()).or_insert_with(|| error.into());
        }
    }
}

/// Whether this file contains a usable key.
pub(super) fn check_key(file: &Path) -> Result<(), KeyError> {
    key::read(file).map(drop)
}

impl DnsController {
    /// Updates are signed with the key in `key_file`.
    pub(super) fn new(cluster: Cluster, key_file: Option<PathBuf>) -> Self {
        Self { cluster, key_file }
    }

    /// Run until `stop`.
    pub(super) async fn run(self, stop: CancellationToken) {
        let mut last = None;
        loop {
            tokio::select! {
                () = self.check(&mut last) => {}
                () = stop.cancelled() => return,
            }
            tokio::select! {
                () = sleep(CHECK_EVERY) => {}
                () = stop.cancelled() => return,
            }
        }
    }

    /// Reconcile if this node leads and the desired records are new or a retry is due.
    async fn check(&self, last: &mut Option<Last>) {
        if !self.cluster.is_leader() {
            *last = None;
            METRICS.dns_out_of_sync.set(0);
            return;
        }
        let (state, now_ms) = (self.cluster.view(), wall_ms());
        let servers = servers(&state);
        if !servers.is_empty() && self.announce_ttls(&state, now_ms).await {
            return; // the next check uses a state that includes them
        }
        let desired = desired(&state, now_ms);
        if servers.is_empty() || desired.is_empty() {
            *last = None;
            METRICS.dns_out_of_sync.set(0);
            self.record_errors(&state, &SyncErrors::default()).await;
            return;
        }
        let is_new = last.as_ref().is_none_or(|last| last.desired != desired);
        if !is_new && last.as_ref().is_some_and(|last| Instant::now() < last.next) {
            return;
        }
        let was_in_sync = !is_new && last.as_ref().is_some_and(|last| last.in_sync);
        let errors = self.reconcile(&state, &servers, &desired, now_ms, was_in_sync).await;
        let in_sync = errors.is_empty();
        let pause = if in_sync { DRIFT_EVERY } else { RETRY_EVERY };
        METRICS.dns_out_of_sync.set(i64::from(!in_sync));
        self.record_errors(&state, &errors).await;
        *last = Some(Last { desired, in_sync, next: Instant::now() + pause });
    }

    async fn reconcile(
        &self,
        state: &Arc<State>,
        servers: &[SocketAddr],
        desired: &Sets,
        now_ms: u64,
        was_in_sync: bool,
    ) -> SyncErrors {
        let zone = state.settings().get(settings::mx::ZONE).unwrap_or_default();
        let primary = state.settings().get(settings::mx::DNS_PRIMARY);
        let (ownership, mut errors) = (Ownership::of(state), SyncErrors::default());
        if let Some(primary) = primary {
            match self.update(zone, primary, desired, &ownership).await {
                Ok(updated) => {
                    if updated.is_changed && updated.errors.is_empty() && was_in_sync {
                        METRICS.dns_drift_total.inc();
                        tracing::warn!(%primary, "DNS was changed by others; restored it");
                    }
                    updated.errors.into_iter().for_each(|(name, error)| errors.add(&name, error));
                }
                Err(error) => errors.all = Some(error),
            }
        }
        let mut confirmed = desired.clone();
        let watched = keys::watched(state, now_ms);
        let mut observed = Vec::new();
        for server in servers {
            match read_sets(*server, desired.keys().chain(&watched)).await {
                Ok(mut found) => {
                    ownership.ignore_foreign(desired, &mut found.sets);
                    confirmed.retain(|set, _| found.sets.contains_key(set));
                    for (set, difference) in differences(desired, &found.sets) {
                        confirmed.remove(&set);
                        let server = *server;
                        errors.add(set.mx_name(), SyncError::OutOfSync { server, difference });
                    }
                    for (set, error) in found.errors {
                        errors.add(set.mx_name(), error);
                    }
                    observed.push(found.sets);
                }
                Err(error) => {
                    confirmed.clear();
                    errors.all.get_or_insert(error.into());
                }
            }
        }
        self.record_observed(state, &confirmed, desired, now_ms).await;
        if observed.len() == servers.len() {
            for change in keys::changes(state, &observed, now_ms) {
                self.propose(Command::Certificate(change)).await;
            }
        }
        errors
    }

    /// Publish this text at `owner`, below the service's zone, or remove it, and wait until every
    /// server has done so.
    pub(super) async fn publish_text(
        &self,
        owner: String,
        text: Option<String>,
    ) -> Result<(), SyncError> {
        let state = self.cluster.view();
        let zone = state.settings().get(settings::mx::ZONE).unwrap_or_default();
        let primary = state.settings().get(settings::mx::DNS_PRIMARY);
        let data = text.into_iter().map(Data::Text).collect();
        let name = SetName { name: owner, kind: RecordType::TXT };
        let desired = Sets::from([(name, Set { ttl_s: TEXT_TTL_S, data })]);
        let primary = primary.ok_or(SyncError::NoPrimary)?;
        let updated = self.update(zone, primary, &desired, &Ownership::default()).await?;
        if let Some(error) = updated.errors.into_values().next() {
            return Err(error.into());
        }
        let until = Instant::now() + TEXT_TIMEOUT;
        loop {
            match first_difference(&servers(&state), &desired).await {
                Some(_) if Instant::now() < until => sleep(RETRY_EVERY).await,
                Some(error) => return Err(error),
                None => return Ok(()),
            }
        }
    }

    async fn update(
        &self,
        zone: &str,
        server: SocketAddr,
        desired: &Sets,
        ownership: &Ownership,
    ) -> Result<Updated, SyncError> {
        let key = self.key_file.as_deref().map(key::read).transpose()?;
        Ok(Primary { server, zone, key: key.as_ref(), ownership }.update(desired).await?)
    }

    /// Record the names that all servers have as desired, if the state does not have that yet.
    async fn record_observed(&self, state: &State, confirmed: &Sets, desired: &Sets, now_ms: u64) {
        let is_confirmed = |name: &str| {
            let sets = desired.keys().filter(|set| set.name == name);
            sets.clone().count() > 0 && sets.clone().all(|set| confirmed.contains_key(set))
        };
        for row in state.names().iter() {
            let desired = row.desired_record(now_ms, state.names().ttl());
            let is_new = is_new(row, desired, now_ms) || state.hosts().readdressed(row).is_some();
            if is_new && is_confirmed(&row.name) {
                let (host, ttl_s) = desired.unzip();
                let name = row.name.clone();
                let addresses = host.and_then(|host| state.hosts().get(host));
                let addresses = addresses.map(|row| row.addresses.clone()).unwrap_or_default();
                let ttl_s = ttl_s.unwrap_or_default();
                let observed = NameCommand::Observed { name, host, ttl_s, addresses };
                self.propose(Command::Name(observed)).await;
            }
        }
    }

    /// Log and record why DNS is out of sync, if that has changed.
    async fn record_errors(&self, state: &State, errors: &SyncErrors) {
        let all = errors.all.as_ref().map(ToString::to_string);
        let names = errors.names.iter().map(|(name, error)| (name.clone(), error.to_string()));
        let names: BTreeMap<String, String> = names.collect();
        if !state.names().has_dns_faults(all.as_deref(), &names) {
            for error in all.iter().chain(names.values()) {
                tracing::warn!("DNS is out of sync: {error}");
            }
            if errors.is_empty() {
                tracing::info!("DNS is in sync again");
            }
            let names = names.into_iter().collect();
            self.propose(Command::Name(NameCommand::DnsFaults { all, names })).await;
        }
    }

    /// Record longer times to live before they are published: resolvers may cache them even if not
    /// all servers are ever observed to have them. Whether there were any.
    async fn announce_ttls(&self, state: &State, now_ms: u64) -> bool {
        let longer = |row: &MxName| {
            let (_, ttl_s) = row.desired_record(now_ms, state.names().ttl())?;
            (ttl_s > row.ttl_max_s()).then(|| (row.name.clone(), ttl_s))
        };
        let ttls: Vec<_> = state.names().iter().filter_map(longer).collect();
        let has_longer = !ttls.is_empty();
        if has_longer {
            self.propose(Command::Name(NameCommand::AnnounceTtls { ttls })).await;
        }
        has_longer
    }

    /// A command that fails is proposed again by the next reconciliation.
    async fn propose(&self, command: Command) {
        match self.cluster.change(ACTOR, wall_ms(), command).await {
            Ok(Ok(_)) => {}
            Ok(Err(refusal)) => tracing::debug!(%refusal, "the observed records are outdated"),
            Err(error) => tracing::debug!(%error, "cannot record the state of DNS"),
        }
    }
}

/// The first difference at any server.
async fn first_difference(servers: &[SocketAddr], desired: &Sets) -> Option<SyncError> {
    for server in servers {
        match read_sets(*server, desired.keys()).await {
            Ok(found) => {
                if let Some((_, difference)) = differences(desired, &found.sets).pop() {
                    return Some(SyncError::OutOfSync { server: *server, difference });
                }
                if let Some(error) = found.errors.into_values().next() {
                    return Some(error.into());
                }
            }
            Err(error) => return Some(error.into()),
        }
    }
    None
}

/// The servers that are checked.
fn servers(state: &State) -> Vec<SocketAddr> {
    let settings = state.settings();
    let listed = settings.get(settings::mx::DNS_SERVERS);
    if !listed.is_empty() {
        return listed;
    }
    settings.get(settings::mx::DNS_PRIMARY).into_iter().collect()
}

/// Whether the state does not have yet that the desired host and time to live are in DNS.
fn is_new(row: &MxName, desired: Option<(HostId, u32)>, now_ms: u64) -> bool {
    row.is_moving(now_ms) || desired.is_some_and(|(_, ttl_s)| !row.has_ttl(ttl_s))
}
