//! Times and durations for people, always in UTC.

use mxfleet_base::system::clock::timestamp;
pub(crate) use mxfleet_base::system::clock::{exact_moment, moment};
use mxfleet_cluster::round_duration;

/// For programs: RFC 3339, in whole seconds.
pub(crate) fn rfc3339(at_ms: u64) -> String {
    timestamp(at_ms).strftime("%Y-%m-%dT%H:%M:%SZ").to_string()
}

/// `2010-04-28`
pub(crate) fn day(at_ms: u64) -> String {
    timestamp(at_ms).strftime("%Y-%m-%d").to_string()
}

/// `April 2010`
pub(crate) fn month(at_ms: u64) -> String {
    timestamp(at_ms).strftime("%B %Y").to_string()
}

/// `2010-04-28 14:00 to 16:30 UTC`, or with both days.
pub(crate) fn span(starts_ms: u64, ends_ms: u64) -> String {
    let (starts, ends) = (moment(starts_ms), moment(ends_ms));
    let day = starts.split_inclusive(' ').next().unwrap_or_default();
    format!("{} to {}", starts.trim_end_matches(" UTC"), ends.trim_start_matches(day))
}

/// `3 minutes ago`
pub(crate) fn ago(ms: u64) -> String {
    match round_duration(ms) {
        Some(length) => format!("{length} ago"),
        None => "a moment ago".to_owned(),
    }
}

/// `in 2 days`
pub(crate) fn ahead(ms: u64) -> String {
    round_duration(ms).map_or_else(|| "any moment".to_owned(), |length| format!("in {length}"))
}

/// `3 minutes`, of a message that waits
pub(crate) fn age(seconds: u64) -> String {
    round_duration(seconds.saturating_mul(1000)).unwrap_or_else(|| "less than a minute".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;
    const DAY_MS: u64 = 24 * HOUR_MS;

    #[test]
    fn times_are_formatted_for_people() {
        // 28 April 2010, 14:00.
        let at_ms = 1_272_463_200_000;
        assert_eq!(moment(at_ms), "2010-04-28 14:00 UTC");
        assert_eq!(rfc3339(at_ms), "2010-04-28T14:00:00Z");
        assert_eq!(month(at_ms), "April 2010");
        assert_eq!(span(at_ms, at_ms + 2 * HOUR_MS), "2010-04-28 14:00 to 16:00 UTC");
        let two_days = "2010-04-28 14:00 to 2010-04-30 14:00 UTC";
        assert_eq!(span(at_ms, at_ms + 2 * DAY_MS), two_days);
        assert_eq!(moment(u64::MAX), "9999-12-30 22:00 UTC");
        assert_eq!((ago(0), ahead(2 * DAY_MS)), ("a moment ago".into(), "in 2 days".into()));
    }
}
