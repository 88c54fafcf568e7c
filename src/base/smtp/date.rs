//! Formats dates for the header fields of messages.

use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimePrinter;
use jiff::tz::TimeZone;

/// Formats a time in microseconds since the Unix epoch as a UTC date of RFC 5322 section 3.3.
pub fn date(at_us: u64) -> String {
    let at = i64::try_from(at_us).ok().and_then(|us| Timestamp::from_microsecond(us).ok());
    let at = at.unwrap_or_default().to_zoned_datetime(TimeZone::UTC);
    // Formatting fails only for a year that does not fit in four digits.
    DateTimePrinter::new().zoned_datetime_to_string(&at).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_date_has_a_weekday_a_time_and_a_zone() {
        assert_eq!(date(0), "Thu, 1 Jan 1970 00:00:00 +0000");
        assert_eq!(date(1_272_463_200_999_999), "Wed, 28 Apr 2010 14:00:00 +0000");
        assert_eq!(date(u64::MAX), "Thu, 1 Jan 1970 00:00:00 +0000", "out of range");
    }
}
