//! Compares possible holders by free space and latency. Pure.
//!
//! Only large differences count. Among similar hosts, each one has the copies of one other, so that
//! their messages share calls and syncs.

use mxfleet_cluster::HostId;

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// A host is short of space if another one has this many times as much.
const ROOM_FACTOR: u64 = 4;
/// A host is far if another one answers faster by this time.
const FAR: Duration = Duration::from_millis(5);
/// The latency is the shortest of this number of calls, because load delays single ones.
const SAMPLES: usize = 30;

/// What recent calls have shown about other hosts, by their ID.
#[derive(Debug, Default)]
pub(crate) struct Fitness(HashMap<HostId, Measured>);

#[derive(Debug, Default)]
struct Measured {
    room_bytes: u64,
    round_trips: VecDeque<Duration>,
}

impl Measured {
    fn latency(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied().filter(|_| self.round_trips.len() == SAMPLES)
    }
}

impl Fitness {
    /// A host has answered after `round_trip`, and has this much room for mail.
    pub(crate) fn record(&mut self, host: HostId, room_bytes: u64, round_trip: Duration) {
        let measured = self.0.entry(host).or_default();
        measured.room_bytes = room_bytes;
        measured.round_trips.push_front(round_trip);
        measured.round_trips.truncate(SAMPLES);
    }

    /// The best of `hosts`: not short of space, then not far, then the first one.
    pub(crate) fn best(&self, hosts: &[HostId]) -> Option<HostId> {
        let room = |host: &HostId| Some(self.0.get(host)?.room_bytes);
        let latency = |host: &HostId| self.0.get(host)?.latency();
        let enough = hosts.iter().filter_map(room).max().unwrap_or(0) / ROOM_FACTOR;
        let roomy = || hosts.iter().filter(|host| room(host).is_none_or(|room| room >= enough));
        let near = roomy().filter_map(latency).min().unwrap_or_default() + FAR;
        roomy().find(|host| latency(host).is_none_or(|latency| latency < near)).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The best of the hosts 0, 1, ..., given their room and their latency in milliseconds.
    fn best(hosts: &[(u64, u64)], samples: usize) -> Option<HostId> {
        let mut fitness = Fitness::default();
        for (host, (room, ms)) in (0..).zip(hosts) {
            (0..samples).for_each(|_| fitness.record(host, *room, Duration::from_millis(*ms)));
        }
        fitness.best(&(0..).take(hosts.len()).collect::<Vec<_>>())
    }

    #[test]
    fn the_first_host_is_chosen_unless_it_is_short_of_space_or_far() {
        assert_eq!(best(&[], SAMPLES), None);
        assert_eq!(best(&[(1, 90), (900, 1)], 0), Some(0), "nothing is known yet");
        assert_eq!(best(&[(300, 4), (900, 1)], SAMPLES), Some(0), "they are similar");
        assert_eq!(best(&[(100, 1), (900, 30)], SAMPLES), Some(1), "space comes first");
        assert_eq!(best(&[(900, 30), (100, 1), (500, 9)], SAMPLES), Some(2));
        assert_eq!(best(&[(900, 30), (900, 1)], 1), Some(0), "one slow call shows nothing");
    }
}
