//! Reconciles DNS with the replicated state: the leader publishes the MX names, and records in the
//! state what it then observes at every authoritative server.
//!
//! A name has moved when all servers have its new records. Their TTL may differ from the desired
//! one, because providers have limits; the state gets the longest. Errors are recorded in the state
//! too, so that an operator sees them on any node.

mod command;
mod error;
mod exchange;
mod observed;
mod ownership;
mod primary;
mod publisher;
mod schedule;
mod sets;
mod tlsa;
mod tsig;
mod update;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::names::{MxName, NameCommand};
use mxfleet_state::{Command, State};
use mxfleet_util::{UnixTime, tick};
use tokio::time::Instant;

pub use self::command::DnsCommand;
pub(super) use self::error::SyncError;
use self::error::SyncErrors;
use self::observed::ObservedRecords;
use self::ownership::Ownership;
pub(super) use self::publisher::{DnsAccess, Publisher};
use self::publisher::{PublishMethod, SyncOutcome, Target};
use self::sets::{RecordSets, desired_sets};
use self::tsig::KeyError;

/// How often the controller checks whether there is something to do.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often the name servers are queried while DNS is out of sync.
pub(super) const RETRY_EVERY: Duration = Duration::from_secs(2);
/// How often the name servers are checked for changes by third parties while DNS is in sync.
const DRIFT_CHECK_EVERY: Duration = Duration::from_mins(1);
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "dns";

/// The reconciler that keeps DNS in sync with the replicated state while this node is the leader.
#[derive(Clone)]
pub(super) struct DnsController {
    access: DnsAccess,
}

/// The state that the DNS controller keeps for as long as this node is the leader.
struct LeaderState {
    publisher: Publisher,
    last: Option<LastSync>,
}

/// The inputs and the result of the last reconciliation, and when the next one is due.
struct LastSync {
    desired: RecordSets,
    target: Target,
    /// When the desired records or the target last changed.
    since: Instant,
    in_sync: bool,
    next: Instant,
}

/// Checks that `file` contains a usable TSIG key.
pub(super) fn check_key(file: &Path) -> Result<(), KeyError> {
    tsig::read(file).map(drop)
}

impl DnsController {
    pub(super) fn new(access: DnsAccess) -> Self {
        Self { access }
    }

    /// Keeps DNS in sync. Never returns.
    pub(super) async fn run(self) {
        let mut memory = None;
        loop {
            self.reconcile(&mut memory).await;
            tick(CHECK_EVERY).await;
        }
    }

    /// Reconciles DNS if this node is the leader, and the desired records have changed or the next
    /// check is due.
    async fn reconcile(&self, memory: &mut Option<LeaderState>) {
        if !self.access.cluster.acts_for_fleet() {
            *memory = None;
            METRICS.dns_out_of_sync.set(0);
            return;
        }
        let (state, now) = (self.access.cluster.view(), wall_time());
        let target = self.access.target(&state);
        let is_manual = target.servers.is_empty() && target.way == PublishMethod::ByHand;
        let desired_ttl = |row: &MxName| Some(row.desired_record(now, state.names().ttl())?.1);
        if let Some(longer) =
            longer_ttls(&state, desired_ttl).filter(|_| !target.servers.is_empty())
        {
            self.propose(longer).await;
            return; // the next check uses a state that includes them
        }
        let desired = desired_sets(&state, now);
        if is_manual || desired.is_empty() {
            *memory = None;
            self.record_errors(&state, &SyncErrors::default()).await;
            return;
        }
        let LeaderState { publisher, last } = memory.get_or_insert_with(|| LeaderState {
            publisher: Publisher::new(self.access.clone()),
            last: None,
        });
        let same = last.as_ref().filter(|last| last.desired == desired && last.target == target);
        if same.is_some_and(|last| Instant::now() < last.next) {
            return;
        }
        let since = same.map_or_else(Instant::now, |last| last.since);
        let (watched, ownership) = (tlsa::watched_tlsa_sets(&state, now), Ownership::of(&state));
        let synced = publisher.sync(&state, &desired, &watched, &ownership).await;
        if !self.access.cluster.acts_for_fleet() {
            return; // the next leader may have changed what was observed
        }
        let in_sync = synced.errors.is_empty();
        if synced.is_changed && same.is_some_and(|last| last.in_sync) {
            METRICS.dns_drift_total.inc();
            tracing::warn!("DNS was changed by others; restoring it");
        }
        let is_recorded = self.record_observations(&state, &desired, &synced, now).await;
        self.record_errors(&state, &synced.errors).await;
        // A TTL that differs from the desired value may be left from the old records, or be the
        // provider's choice.
        let may_change = since.elapsed() < DRIFT_CHECK_EVERY
            && desired.iter().any(|(name, set)| synced.observed.differs(name, set));
        let pause =
            if in_sync && is_recorded && !may_change { DRIFT_CHECK_EVERY } else { RETRY_EVERY };
        *last = Some(LastSync { desired, target, since, in_sync, next: Instant::now() + pause });
    }

