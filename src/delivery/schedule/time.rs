//! The schedule's time. It is half as large as an `Instant`, and each queued job has one.

use std::ops::{Add, Sub};
use std::time::{Duration, Instant};

use mxfleet_cluster::duration::millis;

/// Whole milliseconds since the [`Epoch`]. Its arithmetic saturates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ScheduleTime(u64);

impl ScheduleTime {
    pub(super) const EPOCH: Self = Self(0);
    /// A time that never comes.
    pub(super) const MAX: Self = Self(u64::MAX);

    #[cfg(test)]
    pub(super) fn from_ms(ms: u64) -> Self {
        Self(ms)
    }
}

/// Rounded up, so that no job is due too early.
impl Add<Duration> for ScheduleTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        let ms = u64::try_from(duration.as_micros().div_ceil(1000)).unwrap_or(u64::MAX);
        Self(self.0.saturating_add(ms))
    }
}

impl Sub for ScheduleTime {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// The beginning of the schedule's time.
#[derive(Debug, Clone, Copy)]
pub(super) struct Epoch(pub(super) Instant);

impl Epoch {
    /// The last time of the schedule that is not later.
    pub(super) fn floor(self, at: Instant) -> ScheduleTime {
        ScheduleTime(millis(at.saturating_duration_since(self.0)))
    }

    /// The first time of the schedule that is not earlier.
    pub(super) fn ceil(self, at: Instant) -> ScheduleTime {
        ScheduleTime::EPOCH + at.saturating_duration_since(self.0)
    }

    pub(super) fn instant(self, at: ScheduleTime) -> Instant {
        self.0.checked_add(at - ScheduleTime::EPOCH).unwrap_or(self.0)
    }
}
