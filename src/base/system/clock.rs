//! Reads and formats the wall clock. Durations and deadlines use `Instant` instead, which never
//! goes backward.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use mxfleet_util::UnixTime;

/// Returns the wall time in microseconds since the Unix epoch, or 0 if the clock is set earlier
/// than that.
pub fn wall_us() -> u64 {
    #[cfg(any(test, feature = "testing"))]
    if let Some(simulated_us) = super::simulated::wall_us() {
        return simulated_us;
    }
    #[cfg(feature = "testing")]
    if let Some(machine) = mxfleet_util::simulation::machine() {
        return machine.wall_us();
    }
    #[expect(clippy::disallowed_methods, reason = "the one place that asks for wall time")]
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    micros(since_epoch)
}

/// Returns the monotonic time. Unlike `Instant::now`, this follows Tokio's clock, which tests can
/// advance.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Converts a duration to whole microseconds, saturating at `u64::MAX`.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the current time on this host's wall clock.
pub fn wall_time() -> UnixTime {
    UnixTime::from_us(wall_us())
}

/// Converts a time to a `Timestamp` for formatting, saturating at `Timestamp::MAX`.
pub fn timestamp(at: UnixTime) -> Timestamp {
    let ms = i64::try_from(at.ms()).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

/// Converts a `Timestamp` to Unix time, as the inverse of [`timestamp`]. Returns `None`
/// before 1970.
pub fn unix_time(at: Timestamp) -> Option<UnixTime> {
    u64::try_from(at.as_millisecond()).ok().map(UnixTime::from_ms)
}

/// Formats a time as all pages, commands and notifications show it to people:
/// `2010-04-28 14:00 UTC`. Programs get RFC 3339 instead.
pub fn format_time(at: UnixTime) -> String {
    timestamp(at).strftime(TIME_FORMAT).to_string()
}

/// Formats the date of a time: `2010-04-28`.
pub fn format_day(at: UnixTime) -> String {
    timestamp(at).strftime("%Y-%m-%d").to_string()
}

/// The `strftime` pattern that [`format_time`] uses.
pub const TIME_FORMAT: &str = "%Y-%m-%d %H:%M UTC";

/// Formats a time for people, including the seconds: `2010-04-28 14:00:05 UTC`.
pub fn format_exact_time(at: UnixTime) -> String {
    timestamp(at).strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// Reformats an RFC 3339 time from the admin API with `format`. Any other text is returned
/// unchanged.
pub fn reformat(text: &str, format: fn(UnixTime) -> String) -> String {
    text.parse().ok().and_then(unix_time).map_or_else(|| text.to_owned(), format)
}
