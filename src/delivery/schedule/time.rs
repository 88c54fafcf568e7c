//! A compact timestamp for the schedule. Each queued job stores one, at half the size of an
//! `Instant`.

use std::ops::{Add, Sub};
use std::time::{Duration, Instant};

use mxfleet_util::duration::millis;

/// A time in whole milliseconds since the [`Epoch`], with saturating arithmetic.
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

/// Adds a duration, rounded up to whole milliseconds so that no job is due too early.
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

/// The instant from which `ScheduleTime` counts its milliseconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Epoch(pub(super) Instant);

impl Epoch {
    /// Converts `at` to a schedule time, rounding down to a whole millisecond.
    pub(super) fn floor(self, at: Instant) -> ScheduleTime {
        ScheduleTime(millis(at.saturating_duration_since(self.0)))
    }

    /// Converts `at` to a schedule time, rounding up to a whole millisecond.
    pub(super) fn ceil(self, at: Instant) -> ScheduleTime {
        ScheduleTime::EPOCH + at.saturating_duration_since(self.0)
    }

    pub(super) fn instant(self, at: ScheduleTime) -> Instant {
        self.0.checked_add(at - ScheduleTime::EPOCH).unwrap_or(self.0)
    }
}
