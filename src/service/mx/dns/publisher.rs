//! Publishes the desired record sets with the DNS command or with dynamic updates, and reads them
//! back from every authoritative server.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Instant;

use hickory_proto::rr::RecordType;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::Cluster;
use mxfleet_state::{State, settings};

use super::command::{DnsCommand, Program, RunResult};
use super::error::{SyncError, SyncErrors};
use super::exchange::ExchangeError;
use super::observed::ObservedRecords;
use super::ownership::Ownership;
use super::primary::Primary;
use super::schedule::Schedule;
use super::sets::{Data, RecordSet, RecordSets, SetName, format_set};
use super::tsig;

/// What this host needs to change DNS.
#[derive(Clone)]
pub(in crate::mx) struct DnsAccess {
    pub(in crate::mx) cluster: Cluster,
    /// The file with the TSIG key that signs dynamic updates.
    pub(in crate::mx) key_file: Option<PathBuf>,
    pub(in crate::mx) command: DnsCommand,
}

/// How and where this host publishes records now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::mx) struct Target {
    pub(super) way: PublishMethod,
    /// The authoritative name servers that are queried to confirm a change.
    pub(super) servers: Vec<SocketAddr>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum PublishMethod {
    Command(Program),
    Update(SocketAddr),
    ByHand,
}

/// The publisher of one group of record sets, which remembers its earlier attempts.
pub(in crate::mx) struct Publisher {
    access: DnsAccess,
    /// The method and name servers that `schedule` applies to. The schedule is reset when they
    /// change.
    target: Target,
    schedule: Schedule,
}

/// The result of one attempt to bring DNS in sync.
#[derive(Debug, Default)]
pub(super) struct SyncOutcome {
    /// The records that the servers had before a change. Empty if the servers were read only once.
    pub(super) before: ObservedRecords,
    pub(super) observed: ObservedRecords,
    /// Whether records with undesired data were found, and a replacement was sent.
    pub(super) is_changed: bool,
    pub(super) errors: SyncErrors,
}

impl DnsAccess {
    /// Returns how and where this host publishes records. Its `dns.command` takes precedence over
    /// `mx.dns_primary`.
    pub(in crate::mx) fn target(&self, state: &State) -> Target {
        let primary = state.settings().get(settings::mx::DNS_PRIMARY);
        let mut servers = state.settings().get(settings::mx::DNS_SERVERS);
        if servers.is_empty() {
            servers.extend(primary);
        }
        let way = self
            .command
            .program()
            .map(PublishMethod::Command)
            .or(primary.map(PublishMethod::Update));
        Target { way: way.unwrap_or(PublishMethod::ByHand), servers }
    }

    fn host(&self, state: &State) -> String {
        let host = self.cluster.node_id().and_then(|id| state.hosts().get(id));
        host.map_or("this host", |host| host.name.as_str()).to_owned()
    }
}

impl Publisher {
    pub(in crate::mx) fn new(access: DnsAccess) -> Self {
        let target = access.target(&access.cluster.view());
        Self { access, target, schedule: Schedule::default() }
    }

    /// Tries once to add the TXT record `text` at `owner`, or to remove it, leaving other TXT
    /// records alone. If all servers confirm the change, returns the longest TTL in their answers,
    /// in seconds.
    pub(in crate::mx) async fn sync_text(
        &mut self,
        owner: &str,
        text: &str,
        is_wanted: bool,
    ) -> Result<u32, SyncError> {
        let state = self.access.cluster.view();
        if self.access.target(&state).way == PublishMethod::ByHand {
            return Err(SyncError::NoPublisher { host: self.access.host(&state) });
        }
        let name = SetName { name: owner.to_owned(), kind: RecordType::TXT };
        let data = is_wanted.then(|| Data::Text(text.to_owned())).into_iter().collect();
        let desired =
            RecordSets::from([(name, RecordSet { ttl_s: state.names().ttl().low_s, data })]);
        let synced = self.sync(&state, &desired, &BTreeSet::new(), &Ownership::of_text(text)).await;
        let ttl_s = synced.observed.sets().map(|(_, set)| set.ttl_s).max();
        synced.errors.into_first().map_or(Ok(ttl_s.unwrap_or_default()), Err)
    }

