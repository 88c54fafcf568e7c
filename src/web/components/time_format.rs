//! Formats times and durations for display, always in UTC.

use std::time::Duration;

use mxfleet_base::system::clock::timestamp;
pub(crate) use mxfleet_base::system::clock::{format_day as day, format_exact_time, format_time};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::round_duration;

/// Formats a time for programs: RFC 3339, in whole seconds.
pub(crate) fn rfc3339(at: UnixTime) -> String {
    timestamp(at).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// Formats the month of `at`, such as `April 2010`.
pub(crate) fn month(at: UnixTime) -> String {
    timestamp(at).strftime("%B %Y").to_string()
}

/// Formats a time range, such as `2010-04-28 14:00 to 16:30 UTC`. The second date is shown only if
/// it differs from the first.
pub(crate) fn time_range(starts_at: UnixTime, ends_at: UnixTime) -> String {
    let (starts, ends) = (format_time(starts_at), format_time(ends_at));
    let day = starts.split_inclusive(' ').next().unwrap_or_default();
    format!("{} to {}", starts.trim_end_matches(" UTC"), ends.trim_start_matches(day))
}

/// Formats the time since a past event, such as `3 minutes ago`.
pub(crate) fn ago(duration: Duration) -> String {
    match round_duration(duration) {
        Some(length) => format!("{length} ago"),
        None => "a moment ago".to_owned(),
    }
}

/// Formats the time until a future event, such as `in 2 days`.
pub(crate) fn from_now(duration: Duration) -> String {
    round_duration(duration)
        .map_or_else(|| "any moment".to_owned(), |length| format!("in {length}"))
}

/// Formats an age in rounded units, such as `3 minutes` for a queued message.
pub(crate) fn age(seconds: u64) -> String {
    round_duration(Duration::from_secs(seconds)).unwrap_or_else(|| "less than a minute".to_owned())
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::{DAY, HOUR};

    use super::*;

    #[test]
    fn times_are_formatted_for_people() {
        // 28 April 2010, 14:00.
        let at = UnixTime::from_ms(1_272_463_200_000);
        assert_eq!(format_time(at), "2010-04-28 14:00 UTC");
        assert_eq!(rfc3339(at), "2010-04-28T14:00:00Z");
        assert_eq!(month(at), "April 2010");
        assert_eq!(time_range(at, at + 2 * HOUR), "2010-04-28 14:00 to 16:00 UTC");
        let two_days = "2010-04-28 14:00 to 2010-04-30 14:00 UTC";
        assert_eq!(time_range(at, at + 2 * DAY), two_days);
        assert_eq!(format_time(UnixTime::MAX), "9999-12-30 22:00 UTC");
        assert_eq!(
            (ago(Duration::ZERO), from_now(2 * DAY)),
            ("a moment ago".into(), "in 2 days".into())
        );
    }
}
