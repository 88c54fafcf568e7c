//! The timeouts and intervals between hosts. All derive from one value: the longest supported round
//! trip.
//!
//! The longest round trip is a constant and not a setting, because the leader's lease is safe only
//! if all hosts agree on it.

use std::sync::OnceLock;
use std::time::Duration;

/// The longest supported round trip between two hosts: once around the earth, with detours.
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(400);

/// The timeout of a short call: it allows for the round trip, two retransmissions and a slow disk
/// sync.
pub const ANSWER_TIMEOUT: Duration = round_trips(5);

/// A transfer has failed if it makes no progress for this long. Starting over is expensive, so the
/// timeout outlasts a short outage, and the sync of a large file.
pub const STALL_TIMEOUT: Duration = round_trips(25);

/// The environment variable that, in a debug build, replaces [`ROUND_TRIP_MAX`] in Raft's timers,
/// so that tests on loopback wait less for elections. Its unit is milliseconds.
pub const TEST_VARIABLE: &str = "MXFLEET_TEST_ROUND_TRIP_MS";

static RAFT_ROUND_TRIP: OnceLock<Duration> = OnceLock::new();

fn raft_round_trip() -> Duration {
    *RAFT_ROUND_TRIP.get_or_init(|| {
        let of_tests = std::env::var(TEST_VARIABLE).ok().filter(|_| cfg!(debug_assertions));
        of_tests.and_then(|ms| ms.parse().ok()).map_or(ROUND_TRIP_MAX, Duration::from_millis)
    })
}

/// Makes this process ignore [`TEST_VARIABLE`]. Simulations use this, because waiting costs nothing
/// in them.
#[cfg(feature = "testing")]
pub fn use_defaults() {
    assert_eq!(*RAFT_ROUND_TRIP.get_or_init(|| ROUND_TRIP_MAX), ROUND_TRIP_MAX);
}

/// Returns the time of `count` round trips on the longest supported path.
pub const fn round_trips(count: u32) -> Duration {
    ROUND_TRIP_MAX.saturating_mul(count)
}

/// Returns the interval between the leader's heartbeats.
pub(crate) fn heartbeat() -> Duration {
    3 * raft_round_trip()
}

/// Returns how long a member counts as up after it last answered the leader.
pub(crate) fn liveness_timeout() -> Duration {
    heartbeat() + ANSWER_TIMEOUT
}

/// Returns the time that a candidate has to collect its votes.
pub(crate) fn vote_timeout() -> Duration {
    5 * raft_round_trip()
}

/// Returns the duration of the leader's lease, which outlasts a heartbeat whose answer is late.
pub(crate) fn lease() -> Duration {
    heartbeat() + vote_timeout()
}

/// Returns the longest time from the failure of a leader until an election begins: its lease, and a
/// random timeout of up to the same length. A heartbeat may still be on its way.
pub(crate) fn election_delay_max() -> Duration {
    2 * lease() + heartbeat()
}

/// Returns how long a change waits for a quorum, which allows for one failed election.
pub fn quorum_timeout() -> Duration {
    2 * election_delay_max()
}

/// Returns how long a node's state counts as current after a quorum has confirmed it. This period
/// plus a host's reaction time must be less than the minimum of `host.lost_after`.
pub fn freshness_period() -> Duration {
    lease() + round_trips(6)
}
