//! Moves mail that this host cannot deliver to a host that can.
//!
//! A server may refuse only some of our addresses, or only some hosts may reach it. All mail for it
//! goes to hosts that have delivered to it since the problem began. Until there is one, a few
//! messages at a time try a host that reports no problem, or only slowness. So a server that fails
//! for everybody causes few moves or none. If a server refuses only some mail, or refuses
//! recipients, only the refused mail moves.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::copies::TransferRequest;
use mxfleet_spool::EntryId;
use mxfleet_state::incidents::{Detour, ProblemKind};
use mxfleet_state::{HostId, State, settings};
use mxfleet_util::tick;
use mxfleet_util::workers::idle;
use tokio::sync::{mpsc, oneshot};

use super::timing;

/// The number of check intervals for which this host retries before it moves mail. The server may
/// just have recovered.
const GRACE_CHECKS: u32 = 3;
/// The most messages that move to an untried host at once. The batch is large enough that not all
/// of it is for unknown recipients.
const TRIAL_MESSAGES_MAX: usize = 64;
/// The most messages of one domain that move before the incident reports are read again.
const MOVE_MAX: usize = 5000;
/// The pause before the next check if a few messages were in delivery and could not move. Behind a
/// firewall that drops packets, the message that probes the server is in delivery most of the time.
const BUSY_PAUSE: Duration = Duration::from_millis(200);
/// The most IDs of moved messages that are remembered. They take about 3 MB.
const MOVED_MAX: usize = 100_000;
/// How many times within `queue.lifetime` the IDs of moved messages are forgotten, which is hourly
/// by default. A takeover or a drain may bring a message back, and it must not expire here.
const RESETS_PER_LIFETIME: u32 = 120;

/// The task that picks the messages that this host cannot deliver, and requests their transfer to
/// other hosts.
pub struct Mover {
    cluster: Cluster,
    queue: QueueManager,
    receivers: Box<dyn Fn() -> Vec<String> + Send + Sync>,
    transfers: mpsc::Sender<TransferRequest>,
    /// The wait before the next move, by domain.
    waits: HashMap<String, MoveDelay>,
    /// The messages that have moved since `moved_since`. A message leaves this host at most once
    /// per period, so it cannot go back and forth.
    moved: HashSet<EntryId>,
    moved_since: Instant,
}

/// The wait before a domain's mail next moves, either to hosts that have delivered to its server
/// (`is_proven`) or to untried hosts.
struct MoveDelay {
    is_proven: bool,
    until: Instant,
}

impl Mover {
    /// The capacity of the channel that carries move requests to the transfer task.
    pub const REQUESTS_MAX: usize = 256;

    /// Creates the mover. `receivers` returns the names of the hosts that may get mail now, and
    /// `transfers` leads to the task that carries out the moves.
    pub fn new(
        cluster: Cluster,
        queue: QueueManager,
        receivers: impl Fn() -> Vec<String> + Send + Sync + 'static,
        transfers: mpsc::Sender<TransferRequest>,
    ) -> Self {
        let (receivers, waits, moved) = (Box::new(receivers), HashMap::new(), HashSet::new());
        Self { cluster, queue, receivers, transfers, waits, moved, moved_since: Instant::now() }
    }

    /// Moves undeliverable mail at each check interval, until this future is dropped.
    pub async fn run(mut self) {
        let mut has_busy = false;
        loop {
            let (_, interval) = timing(&self.cluster.view());
            tick(if has_busy { BUSY_PAUSE } else { interval }).await;
            let period =
                self.cluster.view().settings().get(settings::queue::LIFETIME) / RESETS_PER_LIFETIME;
            if self.moved.len() >= MOVED_MAX || self.moved_since.elapsed() >= period {
                (self.moved, self.moved_since) = (HashSet::new(), Instant::now());
            }
            has_busy = self.move_due_mail(&self.cluster.view(), interval * GRACE_CHECKS).await;
        }
    }

