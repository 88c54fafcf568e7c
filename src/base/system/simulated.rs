//! Simulated time for a test on one thread. The wall clock follows tokio's paused clock, and pauses
//! have no jitter, so that the test can show exact times.

use std::cell::Cell;

use tokio::time::Instant;

/// How far ahead of the real time a simulation begins. Blocking threads still see the real time, and
/// the queue clock would follow it if it were the later one.
const LEAD_US: u64 = 3_600_000_000;

thread_local! {
    /// The wall time at which the simulation began, and tokio's time then.
    static START: Cell<Option<(u64, Instant)>> = const { Cell::new(None) };
}

/// Begins the simulation on this thread, at the real time `real_us`. tokio's clock must be paused.
pub fn start(real_us: u64) {
    // At a whole second, because the spool rounds the times of retries.
    START.set(Some((real_us / 1_000_000 * 1_000_000 + LEAD_US, Instant::now())));
}

/// Microseconds since 1970; `None` if this thread has real time.
pub fn wall_us() -> Option<u64> {
    let (wall_us, start) = START.get()?;
    Some(wall_us + u64::try_from(start.elapsed().as_micros()).ok()?)
}