    /// Makes one attempt to publish the `desired` record sets. The `watched` sets are only read.
    pub(super) async fn sync(
        &mut self,
        state: &State,
        desired: &RecordSets,
        watched: &BTreeSet<SetName>,
        ownership: &Ownership,
    ) -> SyncOutcome {
        let (target, mut synced) = (self.access.target(state), SyncOutcome::default());
        if target != self.target {
            (self.target, self.schedule) = (target.clone(), Schedule::default());
        }
        if target.servers.is_empty() {
            synced.errors.add_for_all(SyncError::NoServers);
            return synced;
        }
        let sources = match target.way {
            PublishMethod::Update(primary) => vec![primary],
            PublishMethod::Command(_) | PublishMethod::ByHand => target.servers.clone(),
        };
        let (found, mut unread) =
            ObservedRecords::read(&sources, desired, watched, ownership).await;
        let desired = ownership.with_foreign_texts(desired, found.sets());
        let mut changeable = desired.clone();
        changeable.retain(|set, _| found.answers_for(set).next().is_some());
        changeable.retain(|set, _| !unread.names.contains_key(set.mx_name()));
        let zone = state.settings().get(settings::mx::ZONE).unwrap_or_default();
        let sent = match &target.way {
            PublishMethod::Command(program) => {
                refuse_foreign(&mut changeable, &found, ownership, &mut synced.errors);
                self.schedule.observe(&desired, &found);
                self.run_command(program, zone, &changeable, &found).await
            }
            PublishMethod::Update(server) => {
                synced.errors.append(std::mem::take(&mut unread));
                changeable.retain(|name, set| found.differs(name, set));
                self.update(*server, zone, &changeable, ownership, &mut synced.errors).await;
                changeable
            }
            PublishMethod::ByHand => RecordSets::new(),
        };
        synced.is_changed = sent.iter().any(|(name, set)| found.difference(name, set).is_some());
        if sent.is_empty() && sources == target.servers {
            synced.observed = found;
        } else {
            synced.before = found;
            (synced.observed, unread) =
                ObservedRecords::read(&target.servers, &desired, watched, ownership).await;
            self.schedule.observe(&desired, &synced.observed);
        }
        for (name, set) in &desired {
            if let Some(error) = self.sync_error(state, name, set, &synced.observed) {
                synced.errors.add(name.mx_name(), error);
            }
        }
        synced.errors.append(unread);
        synced
    }

    /// Runs the DNS command if any record sets are due, and returns the sets that it was given.
    async fn run_command(
        &mut self,
        program: &Program,
        zone: &str,
        sets: &RecordSets,
        found: &ObservedRecords,
    ) -> RecordSets {
        let due = self.schedule.due(sets, found, Instant::now());
        if due.is_empty() {
            return due;
        }
        let _turn = self.access.command.lock().await;
        if !self.access.cluster.acts_for_fleet() {
            return RecordSets::new();
        }
        let run = program.run(zone, &due).await;
        METRICS.dns_updates_total.inc();
        if let Some(failure) = &run.failure {
            tracing::warn!(output = run.output, "dns.command {failure}");
        } else {
            for (name, set) in &due {
                tracing::info!(
                    "dns.command accepted {} {}: {}",
                    name.name,
                    name.kind,
                    format_set(set)
                );
            }
        }
        self.schedule.record(due.clone(), &run, Instant::now());
        due
    }

    async fn update(
        &self,
        server: SocketAddr,
        zone: &str,
        sets: &RecordSets,
        ownership: &Ownership,
        errors: &mut SyncErrors,
    ) {
        let key = match self.access.key_file.as_deref().map(tsig::read).transpose() {
            Ok(key) => key,
            Err(error) => return errors.add_for_all(error),
        };
        let cluster = &self.access.cluster;
        match (Primary { server, zone, key: key.as_ref(), ownership, cluster }).update(sets).await {
            Ok(failed) => failed.into_iter().for_each(|(name, error)| errors.add(&name, error)),
            Err(error) => errors.add_for_all(error),
        }
    }

    /// Returns why a record set is not as desired, or `None` if there is no problem.
    fn sync_error(
        &self,
        state: &State,
        name: &SetName,
        set: &RecordSet,
        observed: &ObservedRecords,
    ) -> Option<SyncError> {
        let (host, difference) = (self.access.host(state), observed.difference(name, set));
        Some(match self.schedule.run_to_retry(name, set, observed).cloned() {
            Some(RunResult { failure: Some(failure), output }) => {
                SyncError::Command { host, failure, output }
            }
            Some(RunResult { failure: None, output }) => {
                SyncError::NoEffect { host, difference: difference?, output }
            }
            None if self.target.way == PublishMethod::ByHand => {
                SyncError::ByHand { host, difference: difference? }
            }
            None => SyncError::OutOfSync(difference?),
        })
    }
}

/// Removes from `sets` the names that have foreign records, which the DNS command would overwrite,
/// and adds an error for each.
fn refuse_foreign(
    sets: &mut RecordSets,
    found: &ObservedRecords,
    ownership: &Ownership,
    errors: &mut SyncErrors,
) {
    for (server, found) in &found.answers {
        for set in sets.keys() {
            if let Some(what) = ownership.describe_foreign(std::slice::from_ref(set), found) {
                let (server, name) = (*server, set.mx_name().to_owned());
                errors.add(set.mx_name(), ExchangeError::Taken { server, name, what });
            }
        }
    }
    sets.retain(|set, _| !errors.names.contains_key(set.mx_name()));
}
