//! Points in time, as operators write them and read them.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use mxfleet_base::system::clock::{timestamp, wall_ms};
use mxfleet_cluster::parse_duration_ms;

/// A time that is further away is taken for a typing error.
const AHEAD_MAX_MS: u64 = 2 * 365 * DAY_MS;
const DAY_MS: u64 = 24 * 3600 * 1000;

/// A time for programs: RFC 3339, to the second. Sentences have `clock::moment`.
pub(super) fn render(at_ms: u64) -> String {
    timestamp(at_ms - at_ms % 1000).to_string()
}

/// Parse `2010-05-31T12:00:00Z` (or with another offset), `2010-05-31` (the start of that day in
/// UTC) or `48h` (from now), at most two years ahead. The result is in milliseconds since 1970,
/// UTC.
pub fn parse(text: &str) -> Result<u64, String> {
    let now_ms = wall_ms();
    let at_ms = match parse_duration_ms(text) {
        Some(ms) => now_ms.saturating_add(ms),
        None => parse_date(text)?,
    };
    if at_ms > now_ms.saturating_add(AHEAD_MAX_MS) {
        return Err("it is more than two years from now".to_owned());
    }
    Ok(at_ms)
}

/// Parse a time in the past: `today` and `yesterday` (their start in UTC), `2h` (ago), or a date or
/// time as in [`parse`]. A time without an offset is in UTC, as in the output of all commands.
pub(super) fn parse_past(text: &str) -> Result<u64, String> {
    let now_ms = wall_ms();
    let today_ms = now_ms - now_ms % DAY_MS;
    match text {
        "today" => return Ok(today_ms),
        "yesterday" => return Ok(today_ms.saturating_sub(DAY_MS)),
        _ => {}
    }
    if let Some(ms) = parse_duration_ms(text) {
        return Ok(now_ms.saturating_sub(ms));
    }
    let text = text.strip_suffix("UTC").unwrap_or(text).trim();
    let civil = || {
        // A time zone in brackets would be ignored.
        let civil = text.parse::<DateTime>().ok().filter(|_| !text.contains('['));
        civil.and_then(|civil| civil.to_zoned(TimeZone::UTC).ok()).map(|zoned| zoned.timestamp())
    };
    let timestamp = text.parse::<Timestamp>().ok().or_else(civil).ok_or(
        "use `today`, `yesterday`, `2h` (2 hours ago), `2010-05-31` or `2010-05-31 12:00` (UTC)",
    )?;
    since_1970(timestamp)
}

fn parse_date(text: &str) -> Result<u64, String> {
    // Commands print `2010-05-31 12:00 UTC`.
    let printed = text.strip_suffix(" UTC").map(|time| format!("{time}Z"));
    let timestamp = match printed.as_deref().unwrap_or(text).parse::<Timestamp>() {
        Ok(timestamp) => timestamp,
        Err(_) => parse_day(text)?,
    };
    since_1970(timestamp)
}

fn since_1970(timestamp: Timestamp) -> Result<u64, String> {
    u64::try_from(timestamp.as_millisecond()).map_err(|_| "it is before 1970".to_owned())
}

/// `Date` also parses a day with a time and ignores the time, so the length is checked.
fn parse_day(text: &str) -> Result<Timestamp, String> {
    let is_day = text.len() == "2010-05-31".len();
    let zoned = text.parse::<Date>().ok().and_then(|day| day.to_zoned(TimeZone::UTC).ok());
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
    use super::*;

    #[test]
    fn dates_times_and_durations_are_parsed() {
        assert_eq!(parse("1970-01-02"), Ok(86_400_000));
        assert_eq!(parse("1970-01-01 00:01 UTC"), Ok(60_000));
        assert_eq!(parse("1970-01-01T00:00:01Z"), Ok(1000));
        assert_eq!(parse("1970-01-01T01:00:01+01:00"), Ok(1000));
        assert!(parse("48h").unwrap() > wall_ms() + 47 * 3_600_000);
        assert_eq!(parse("1970-01-01T01:00+01:00"), Ok(0));
        assert_eq!(parse("1970-01-01T01:00+01:00[Europe/Berlin]"), Ok(0));
        for text in ["", "soon", "1969-12-31", "2010-13-01", "-1h", "20100531"] {
            assert!(parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_past_time_is_a_day_a_date_or_a_duration() {
        let (now_ms, today_ms) = (wall_ms(), parse_past("today").unwrap());
        assert!(today_ms <= now_ms && today_ms.is_multiple_of(DAY_MS));
        assert_eq!(parse_past("yesterday"), Ok(today_ms - DAY_MS));
        assert!(parse_past("2h").unwrap() <= now_ms - 2 * 3_600_000 + 60_000);
        assert_eq!(parse_past("1970-01-02"), Ok(DAY_MS));
        for text in ["1970-01-02 00:00:01 UTC", "1970-01-02T00:00:01Z", "1970-01-02 00:00:01"] {
            assert_eq!(parse_past(text), Ok(DAY_MS + 1000), "{text}");
        }
        assert_eq!(parse_past("1970-01-02T02:00+02:00"), Ok(DAY_MS));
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
