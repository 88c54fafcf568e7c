//! Chooses the holder of a new copy.
//!
//! Only large differences between hosts count. Among similar hosts, each holds the copies of one
//! other host, so that these copies share calls and syncs. One slow message is no evidence about a
//! host, but only a reason to test the host in the background. A host that fails the test is
//! avoided until it passes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{Host, HostId, State};

/// A host is short of space if another one has this many times as much.
const ROOM_FACTOR: u64 = 4;
/// A host is too far away to be chosen if its round trip is longer by this time than that of the
/// nearest candidate.
const LATENCY_MARGIN: Duration = Duration::from_millis(15);
/// How long a host is avoided before its first test, while other hosts store the copies. The wait
/// is needed because a host may pass tests and fail with real messages.
const AVOID_FOR: Duration = Duration::from_secs(30);

/// A host that may store copies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    pub(super) id: HostId,
    pub(super) is_in_same_zone: bool,
    /// The round-trip time to the host; `None` if there is no connection to it.
    pub(super) round_trip: Option<Duration>,
}

/// Why a host is avoided as a holder of copies. The milder reason comes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// A copy has stalled, or a test was slow. The host gets copies only if no other host can store
    /// them.
    Slow,
    /// The host has failed a test, and gets only copies that are required.
    Failed,
}

/// What recent calls have shown about the ability of the other hosts to store copies.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    hosts: BTreeMap<HostId, HolderHealth>,
}

#[derive(Debug, Default)]
struct HolderHealth {
    room_bytes: Option<u64>,
    /// The host's process (`Status::process`) in its last answer to a heartbeat.
    process: Option<u64>,
    /// Whether the host needs a test, because it took long to store a copy.
    is_doubted: bool,
    is_being_tested: bool,
    avoided: Option<Avoided>,
}

#[derive(Debug, Clone, Copy)]
struct Avoided {
    fault: Fault,
    since: Instant,
    /// The host's process (`Status::process`) when the host began to be avoided.
    process: Option<u64>,
}

/// Returns the possible holders for the host `node`, in the order of their IDs, beginning after
/// `node` and wrapping around.
pub(crate) fn candidates(
    state: &State,
    node: HostId,
    round_trip: impl Fn(HostId) -> Option<Duration>,
) -> Vec<Candidate> {
    let is_lost = |id| state.losses().epoch(id).is_some();
    if is_lost(node) {
        return Vec::new(); // a copy would be taken over at once
    }
    let zone = state.hosts().get(node).and_then(|host| host.zone.as_ref());
    let can_hold = |host: &&Host| host.id != node && host.is_in_service() && !is_lost(host.id);
    let candidate = |host: &Host| Candidate {
        id: host.id,
        is_in_same_zone: zone.is_some() && host.zone.as_ref() == zone,
        round_trip: round_trip(host.id),
    };
    let mut all: Vec<Candidate> = state.hosts().iter().filter(can_hold).map(candidate).collect();
    all.sort_unstable_by_key(|host| (host.id < node, host.id));
    all
}

/// Returns whether a host that has been avoided for `avoided_for` must be tested now.
fn is_test_due(avoided_for: Duration, has_restarted: bool, has_other: bool) -> bool {
    avoided_for >= AVOID_FOR || has_restarted || !has_other
}

impl Placement {
    /// Chooses the first of `hosts` that is neither short of space nor far away, preferring those
    /// in another failure zone. Hosts that are avoided are the last resort.
    pub(crate) fn choose_holder(
        &self,
        hosts: &[Candidate],
        except: &[HostId],
        rule: CopyRule,
    ) -> Option<HostId> {
        let class = |host: &Candidate| (self.fault(host.id), host.is_in_same_zone);
        let room = |host: &Candidate| self.hosts.get(&host.id)?.room_bytes;
        let latency = |host: &Candidate| host.round_trip.unwrap_or(Duration::MAX);
        let mut hosts = hosts.to_vec();
        hosts.retain(|host| !except.contains(&host.id));
        hosts.retain(|host| rule == CopyRule::Require || class(host).0 != Some(Fault::Failed));
        let best = hosts.iter().map(class).min()?;
        hosts.retain(|host| class(host) == best);
        let enough = hosts.iter().filter_map(room).max().unwrap_or(0) / ROOM_FACTOR;
        hosts.retain(|host| room(host).is_none_or(|room| room >= enough));
        let nearest = hosts.iter().map(latency).min()?;
        Some(hosts.iter().find(|host| latency(host) - nearest < LATENCY_MARGIN)?.id)
    }

