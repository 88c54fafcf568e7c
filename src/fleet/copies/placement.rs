//! Decides where the copy of a message belongs. This module does no I/O.
//!
//! [`choose_holder`] answers that for a new message, for repair, and for a surplus copy, so a copy
//! that a fault has put into the wrong zone moves back by itself.
//!
//! Only large differences between hosts count. Among similar hosts, each holds the copies of one
//! other host, so that these copies share calls and syncs.

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_state::hosts::Host;
use mxfleet_state::{HostId, State};

use super::peer::Peer;

/// A host is short of space if another one has this many times as much.
const ROOM_FACTOR: u64 = 4;
/// A host is too far away to be chosen if its round trip is longer by this time than that of the
/// nearest candidate.
const LATENCY_MARGIN: Duration = Duration::from_millis(15);

/// A host that may store copies.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Candidate {
    pub(super) id: HostId,
    /// Whether the host is in the owner's failure zone, although the fleet has another one.
    pub(super) is_in_same_zone: bool,
    /// The round-trip time to the host; `None` if there is no connection to it.
    pub(super) round_trip: Option<Duration>,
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
    let shares_zone = |host: &Host| zone.is_some() && host.zone.as_ref() == zone;
    let serving = || state.hosts().iter().filter(|host| host.id != node && host.is_in_service());
    let has_other_zone = !serving().all(shares_zone);
    let candidate = |host: &Host| Candidate {
        id: host.id,
        is_in_same_zone: has_other_zone && shares_zone(host),
        round_trip: round_trip(host.id),
    };
    let mut all = Vec::from_iter(serving().filter(|host| !is_lost(host.id)).map(candidate));
    all.sort_unstable_by_key(|host| (host.id < node, host.id));
    all
}

/// Returns the one of `hosts` on which a copy belongs; `None` if all are down. `with_text` has the
/// hosts that have the text already, beginning with the holder. These count, in this order:
///
/// 1. The host has the text, or will probably store it.
/// 2. It is in another failure zone.
/// 3. It is the holder, or at least has the text.
/// 4. Its spool is not damaged.
/// 5. It is neither short of space nor far away.
pub(crate) fn choose_holder(
    hosts: &[Candidate],
    peers: &BTreeMap<HostId, Peer>,
    with_text: &[HostId],
) -> Option<HostId> {
    let rank = |host: &Candidate| {
        let place = with_text.iter().position(|id| *id == host.id);
        let may_fail = place.is_none() && peers.get(&host.id).is_some_and(Peer::is_last_resort);
        let is_damaged = peers.get(&host.id).is_some_and(|peer| peer.is_damaged);
        (may_fail, host.is_in_same_zone, place.unwrap_or(usize::MAX), is_damaged)
    };
    let room = |host: &Candidate| peers.get(&host.id)?.room_bytes;
    let latency = |host: &Candidate| host.round_trip.unwrap_or(Duration::MAX);
    let mut hosts = hosts.to_vec();
    hosts.retain(|host| peers.get(&host.id).is_none_or(|peer| !peer.is_down));
    let best = hosts.iter().map(rank).min()?;
    hosts.retain(|host| rank(host) == best);
    let enough = hosts.iter().filter_map(room).max().unwrap_or(0) / ROOM_FACTOR;
    hosts.retain(|host| room(host).is_none_or(|room| room >= enough));
    let nearest = hosts.iter().map(latency).min()?;
    Some(hosts.iter().find(|host| latency(host) - nearest < LATENCY_MARGIN)?.id)
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn the_first_host_is_chosen_unless_it_is_short_of_space_or_far() {
        // The best of the hosts 0, 1, ..., given their room and their latency in milliseconds.
        let best = |hosts: &[(u64, u64)]| {
            let (mut peers, mut candidates) = (BTreeMap::<_, Peer>::new(), Vec::new());
            for (id, (room, ms)) in (0..).zip(hosts) {
                peers.entry(id).or_default().room_bytes = Some(*room);
                let round_trip = Some(Duration::from_millis(*ms));
                candidates.push(Candidate { id, is_in_same_zone: false, round_trip });
            }
            choose_holder(&candidates, &peers, &[])
        };
        assert_eq!(best(&[]), None);
        assert_eq!(best(&[(300, 4), (900, 1)]), Some(0), "they are similar");
        assert_eq!(best(&[(100, 1), (900, 30)]), Some(1), "space comes first");
        assert_eq!(best(&[(900, 30), (100, 1), (500, 9)]), Some(2));
    }

    #[test]
    fn a_damaged_host_keeps_its_copies_but_new_ones_go_to_its_neighbor() {
        let hosts = [1, 2].map(|id| Candidate { id, is_in_same_zone: false, round_trip: None });
        let mut peers = BTreeMap::<_, Peer>::new();
        peers.entry(1).or_default().is_damaged = true;
        assert_eq!(choose_holder(&hosts, &peers, &[1]), Some(1));
        assert_eq!(choose_holder(&hosts, &peers, &[]), Some(2));
    }

    #[test]
    fn a_copy_belongs_in_another_zone_unless_no_host_there_can_have_it() {
        const NEAR: HostId = 1;
        const OTHER_ZONE: HostId = 2;
        let hosts = [NEAR, OTHER_ZONE].map(|id| Candidate {
            id,
            is_in_same_zone: id == NEAR,
            round_trip: None,
        });
        // The choices for a new message, if either host is the holder, and if both have the text.
        let choices = |fault: fn(&mut Peer)| {
            let mut peers = BTreeMap::<_, Peer>::new();
            fault(peers.entry(OTHER_ZONE).or_default());
            [&[][..], &[NEAR], &[OTHER_ZONE], &[NEAR, OTHER_ZONE]]
                .map(|with_text| choose_holder(&hosts, &peers, with_text).unwrap())
        };
        let stays_if_stored = [NEAR, NEAR, OTHER_ZONE, OTHER_ZONE];
        assert_eq!(choices(|_| ()), [OTHER_ZONE; 4]);
        assert_eq!(choices(|peer| peer.failed_at = Some(Instant::now())), stays_if_stored);
        assert_eq!(choices(|peer| peer.room_bytes = Some(0)), stays_if_stored);
        assert_eq!(choices(|peer| peer.is_down = true), [NEAR; 4]);
    }
}
