//! One measurement of the scheduling lag: how long a task waits behind the SMTP sessions.

use std::time::{Duration, Instant};

/// A lag measurement in progress: a probe task that has a due time and has not run yet.
#[derive(Debug)]
pub(super) struct Sample {
    /// The time since which the probe task has been due while no thread was idle.
    since: Instant,
    /// The last known count of how often the worker threads have gone to sleep for lack of work.
    parks: u64,
}

impl Sample {
    pub(super) fn new(due: Instant, parks: u64) -> Self {
        Self { since: due, parks }
    }

    /// Returns the scheduling lag so far. The lag restarts at zero if a thread has run out of work:
    /// then a stall of the machine caused the wait, and turning clients away would not help.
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
