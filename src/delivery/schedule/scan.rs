//! Bounds the time that scans of all destinations take.

use std::time::Duration;

use super::{Id, Schedule};

/// The number of scanned destinations that adds one `SCAN_PAUSE`. Scanning them takes about 2 ms.
const DESTINATIONS_PER_PAUSE: u32 = 500;
const SCAN_PAUSE: Duration = Duration::from_millis(100);
/// The longest pause between scans. Changed routes and limits take effect within this time.
const SCAN_PAUSE_MAX: Duration = Duration::from_secs(5);

/// Returns how long to wait after a scan of all destinations, so that scans use a fixed
/// fraction of a CPU. A queue of usual size needs no pause.
pub fn scan_pause<I: Id>(schedule: &Schedule<I>) -> Duration {
    let count = u32::try_from(schedule.jobs.numbers.len()).unwrap_or(u32::MAX);
    SCAN_PAUSE_MAX.min(SCAN_PAUSE * (count / DESTINATIONS_PER_PAUSE))
}