    /// Records in the replicated state what was observed at the name servers. Returns whether all
    /// commands were applied.
    async fn record_observations(
        &self,
        state: &State,
        desired: &RecordSets,
        synced: &SyncOutcome,
        now: UnixTime,
    ) -> bool {
        let observed = &synced.observed;
        let (before, after) = (longest_ttls(&synced.before), longest_ttls(observed));
        // The TTLs are recorded first, because the waits for DNS caches that begin below depend on
        // them.
        let seen = |row: &MxName| before.get(&*row.name).max(after.get(&*row.name)).copied();
        if let Some(longer) = longer_ttls(state, seen)
            && !self.propose(longer).await
        {
            return false;
        }
        let mut commands = Vec::new();
        for row in state.names().iter() {
            if state.names().published_host(&row.name).is_some()
                && observed.lacks_addresses(&row.name) == Some(!row.is_missing)
            {
                let (name, is_missing) = (row.name.clone(), !row.is_missing);
                commands.push(Command::Name(NameCommand::Missing { name, is_missing }));
            }
            let mut sets = desired.iter().filter(|(set, _)| set.name == row.name).peekable();
            if sets.peek().is_some() && sets.all(|(name, set)| observed.confirms(name, set)) {
                let ttl_s = after.get(&*row.name).copied().unwrap_or_default();
                commands.extend(observed_command(state, row, ttl_s, now).map(Command::Name));
            }
        }
        if observed.is_complete {
            let sets: Vec<RecordSets> =
                observed.answers.iter().map(|(_, sets)| sets.clone()).collect();
            commands.extend(
                tlsa::tlsa_commands(state, &sets, now).into_iter().map(Command::Certificate),
            );
        }
        let mut is_recorded = true;
        for command in commands {
            is_recorded &= self.propose(command).await;
        }
        is_recorded
    }

    /// Logs and records why DNS is out of sync, if the reasons have changed.
    async fn record_errors(&self, state: &State, errors: &SyncErrors) {
        METRICS.dns_out_of_sync.set(i64::from(!errors.is_empty()));
        let names = errors.names.iter().map(|(name, error)| (name.clone(), error.to_string()));
        let (names, of_zone): (BTreeMap<String, String>, _) =
            names.partition(|(name, _)| state.names().get(name).is_some());
        let all = errors.all.as_ref().map(ToString::to_string).or(of_zone.into_values().next());
        if !state.names().has_dns_faults(all.as_deref(), &names) {
            for error in all.iter().chain(names.values()).collect::<BTreeSet<_>>() {
                tracing::warn!("DNS is out of sync: {error}");
            }
            if errors.is_empty() {
                tracing::info!("DNS is in sync again");
            }
            let names = names.into_iter().collect();
            self.propose(Command::Name(NameCommand::DnsFaults { all, names })).await;
        }
    }

    /// Proposes `command` and returns whether it was applied. If not, the next reconciliation
    /// proposes it again.
    async fn propose(&self, command: Command) -> bool {
        match self.access.cluster.change(ACTOR, wall_time(), command).await {
            Ok(Ok(_)) => return true,
            Ok(Err(refusal)) => tracing::debug!(%refusal, "the observed records are outdated"),
            Err(error) => tracing::debug!(%error, "cannot record the state of DNS"),
        }
        false
    }
}

/// Returns the command that records any TTLs longer than the known ones. Resolvers may cache such a
/// TTL even if it is never observed at all name servers.
fn longer_ttls(state: &State, ttl_of: impl Fn(&MxName) -> Option<u32>) -> Option<Command> {
    let longer = |row: &MxName| {
        ttl_of(row).filter(|ttl_s| *ttl_s > row.ttl_max_s()).map(|ttl_s| (row.name.clone(), ttl_s))
    };
    let ttls: Vec<_> = state.names().iter().filter_map(longer).collect();
    (!ttls.is_empty()).then_some(Command::Name(NameCommand::AnnounceTtls { ttls }))
}

/// Returns the longest TTL of each MX name in any record set at any name server, in seconds.
fn longest_ttls(observed: &ObservedRecords) -> BTreeMap<&str, u32> {
    let mut longest = BTreeMap::new();
    for (name, set) in observed.sets() {
        let ttl_s = longest.entry(name.mx_name()).or_default();
        *ttl_s = set.ttl_s.max(*ttl_s);
    }
    longest
}

/// Returns the command that records that all name servers have the desired records of `row`, or
/// `None` if the state has that already.
fn observed_command(
    state: &State,
    row: &MxName,
    seen_ttl_s: u32,
    now: UnixTime,
) -> Option<NameCommand> {
    let (host, ttl_s) = row.desired_record(now, state.names().ttl()).unzip();
    // An update with a longer TTL may not have arrived yet, so the larger of the desired and
    // observed TTL counts.
    let ttl_s = ttl_s.map(|ttl_s| ttl_s.max(seen_ttl_s));
    let is_new = row.is_moving(now)
        || ttl_s.is_some_and(|ttl_s| !row.has_ttl(ttl_s))
        || state.hosts().host_with_stale_dns(row).is_some();
    is_new.then(|| {
        let addresses = host.and_then(|host| state.hosts().get(host));
        let addresses = addresses.map(|row| row.addresses.clone()).unwrap_or_default();
        let (name, ttl_s) = (row.name.clone(), ttl_s.unwrap_or_default());
        NameCommand::Observed { name, host, ttl_s, addresses }
    })
}
