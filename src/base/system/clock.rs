//! Wall time. Durations and deadlines use `Instant`, which never goes backwards.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use tokio::time::{Interval, MissedTickBehavior};

/// Microseconds since 1970, UTC; 0 if the clock is before that.
pub fn wall_us() -> u64 {
    #[cfg(any(test, feature = "testing"))]
    if let Some(simulated_us) = super::simulated::wall_us() {
        return simulated_us;
    }
    #[expect(clippy::disallowed_methods, reason = "the one place that asks for wall time")]
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    micros(since_epoch)
}

/// The monotonic time. Unlike `Instant::now`, it follows tokio's clock, which tests can advance.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// Ticks at once, and then every `period`. Ticks that were missed are not made up for.
pub fn ticks(period: Duration) -> Interval {
    let mut ticks = tokio::time::interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// A duration in whole microseconds.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// A duration in whole milliseconds.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Milliseconds since 1970, UTC.
pub fn wall_ms() -> u64 {
    wall_us() / 1000
}

/// Convert milliseconds since 1970 to a timestamp. Later times than the maximum become the maximum.
pub fn timestamp(at_ms: u64) -> Timestamp {
    let at_ms = i64::try_from(at_ms).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(at_ms).unwrap_or(Timestamp::MAX)
}

/// The one format of a time for people, in pages, commands and notifications: `2010-04-28 14:00
/// UTC`. Programs get RFC 3339.
pub fn moment(at_ms: u64) -> String {
    timestamp(at_ms).strftime(MOMENT).to_string()
}

/// The format of [`moment`], for `strftime`.
pub const MOMENT: &str = "%Y-%m-%d %H:%M UTC";

/// The same where seconds matter: `2010-04-28 14:00:05 UTC`.
pub fn exact_moment(at_ms: u64) -> String {
    timestamp(at_ms).strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// A time from an answer of the admin API, which has RFC 3339, in one of these formats. Other texts
/// stay as they are.
pub fn reformat(text: &str, format: fn(u64) -> String) -> String {
    let at_ms = text.parse::<Timestamp>().ok().map(Timestamp::as_millisecond);
    at_ms.and_then(|at_ms| u64::try_from(at_ms).ok()).map_or_else(|| text.to_owned(), format)
}
