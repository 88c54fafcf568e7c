//! Wall time. Durations and deadlines use `Instant`, which never goes backwards.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use mxfleet_cluster::UnixTime;

/// Microseconds since 1970, UTC; 0 if the clock is before that.
pub fn wall_us() -> u64 {
    #[cfg(any(test, feature = "testing"))]
    if let Some(simulated_us) = super::simulated::wall_us() {
        return simulated_us;
    }
    #[cfg(feature = "testing")]
    if let Some(machine) = mxfleet_cluster::simulation::machine() {
        return machine.wall_us();
    }
    #[expect(clippy::disallowed_methods, reason = "the one place that asks for wall time")]
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    micros(since_epoch)
}

/// The monotonic time. Unlike `Instant::now`, it follows tokio's clock, which tests can advance.
pub fn now() -> Instant {
    tokio::time::Instant::now().into_std()
}

/// A duration in whole microseconds.
pub fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// This host's clock.
pub fn wall_time() -> UnixTime {
    UnixTime::from_us(wall_us())
}

/// Convert a time for formatting. Later times than the maximum become the maximum.
pub fn timestamp(at: UnixTime) -> Timestamp {
    let ms = i64::try_from(at.ms()).unwrap_or(i64::MAX);
    Timestamp::from_millisecond(ms).unwrap_or(Timestamp::MAX)
}

/// The inverse of [`timestamp`]; `None` before 1970.
pub fn unix_time(at: Timestamp) -> Option<UnixTime> {
    u64::try_from(at.as_millisecond()).ok().map(UnixTime::from_ms)
}

/// The one format of a time for people, in pages, commands and notifications: `2010-04-28 14:00
/// UTC`. Programs get RFC 3339.
pub fn moment(at: UnixTime) -> String {
    timestamp(at).strftime(MOMENT).to_string()
}

/// The format of [`moment`], for `strftime`.
pub const MOMENT: &str = "%Y-%m-%d %H:%M UTC";

/// The same where seconds matter: `2010-04-28 14:00:05 UTC`.
pub fn exact_moment(at: UnixTime) -> String {
    timestamp(at).strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

/// A time from an answer of the admin API, which has RFC 3339, in one of these formats. Other texts
/// stay as they are.
pub fn reformat(text: &str, format: fn(UnixTime) -> String) -> String {
    text.parse().ok().and_then(unix_time).map_or_else(|| text.to_owned(), format)
}