    /// Requests the moves that are due and waits for them. Returns whether a few messages of some
    /// domain could not move yet.
    async fn move_due_mail(&mut self, state: &State, grace: Duration) -> bool {
        let detours = self.detours(state);
        let mut waits = std::mem::take(&mut self.waits);
        let mut results = Vec::new();
        for detour in detours {
            let (to, is_proven) =
                (Destination::for_domain(state, detour.domain), !detour.proven.is_empty());
            let known = waits.remove(detour.domain).filter(|wait| wait.is_proven == is_proven);
            let wait = known.unwrap_or_else(|| {
                // The server may have recovered, since it works for another host.
                if concerns_all_mail(&detour) && (is_proven || detour.problem.kind.is_unreachable())
                {
                    self.queue.retry_for_client(detour.domain, "the plan to move its mail");
                }
                MoveDelay { is_proven, until: Instant::now() + grace }
            });
            if wait.until <= Instant::now()
                && let Some((ids, hosts)) = choose_move(&detour, self.movable(&detour, &to, grace))
            {
                let ((moved, result), count) = (oneshot::channel(), ids.len());
                // Sending fails only when the node is stopping.
                if idle(self.transfers.send(TransferRequest { ids, hosts, moved })).await.is_ok() {
                    results.push((detour.domain, count, result));
                }
            }
            self.waits.insert(detour.domain.to_owned(), wait);
        }
        let mut has_busy = false;
        for (domain, count, result) in results {
            let ids = idle(result).await.unwrap_or_default();
            has_busy |= (1..TRIAL_MESSAGES_MAX).contains(&count.saturating_sub(ids.len()));
            if let Some(wait) = self.waits.get_mut(domain).filter(|_| !ids.is_empty()) {
                tracing::warn!(
                    domain,
                    messages = ids.len(),
                    "moved mail that this host cannot deliver"
                );
                if !wait.is_proven {
                    wait.until = Instant::now() + grace;
                }
            }
            self.moved.extend(ids);
        }
        has_busy
    }

    /// Returns the domains whose mail should leave this host, each with the healthy hosts that
    /// could take it.
    fn detours<'a>(&self, state: &'a State) -> Vec<Detour<'a>> {
        let Some(own) = self.cluster.node_id() else { return Vec::new() };
        let has_hosts = |detour: &Detour<'_>| detour.proven.len() + detour.untried.len() > 0;
        let mut detours = state.incidents().detours(own, self.cluster.clock(wall_time()).agreed());
        detours.retain(has_hosts);
        let receivers = if detours.is_empty() { Vec::new() } else { (self.receivers)() };
        let relays =
            |id: &HostId| state.hosts().get(*id).is_some_and(|host| receivers.contains(&host.name));
        for detour in &mut detours {
            detour.proven.retain(relays);
            detour.untried.retain(relays);
        }
        detours.retain(has_hosts);
        detours
    }

    /// Returns the messages for `to` that may move, oldest first. Messages younger than `age_min`
    /// stay, so that this host tries them first.
    fn movable(&self, detour: &Detour<'_>, to: &Destination, age_min: Duration) -> Vec<EntryId> {
        let (mut ids, newest) =
            (self.queue.ids(Some(to)), self.queue.timeline().cutoff_for_age(age_min));
        if !concerns_all_mail(detour) {
            let domain = to.period(&self.cluster.view());
            let refused =
                domain.map(|it| self.queue.health().refused_messages(&it)).unwrap_or_default();
            ids.retain(|id| refused.contains(id));
        }
        ids.retain(|id| {
            id.time() <= newest && !self.moved.contains(id) && !self.queue.is_held(*id)
        });
        ids
    }
}

/// Returns whether a problem keeps this host from delivering any mail. Otherwise a move would only
/// make the server defer junk once more.
fn concerns_all_mail(detour: &Detour<'_>) -> bool {
    !detour.problem.is_partial && detour.problem.kind != ProblemKind::RejectsRecipients
}

/// Chooses which of the messages `ids` move now, and the hosts that may get them.
fn choose_move(detour: &Detour<'_>, mut ids: Vec<EntryId>) -> Option<(Vec<EntryId>, Vec<HostId>)> {
    if !detour.proven.is_empty() {
        ids.truncate(MOVE_MAX);
        return (!ids.is_empty()).then(|| (ids, detour.proven.clone()));
    }
    // The host that accepted a message has tried it already.
    detour.untried.iter().find_map(|host| {
        let trial = ids.iter().copied().filter(|id| id.node() != *host).take(TRIAL_MESSAGES_MAX);
        Some((trial.collect::<Vec<_>>(), vec![*host])).filter(|(trial, _)| !trial.is_empty())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_mail_goes_to_proven_hosts_and_a_trial_never_goes_back() {
        let ids: Vec<_> = (1..=100).map(|at_us| EntryId::new(at_us, 1).unwrap()).collect();
        let (kind, since) = (ProblemKind::Down, wall_time());
        let problem = &mxfleet_state::incidents::ServerProblem {
            kind,
            since,
            is_partial: false,
            reply: String::new(),
        };
        let chosen = |proven: &[HostId], untried: &[HostId]| {
            let detour = Detour {
                domain: "a.test",
                problem,
                proven: proven.into(),
                untried: untried.into(),
            };
            choose_move(&detour, ids.clone()).map(|(ids, hosts)| (ids.len(), hosts))
        };
        assert_eq!(chosen(&[1, 4], &[3]), Some((100, vec![1, 4])));
        assert_eq!(chosen(&[], &[1, 3, 4]), Some((TRIAL_MESSAGES_MAX, vec![3])));
        assert_eq!(chosen(&[], &[1]), None);
    }
}
