//! Chooses the holder of a new copy.
//!
//! Only large differences count. Among similar hosts, each one has the copies of one other, so that
//! their messages share calls and syncs. A host that failed or was slow is avoided until it passes
//! a test in the background, so that it delays clients only once.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{Host, HostId, State};

use super::Owner;

/// A host is short of space if another one has this many times as much.
const ROOM_FACTOR: u64 = 4;
/// A host is far if another one answers faster by this time.
const FAR: Duration = Duration::from_millis(5);
/// The latency is the shortest of this number of calls, because load delays single ones.
pub(super) const SAMPLES: usize = 30;
/// How long a host is avoided before its first test, while others store the copies. It may pass
/// tests and fail with real messages.
const PAUSE: Duration = Duration::from_secs(30);

/// A host that may store copies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    pub(super) id: HostId,
    pub(super) is_in_same_zone: bool,
}

/// Why a host is avoided, the milder reason first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// It gets copies if no other host can store them.
    Slow,
    /// It gets only copies that are required.
    Failed,
}

/// What recent calls have shown about a host.
#[derive(Debug, Default)]
pub(super) struct Fitness {
    room_bytes: Option<u64>,
    round_trips: VecDeque<Duration>,
    avoided: Option<Avoided>,
}

#[derive(Debug, Clone, Copy)]
struct Avoided {
    fault: Fault,
    since: Instant,
    /// Its process at that time.
    process: Option<u64>,
    is_being_tested: bool,
}

/// The possible holders for the host `node`, beginning with the next one after it.
pub(crate) fn candidates(state: &State, node: HostId) -> Vec<Candidate> {
    let is_lost = |id| state.losses().epoch(id).is_some();
    if is_lost(node) {
        return Vec::new(); // a copy would be taken over at once
    }
    let zone = state.hosts().get(node).and_then(|host| host.zone.as_ref());
    let can_hold = |host: &&Host| host.id != node && host.is_in_service() && !is_lost(host.id);
    let candidate = |host: &Host| Candidate {
        id: host.id,
        is_in_same_zone: zone.is_some() && host.zone.as_ref() == zone,
    };
    let mut all: Vec<Candidate> = state.hosts().iter().filter(can_hold).map(candidate).collect();
    all.sort_unstable_by_key(|host| (host.id < node, host.id));
    all
}

/// Whether a host that has been avoided for this time is tested now.
pub(crate) fn is_test_due(avoided_for: Duration, has_restarted: bool, has_other: bool) -> bool {
    avoided_for >= PAUSE || has_restarted || !has_other
}

impl Owner {
    /// A host in another failure zone, if there is one. Of these the first, unless it is short of
    /// space or far. Hosts that are avoided are the last resort.
    pub(crate) fn choose_holder(
        &self,
        hosts: &[Candidate],
        except: &[HostId],
        rule: CopyRule,
    ) -> Option<HostId> {
        let class = |host: &Candidate| (self.fault(host.id), host.is_in_same_zone);
        let room = |host: &Candidate| self.peers.get(&host.id)?.fitness.room_bytes;
        let latency = |host: &Candidate| {
            let round_trips = &self.peers.get(&host.id)?.fitness.round_trips;
            round_trips.iter().min().copied().filter(|_| round_trips.len() == SAMPLES)
        };
        let mut hosts = hosts.to_vec();
        hosts.retain(|host| !except.contains(&host.id));
        hosts.retain(|host| rule == CopyRule::Require || class(host).0 != Some(Fault::Failed));
        let best = hosts.iter().map(class).min()?;
        hosts.retain(|host| class(host) == best);
        let enough = hosts.iter().filter_map(room).max().unwrap_or(0) / ROOM_FACTOR;
        hosts.retain(|host| room(host).is_none_or(|room| room >= enough));
        let near = hosts.iter().filter_map(latency).min().unwrap_or_default() + FAR;
        Some(hosts.iter().find(|host| latency(host).is_none_or(|latency| latency < near))?.id)
    }

    /// A host has answered after `round_trip`, and has this much room for mail.
    pub(crate) fn measured(&mut self, host: HostId, room_bytes: u64, round_trip: Duration) {
        let fitness = &mut self.peer(host).fitness;
        fitness.room_bytes = Some(room_bytes);
        fitness.round_trips.push_front(round_trip);
        fitness.round_trips.truncate(SAMPLES);
    }

    /// A host has failed to store a copy in time. Returns whether it was not avoided before.
    pub(crate) fn avoid(&mut self, host: HostId, fault: Fault, now: Instant) -> bool {
        let peer = self.peer(host);
        let avoided = Avoided { fault, since: now, process: peer.process, is_being_tested: false };
        peer.fitness.avoided.replace(avoided).is_none()
    }

    /// The avoided hosts that must be tested now.
    pub(crate) fn begin_tests(&mut self, hosts: &[Candidate], now: Instant) -> Vec<HostId> {
        let has_other = hosts.iter().any(|host| self.fault(host.id).is_none());
        let due = self.peers.iter_mut().filter_map(|(host, peer)| {
            let avoided = peer.fitness.avoided.as_mut().filter(|it| !it.is_being_tested)?;
            let has_restarted = peer.process != avoided.process;
            avoided.is_being_tested = is_test_due(now - avoided.since, has_restarted, has_other);
            avoided.is_being_tested.then_some(*host)
        });
        due.collect()
    }

    /// The test of a host has shown this fault, or none.
    pub(crate) fn tested(&mut self, host: HostId, fault: Option<Fault>) {
        let avoided = &mut self.peer(host).fitness.avoided;
        *avoided = avoided.zip(fault).map(|(before, fault)| Avoided {
            fault,
            is_being_tested: false,
            ..before
        });
        if fault.is_none() {
            self.list_again(host); // a copy that timed out may have arrived after its release
            self.wake.anti_entropy = true;
        }
    }

    fn fault(&self, host: HostId) -> Option<Fault> {
        Some(self.peers.get(&host)?.fitness.avoided?.fault)
    }
}
