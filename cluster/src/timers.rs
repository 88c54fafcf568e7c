//! The timers between hosts. All follow from one value: the longest supported round trip.
//!
//! That value is not a setting, because the leader's lease is safe only if all hosts agree on it.

use std::sync::OnceLock;
use std::time::Duration;

/// The longest supported round trip between two hosts: once around the earth, with detours.
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(400);

/// The time for a short call: its round trip, the repair of two lost packets, and a slow sync.
pub const ANSWER: Duration = round_trips(5);

/// A transfer has failed if it makes no progress for this long. To begin again is expensive, so
/// this outlasts a short outage, and the sync of a large file.
pub const STALL: Duration = round_trips(25);

/// In a debug build, this variable replaces [`ROUND_TRIP_MAX`] in the timers of Raft, so that tests
/// on loopback wait less for elections. The unit is milliseconds.
pub const TEST_VARIABLE: &str = "MXFLEET_TEST_ROUND_TRIP_MS";

static RAFT_ROUND_TRIP: OnceLock<Duration> = OnceLock::new();

fn raft_round_trip() -> Duration {
    *RAFT_ROUND_TRIP.get_or_init(|| {
        let of_tests = std::env::var(TEST_VARIABLE).ok().filter(|_| cfg!(debug_assertions));
        of_tests.and_then(|ms| ms.parse().ok()).map_or(ROUND_TRIP_MAX, Duration::from_millis)
    })
}

/// Ignore [`TEST_VARIABLE`] in this process. For simulations, in which waiting costs nothing.
#[cfg(feature = "testing")]
pub fn use_defaults() {
    assert_eq!(*RAFT_ROUND_TRIP.get_or_init(|| ROUND_TRIP_MAX), ROUND_TRIP_MAX);
}

/// The time of `count` round trips on the longest supported path.
pub const fn round_trips(count: u32) -> Duration {
    ROUND_TRIP_MAX.saturating_mul(count)
}

/// The interval of the leader's heartbeats.
pub(crate) fn heartbeat() -> Duration {
    3 * raft_round_trip()
}

/// A member is up if it has answered the leader this recently.
pub(crate) fn up_for() -> Duration {
    heartbeat() + ANSWER
}

/// The time that a candidate has to collect its votes.
pub(crate) fn vote() -> Duration {
    5 * raft_round_trip()
}

/// The leader's lease. It outlasts a heartbeat whose answer is late.
pub(crate) fn lease() -> Duration {
    heartbeat() + vote()
}

/// The longest time from the failure of a leader until an election begins: its lease, a random
/// timeout of up to the same length, and the next tick of openraft.
pub(crate) fn election() -> Duration {
    2 * lease() + heartbeat()
}

/// How long a change waits for a quorum. The first election may fail.
pub fn quorum() -> Duration {
    2 * election()
}

/// A state counts as current for this long after a quorum has confirmed it. With the time in which
/// a host reacts, this must be less than the minimum of `host.lost_after`.
pub fn current_for() -> Duration {
    lease() + round_trips(6)
}