    /// Notes the free space and the process that a host has reported in its answer to a heartbeat.
    pub(crate) fn note_status(&mut self, host: HostId, room_bytes: u64, process: u64) {
        let fitness = self.health_mut(host);
        (fitness.room_bytes, fitness.process) = (Some(room_bytes), Some(process));
    }

    /// Requests a test of a host that took long to store a copy.
    pub(crate) fn request_test(&mut self, host: HostId) {
        self.health_mut(host).is_doubted = true;
    }

    /// Notes that a host has failed to store a copy, so that other hosts are tried first. Returns
    /// whether the host was not avoided before.
    pub(crate) fn avoid(&mut self, host: HostId, now: Instant) -> bool {
        let (fault, peer) = (self.fault(host).unwrap_or(Fault::Slow), self.health_mut(host));
        peer.avoided.replace(Avoided { fault, since: now, process: peer.process }).is_none()
    }

    /// Returns the hosts that must be tested now, and marks them as being tested.
    pub(crate) fn begin_tests(&mut self, hosts: &[Candidate], now: Instant) -> Vec<HostId> {
        let has_other = hosts.iter().any(|host| self.fault(host.id).is_none());
        let idle = self.hosts.iter_mut().filter(|(_, peer)| !peer.is_being_tested);
        let due = idle.filter_map(|(host, peer)| {
            let is_doubted = std::mem::take(&mut peer.is_doubted);
            peer.is_being_tested = peer.avoided.map_or(is_doubted, |avoided| {
                is_test_due(now - avoided.since, peer.process != avoided.process, has_other)
            });
            peer.is_being_tested.then_some(*host)
        });
        due.collect()
    }

    /// Records the result of a host's test; `fault` is `None` if it has passed. Returns whether the
    /// host was avoided before.
    pub(crate) fn finish_test(&mut self, host: HostId, fault: Option<Fault>, now: Instant) -> bool {
        let peer = self.health_mut(host);
        let before = peer.avoided;
        let (since, process) = before.map_or((now, peer.process), |it| (it.since, it.process));
        peer.avoided = fault.map(|fault| Avoided { fault, since, process });
        peer.is_being_tested = false;
        before.is_some()
    }

    /// Returns whether any of `hosts` is avoided as a holder.
    pub(crate) fn avoids_any(&self, hosts: &[Candidate]) -> bool {
        hosts.iter().any(|host| self.fault(host.id).is_some())
    }

    fn health_mut(&mut self, host: HostId) -> &mut HolderHealth {
        self.hosts.entry(host).or_default()
    }

    pub(crate) fn fault(&self, host: HostId) -> Option<Fault> {
        Some(self.hosts.get(&host)?.avoided?.fault)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTS: &[Candidate] = &[Candidate { id: 3, is_in_same_zone: false, round_trip: None }];

    #[test]
    fn the_first_host_is_chosen_unless_it_is_short_of_space_or_far() {
        // The best of the hosts 0, 1, ..., given their room and their latency in milliseconds.
        let best = |hosts: &[(u64, u64)]| {
            let (mut placement, mut candidates) = (Placement::default(), Vec::new());
            for (id, (room, ms)) in (0..).zip(hosts) {
                placement.note_status(id, *room, 1);
                candidates.push(Candidate {
                    id,
                    is_in_same_zone: false,
                    round_trip: Some(Duration::from_millis(*ms)),
                });
            }
            placement.choose_holder(&candidates, &[], CopyRule::Prefer)
        };
        assert_eq!(best(&[]), None);
        assert_eq!(best(&[(300, 4), (900, 1)]), Some(0), "they are similar");
        assert_eq!(best(&[(100, 1), (900, 30)]), Some(1), "space comes first");
        assert_eq!(best(&[(900, 30), (100, 1), (500, 9)]), Some(2));
    }

    #[test]
    fn a_message_is_a_reason_for_a_test_and_only_a_test_excludes_a_host() {
        let (mut placement, now) = (Placement::default(), Instant::now());
        let chosen = |placement: &Placement| placement.choose_holder(HOSTS, &[], CopyRule::Prefer);
        placement.request_test(3);
        assert_eq!(placement.begin_tests(HOSTS, now), [3]);
        assert!(
            !placement.finish_test(3, None, now),
            "a slow copy does not make it an avoided host"
        );
        placement.avoid(3, now);
        assert_eq!((chosen(&placement), placement.begin_tests(HOSTS, now)), (Some(3), vec![3]));
        placement.finish_test(3, Some(Fault::Failed), now);
        assert_eq!(chosen(&placement), None);
    }
}
