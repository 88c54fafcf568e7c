//! The kinds of time. They differ when a host's clock is wrong, so each has a type of its own.
//!
//! | Time | Type | It decides |
//! | --- | --- | --- |
//! | Wall: this host's clock | [`UnixTime`] | What is shown and logged |
//! | Agreed: the median of the hosts' clocks | [`AgreedTime`] | What all hosts must judge alike |
//! | State: the newest time of any command | [`StateTime`] | What expires in the tables |
//! | Queue: how long this host has run | `QueueTime` of the program | The age of a message |

use std::ops::{Add, AddAssign, Sub};
use std::sync::Arc;
use std::time::Duration;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::duration::{SECOND, millis};
use crate::json_time::Rfc3339;

/// A function that reads the wall clock.
pub type Clock = Arc<dyn Fn() -> UnixTime + Send + Sync>;

/// A point in time: milliseconds since 1970, UTC. In JSON, it is a text as in RFC 3339.
///
/// Arithmetic on a `UnixTime` saturates, because times come from other hosts, and no value may stop
/// the state machine. Subtracting a later time yields zero, as it does for `Instant`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(inline, description = "")]
pub struct UnixTime(#[schemars(with = "Rfc3339")] u64);

impl Serialize for UnixTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match serializer.is_human_readable() {
            true => Rfc3339(self.us()).serialize(serializer),
            false => self.0.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for UnixTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match deserializer.is_human_readable() {
            true => Rfc3339::deserialize(deserializer).map(|at| match at.0 {
                u64::MAX => Self::MAX,
                us => Self::from_us(us),
            }),
            false => u64::deserialize(deserializer).map(Self),
        }
    }
}

/// Writes a time, or an optional one, to the whole second in JSON. Some tools, such as `jq`, cannot
/// parse a fraction.
///
/// # Errors
///
/// Fails only if the serializer does.
pub fn to_the_second<T, S>(field: &T, to: S) -> Result<S::Ok, S::Error>
where
    T: Copy + Into<Option<UnixTime>> + Serialize,
    S: Serializer,
{
    match (*field).into() {
        Some(at) if to.is_human_readable() => at.truncate(SECOND).serialize(to),
        _ => field.serialize(to),
    }
}

impl UnixTime {
    /// The beginning of 1970, which is before every event.
    pub const EPOCH: Self = Self(0);
    /// The latest possible time, which stands for "never".
    pub const MAX: Self = Self(u64::MAX);

    /// Creates a time from seconds since 1970.
    pub const fn from_secs(seconds: u64) -> Self {
        Self(seconds.saturating_mul(1000))
    }

    /// Creates a time from milliseconds since 1970.
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Creates a time from microseconds since 1970, rounded down to a millisecond.
    pub const fn from_us(us: u64) -> Self {
        Self(us / 1000)
    }

    /// Returns the whole seconds since 1970.
    pub const fn secs(self) -> u64 {
        self.0 / 1000
    }

    /// Returns the milliseconds since 1970.
    pub const fn ms(self) -> u64 {
        self.0
    }

    /// Returns the microseconds since 1970.
    pub const fn us(self) -> u64 {
        self.0.saturating_mul(1000)
    }

    /// Returns the duration between this time and `other`, whichever is earlier.
    pub const fn abs_diff(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    /// Returns the number of whole periods since 1970. A `period` below a millisecond counts as one
    /// millisecond.
    pub fn periods(self, period: Duration) -> u64 {
        self.0 / millis(period).max(1)
    }

    /// Returns the beginning of the period with this number. This is the inverse of
    /// [`Self::periods`].
    pub fn from_periods(number: u64, period: Duration) -> Self {
        Self(number.saturating_mul(millis(period)))
    }

    /// Rounds this time down to a multiple of `period`, for example to the start of its day.
    pub fn truncate(self, period: Duration) -> Self {
        Self::from_periods(self.periods(period), period)
    }
}

impl Add<Duration> for UnixTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(millis(duration)))
    }
}

impl AddAssign<Duration> for UnixTime {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for UnixTime {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(millis(duration)))
    }
}

impl Sub for UnixTime {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// The time that the fleet agrees on. Until the hosts have compared their clocks, it may be behind
/// the true time, but not ahead.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgreedTime(UnixTime);

impl AgreedTime {
    /// Marks `time` as agreed by the fleet, without checking it.
    pub const fn new(time: UnixTime) -> Self {
        Self(time)
    }

    /// Returns the plain timestamp, for comparison with the timestamps in the replicated tables.
    pub const fn time(self) -> UnixTime {
        self.0
    }
}

/// The newest time of any command that the state has applied. It goes back only by a large step,
/// so it may be minutes ahead of the agreed time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateTime(pub UnixTime);

impl StateTime {
    /// Returns the time that the state would assign to a command applied now.
    pub fn next_time(self, now: AgreedTime) -> UnixTime {
        self.0.max(now.0)
    }

    /// Returns how long ago the last command was applied.
    pub fn age(self, now: AgreedTime) -> Duration {
        now.0 - self.0
    }
}

/// One moment on this host's clock and on the fleet's. Either may be far behind, and the host's
/// may be ahead, so the caller chooses the error that does no harm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FleetClock {
    wall_time: UnixTime,
    agreed: AgreedTime,
}

impl FleetClock {
    /// Pairs two readings of the same moment.
    pub fn new(wall_time: UnixTime, agreed: AgreedTime) -> Self {
        Self { wall_time, agreed }
    }

    pub fn agreed(self) -> AgreedTime {
        self.agreed
    }

    /// Returns the earlier of the two readings, a time that has certainly passed. Use it for
    /// anything that must not expire early.
    pub fn earliest(self) -> UnixTime {
        self.wall_time.min(self.agreed.0)
    }

    /// Returns the later of the two readings. Use it for anything that must not last too long.
    pub fn latest(self) -> UnixTime {
        self.wall_time.max(self.agreed.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::duration::{DAY, HOUR};

    #[test]
    fn arithmetic_with_extreme_times_saturates() {
        let noon = UnixTime::EPOCH + 12 * HOUR;
        assert_eq!((noon + Duration::MAX, noon - DAY), (UnixTime::MAX, UnixTime::EPOCH));
        assert_eq!((noon - UnixTime::EPOCH, noon - UnixTime::MAX), (12 * HOUR, Duration::ZERO));
        assert_eq!((noon + DAY).truncate(DAY), UnixTime::from_secs(86_400));
    }
}
