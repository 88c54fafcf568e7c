//! Simulated time for a test on one thread. The wall clock follows tokio's paused clock, and pauses
//! have no jitter, so that the test can show exact times.

use std::cell::Cell;

use tokio::time::Instant;

use super::clock::{micros, wall_us as real_wall_us};

/// How far ahead of the real time a simulation begins. Blocking threads still see the real time, and
/// the queue clock would follow it if it were the later one.
const LEAD_US: u64 = 3_600_000_000;

thread_local! {
    /// The wall time at which the simulation began, and tokio's time then.
    static START: Cell<Option<(u64, Instant)>> = const { Cell::new(None) };
}

/// Begin the simulation on this thread. tokio's clock must be paused.
pub fn start() {
    // At a whole second, because the spool rounds the times of retries.
    START.set(Some((real_wall_us() / 1_000_000 * 1_000_000 + LEAD_US, Instant::now())));
}

/// Microseconds since 1970; `None` if this thread has real time.
pub fn wall_us() -> Option<u64> {
    START.get().map(|(wall_us, start)| wall_us + micros(start.elapsed()))
}
