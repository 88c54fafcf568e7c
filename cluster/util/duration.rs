//! Durations as operators write them and as people read them.

use std::time::Duration;

pub const MILLISECOND: Duration = Duration::from_millis(1);
pub const SECOND: Duration = Duration::from_secs(1);
pub const MINUTE: Duration = Duration::from_mins(1);
pub const HOUR: Duration = Duration::from_hours(1);
pub const DAY: Duration = days(1);

/// Returns the duration of `count` days of 24 hours. This stands in for `Duration::from_days`,
/// which is unstable.
pub const fn days(count: u64) -> Duration {
    Duration::from_secs(count.saturating_mul(86_400))
}

/// A unit of time: its length, its symbol and its English name.
type Unit = (Duration, &'static str, &'static str);

const SECONDS: Unit = (SECOND, "s", "second");
const MILLISECONDS: Unit = (MILLISECOND, "ms", "millisecond");
/// The units in which durations are written, from largest to smallest.
const UNITS: [Unit; 5] =
    [(DAY, "d", "day"), (HOUR, "h", "hour"), (MINUTE, "m", "minute"), SECONDS, MILLISECONDS];

/// Parses a duration such as `250ms`, `90s`, `4h` or `5d`. Only `0` needs no unit.
pub fn parse_duration(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (number, symbol) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let (unit, ..) = UNITS.into_iter().find(|unit| unit.1 == symbol)?;
    number.parse::<u64>().ok()?.checked_mul(millis(unit)).map(Duration::from_millis)
}

/// Formats a duration as the shortest exact text that [`parse_duration`] reads, such as `90s`.
pub fn render_duration(duration: Duration) -> String {
    let (unit, symbol, _) = exact_unit(duration);
    format!("{}{symbol}", whole_units(duration, unit))
}

/// Formats a duration exactly and in words, such as `90 seconds`.
pub fn spell_duration(duration: Duration) -> String {
    let (unit, _, word) = exact_unit(duration);
    counted(whole_units(duration, unit), word)
}

/// Formats a duration in words, rounded to the largest unit that fits, such as `2 hours`. Returns
/// `None` below a minute.
pub fn round_duration(duration: Duration) -> Option<String> {
    let (unit, _, word) = UNITS.into_iter().find(|unit| (MINUTE..=duration).contains(&unit.0))?;
    Some(counted(whole_units(duration.saturating_add(unit / 2), unit), word))
}

/// Formats seconds for a table column, rounded down to the largest unit that fits twice: `90s`,
/// `5m`, `47h`.
pub fn abbreviate_seconds(seconds: u64) -> String {
    let duration = Duration::from_secs(seconds);
    let unit = UNITS.into_iter().find(|unit| (SECOND..=duration / 2).contains(&unit.0));
    let (unit, symbol, _) = unit.unwrap_or(SECONDS);
    format!("{}{symbol}", whole_units(duration, unit))
}

fn exact_unit(duration: Duration) -> Unit {
    let fits =
        |(unit, ..): &Unit| duration >= *unit && millis(duration).is_multiple_of(millis(*unit));
    UNITS.into_iter().find(fits).unwrap_or(MILLISECONDS)
}

/// Returns how many times `unit` fits into `duration`.
fn whole_units(duration: Duration, unit: Duration) -> u64 {
    millis(duration) / millis(unit)
}

fn counted(count: u64, word: &str) -> String {
    format!("{count} {word}{}", if count == 1 { "" } else { "s" })
}

/// Returns the whole milliseconds in `duration`, saturating at `u64::MAX`.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_back_as_they_were_written() {
        for text in ["90s", "4h", "5d", "1ms", "7m", "0ms"] {
            assert_eq!(render_duration(parse_duration(text).unwrap()), text);
        }
        for text in ["", "5", "d", "-1s", "1.5h", "5 d", "99999999999999999999d"] {
            assert_eq!(parse_duration(text), None, "{text:?}");
        }
    }

    #[test]
    fn durations_for_people_have_one_unit() {
        for (duration, spelled, rounded, abbreviated) in [
            (SECOND, "1 second", None, "1s"),
            (MINUTE - MILLISECOND, "59999 milliseconds", None, "59s"),
            (MINUTE, "1 minute", Some("1 minute"), "60s"),
            (119 * MINUTE, "119 minutes", Some("2 hours"), "119m"),
            (25 * HOUR, "25 hours", Some("1 day"), "25h"),
            (2 * DAY, "2 days", Some("2 days"), "2d"),
        ] {
            assert_eq!(spell_duration(duration), spelled);
            assert_eq!(round_duration(duration).as_deref(), rounded);
            assert_eq!(abbreviate_seconds(duration.as_secs()), abbreviated);
        }
    }
}
