//! Timer coalescing: all periodic work of a runtime is due at the same moments.
//!
//! A node has dozens of periodic checks, which nearly always find nothing to do. Waking up costs
//! more than all of them together, and coalescing also lets their calls to other hosts share
//! packets. Periods should therefore be whole seconds; a task that must react sooner waits for an
//! event.

use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Handle, Id};
use tokio::time::{Instant, sleep_until};

use crate::workers::{idle, until_stop};

/// The time from which each runtime counts its ticks. In tests, runtimes have clocks of their own.
static EPOCHS: LazyLock<Mutex<HashMap<Id, Instant>>> = LazyLock::new(Mutex::default);

/// Sleeps until the next multiple of `period`, so that periodic tasks wake up together. The current
/// worker is idle meanwhile.
pub fn tick(period: Duration) -> impl Future<Output = ()> {
    idle(sleep_until(next_tick(period)))
}

/// Returns the time at which a [`tick`] that begins now ends.
pub fn next_tick(period: Duration) -> Instant {
    let now = Instant::now();
    let epoch = *EPOCHS.lock().entry(Handle::current().id()).or_insert(now);
    now + period - Duration::from_nanos_u128((now - epoch).as_nanos() % period.as_nanos().max(1))
}

/// A periodic timer that is aligned like [`tick`]. The first tick completes immediately, and so
/// does a missed tick.
#[derive(Debug)]
pub struct Ticks {
    period: Duration,
    due: Instant,
}

impl Ticks {
    /// Creates a timer that ticks immediately, and then at each multiple of `period`.
    pub fn new(period: Duration) -> Self {
        Self { period, due: Instant::now() }
    }

    /// Waits for the next tick, and returns `false` instead if the current worker must end.
    /// Canceling the wait loses no tick.
    pub async fn tick(&mut self) -> bool {
        let is_due = until_stop(idle(sleep_until(self.due))).await.is_some();
        self.due = next_tick(self.period);
        if !is_due {
            // A worker can be dropped only while it is pending. A loop that leaves its end to the
            // supervisor would otherwise spin forever if the stop arrives during a round.
            tokio::task::yield_now().await;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn tasks_that_begin_at_different_times_wake_up_together() {
        let first = next_tick(2 * SECOND);
        sleep(SECOND * 13 / 10).await;
        assert_eq!(next_tick(SECOND), first);
    }

    #[tokio::test(start_paused = true)]
    async fn missed_ticks_count_as_one() {
        let (mut ticks, start) = (Ticks::new(SECOND), Instant::now());
        for (work_ms, due_ms) in [(0, 0), (300, 1000), (3500, 4500), (0, 5000)] {
            sleep(Duration::from_millis(work_ms)).await;
            ticks.tick().await;
            assert_eq!(start.elapsed().as_millis(), due_ms);
        }
    }
}
