//! One measurement of the lag: how long a task waits behind the sessions. Pure.

use std::time::{Duration, Instant};

/// A task that is due at some time, and has not run yet.
#[derive(Debug)]
pub(super) struct Sample {
    /// Since when the task has been due while no thread was idle.
    since: Instant,
    /// How often the threads had gone to sleep for lack of work, when that was last read.
    parks: u64,
}

impl Sample {
    pub(super) fn new(due: Instant, parks: u64) -> Self {
        Self { since: due, parks }
    }

    /// The lag so far. If a thread has run out of work, the sessions have not caused the wait until
    /// then: the machine has stalled, and turning clients away would not help.
    pub(super) fn lag(&mut self, parks: u64, now: Instant) -> Duration {
        if std::mem::replace(&mut self.parks, parks) != parks {
            self.since = self.since.max(now);
        }
        now.saturating_duration_since(self.since)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_wait_since_a_thread_was_idle_is_lag() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut sample = Sample::new(at(50), 0);
        let lags = [(2, 10), (2, 1050), (3, 2000), (3, 2300)]
            .map(|(parks, ms)| sample.lag(parks, at(ms)).as_millis());
        assert_eq!(lags, [0, 1000, 0, 300]);
    }
}
