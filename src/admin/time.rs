//! Parses and formats points in time in the notations that operators use.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use mxfleet_base::system::clock::{timestamp, unix_time, wall_time};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, SECOND, days, parse_duration};

/// How far in the future a parsed time may be. A later time is rejected as a probable typing error.
const AHEAD_MAX: Duration = days(730);

/// Formats a time for programs, in RFC 3339 to the second. Text for people uses
/// `clock::format_time` instead.
pub(super) fn to_rfc3339(at: UnixTime) -> String {
    timestamp(at.truncate(SECOND)).to_string()
}

/// Parses `2010-05-31T12:00:00Z` (or a time with another offset), `2010-05-31` (the start of that
/// day in UTC) or `48h` (from now).
///
/// # Errors
///
/// Returns a message for the operator if `text` has none of these forms, has a time of day without
/// an offset, or is before 1970 or more than two years ahead.
pub fn parse(text: &str) -> Result<UnixTime, String> {
    let now = wall_time();
    let at = match parse_duration(text) {
        Some(ahead) => now + ahead,
        None => parse_date(text)?,
    };
    if at > now + AHEAD_MAX {
        return Err("it is more than two years from now".to_owned());
    }
    Ok(at)
}

/// Parses a time in the past: `today` and `yesterday` (their start in UTC), `2h` (ago), or a date
/// or time as in [`parse`]. A time without an offset is in UTC, as in the output of all commands.
///
/// # Errors
///
/// Returns a message for the operator if `text` has none of these forms, or is a time before 1970.
pub fn parse_past(text: &str) -> Result<UnixTime, String> {
    let now = wall_time();
    let today = now.truncate(DAY);
    match text {
        "today" => return Ok(today),
        "yesterday" => return Ok(today - DAY),
        _ => {}
    }
    if let Some(ago) = parse_duration(text) {
        return Ok(now - ago);
    }
    let text = text.strip_suffix("UTC").unwrap_or(text).trim();
    let civil = || {
        // Reject a time zone in brackets, which parsing as `DateTime` would silently ignore.
        let civil = text.parse::<DateTime>().ok().filter(|_| !text.contains('['));
        civil
            .and_then(|civil| civil.to_zoned_datetime(TimeZone::UTC).ok())
            .map(|zoned| zoned.timestamp())
    };
    let timestamp = text.parse::<Timestamp>().ok().or_else(civil).ok_or(
        "use `today`, `yesterday`, `2h` (2 hours ago), `2010-05-31` or `2010-05-31 12:00` (UTC)",
    )?;
    to_unix_time(timestamp)
}

fn parse_date(text: &str) -> Result<UnixTime, String> {
    // Accept the form `2010-05-31 12:00 UTC` too, because commands print times that way.
    let printed = text.strip_suffix(" UTC").map(|time| format!("{time}Z"));
    let timestamp = match printed.as_deref().unwrap_or(text).parse::<Timestamp>() {
        Ok(timestamp) => timestamp,
        Err(_) => parse_day(text)?,
    };
    to_unix_time(timestamp)
}

fn to_unix_time(timestamp: Timestamp) -> Result<UnixTime, String> {
    unix_time(timestamp).ok_or_else(|| "it is before 1970".to_owned())
}

/// Parses a date such as `2010-05-31` as midnight UTC. The length is checked because `Date` would
/// also accept a time of day and ignore it.
fn parse_day(text: &str) -> Result<Timestamp, String> {
    let is_day = text.len() == "2010-05-31".len();
    let zoned = text.parse::<Date>().ok().and_then(|day| day.to_zoned_datetime(TimeZone::UTC).ok());
    match zoned {
        Some(zoned) if is_day => Ok(zoned.timestamp()),
        Some(_) => Err("it has no offset from UTC; write 2010-05-31T18:00:00Z or \
                        2010-05-31T18:00:00+02:00"
            .to_owned()),
        None => {
            Err("use `2010-05-31T12:00:00Z`, `2010-05-31`, or `48h` (48 hours from now)".to_owned())
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::{HOUR, MINUTE};

    use super::*;

    #[test]
    fn dates_times_and_durations_are_parsed() {
        assert_eq!(parse("1970-01-02").map(UnixTime::ms), Ok(86_400_000));
        assert_eq!(parse("1970-01-01 00:01 UTC").map(UnixTime::ms), Ok(60_000));
        assert_eq!(parse("1970-01-01T00:00:01Z").map(UnixTime::ms), Ok(1000));
        assert_eq!(parse("1970-01-01T01:00:01+01:00").map(UnixTime::ms), Ok(1000));
        assert!(parse("48h").unwrap() > wall_time() + 47 * HOUR);
        assert_eq!(parse("1970-01-01T01:00+01:00").map(UnixTime::ms), Ok(0));
        assert_eq!(parse("1970-01-01T01:00+01:00[Europe/Berlin]").map(UnixTime::ms), Ok(0));
        for text in ["", "soon", "1969-12-31", "2010-13-01", "-1h", "20100531"] {
            assert!(parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_past_time_is_a_day_a_date_or_a_duration() {
        let (now, today) = (wall_time(), parse_past("today").unwrap());
        assert!(today <= now && today == today.truncate(DAY));
        assert_eq!(parse_past("yesterday"), Ok(today - DAY));
        assert!(parse_past("2h").unwrap() <= now - 2 * HOUR + MINUTE);
        assert_eq!(parse_past("1970-01-02"), Ok(UnixTime::EPOCH + DAY));
        for text in ["1970-01-02 00:00:01 UTC", "1970-01-02T00:00:01Z", "1970-01-02 00:00:01"] {
            assert_eq!(parse_past(text), Ok(UnixTime::EPOCH + DAY + SECOND), "{text}");
        }
        assert_eq!(parse_past("1970-01-02T02:00+02:00"), Ok(UnixTime::EPOCH + DAY));
        assert!(parse_past("2010-05-31T12:00[Europe/Berlin]").is_err());
        assert!(parse_past("last week").unwrap_err().contains("yesterday"));
    }

    #[test]
    fn a_time_more_than_two_years_ahead_is_rejected() {
        assert!(parse("730d").is_ok());
        for text in ["731d", "999999d", "18446744073709551615ms", "4764-01-01"] {
            assert_eq!(parse(text).unwrap_err(), "it is more than two years from now", "{text}");
        }
    }

    #[test]
    fn a_time_of_day_without_an_offset_is_rejected() {
        for text in [
            "2010-05-31T18:00",
            "2010-05-31 23:59",
            "2010-05-31T00:00:00",
            "2010-05-31T12:00[Europe/Berlin]",
            "+002010-05-31",
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains("no offset from UTC"), "{text}: {error}");
        }
    }
}
