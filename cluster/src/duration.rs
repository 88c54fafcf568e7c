//! Durations as operators write them and as people read them.

pub(crate) const SECOND_MS: u64 = 1000;
const MINUTE_MS: u64 = 60 * SECOND_MS;
const HOUR_MS: u64 = 60 * MINUTE_MS;
pub(crate) const DAY_MS: u64 = 24 * HOUR_MS;

/// Milliseconds, symbol and word.
type Unit = (u64, &'static str, &'static str);

const SECOND: Unit = (SECOND_MS, "s", "second");
const MILLISECOND: Unit = (1, "ms", "millisecond");
/// The largest first.
const UNITS: [Unit; 5] =
    [(DAY_MS, "d", "day"), (HOUR_MS, "h", "hour"), (MINUTE_MS, "m", "minute"), SECOND, MILLISECOND];

/// Reads `250ms`, `90s`, `4h` or `5d`; returns milliseconds.
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    let (number, symbol) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let (unit_ms, ..) = UNITS.into_iter().find(|unit| unit.1 == symbol)?;
    number.parse::<u64>().ok()?.checked_mul(unit_ms)
}

/// The shortest exact text that [`parse_duration_ms`] reads: `90s`.
pub fn render_duration(ms: u64) -> String {
    let (unit_ms, symbol, _) = exact_unit(ms);
    format!("{}{symbol}", ms / unit_ms)
}

/// Exact, in words: `90 seconds`.
pub fn spell_duration(ms: u64) -> String {
    let (unit_ms, _, word) = exact_unit(ms);
    counted(ms / unit_ms, word)
}

/// Rounded to the largest unit that fits, in words: `2 hours`. `None` below a minute.
pub fn round_duration(ms: u64) -> Option<String> {
    let (unit_ms, _, word) = UNITS.into_iter().find(|unit| (MINUTE_MS..=ms).contains(&unit.0))?;
    Some(counted(ms.saturating_add(unit_ms / 2) / unit_ms, word))
}

/// For a column of a table, rounded down to the largest unit that fits twice: `90s`, `5m`, `47h`.
pub fn abbreviate_seconds(seconds: u64) -> String {
    let ms = seconds.saturating_mul(SECOND_MS);
    let unit = UNITS.into_iter().find(|unit| (SECOND_MS..=ms / 2).contains(&unit.0));
    let (unit_ms, symbol, _) = unit.unwrap_or(SECOND);
    format!("{}{symbol}", ms / unit_ms)
}

fn exact_unit(ms: u64) -> Unit {
    UNITS.into_iter().find(|unit| ms >= unit.0 && ms.is_multiple_of(unit.0)).unwrap_or(MILLISECOND)
}

fn counted(count: u64, word: &str) -> String {
    format!("{count} {word}{}", if count == 1 { "" } else { "s" })
}

/// Whole milliseconds.
pub(crate) fn millis(duration: std::time::Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_back_as_they_were_written() {
        for text in ["90s", "4h", "5d", "1ms", "7m", "0ms"] {
            assert_eq!(render_duration(parse_duration_ms(text).unwrap()), text);
        }
        for text in ["", "5", "d", "-1s", "1.5h", "5 d", "99999999999999999999d"] {
            assert_eq!(parse_duration_ms(text), None, "{text:?}");
        }
    }

    #[test]
    fn durations_for_people_have_one_unit() {
        for (ms, spelled, rounded, abbreviated) in [
            (1000, "1 second", None, "1s"),
            (59_999, "59999 milliseconds", None, "59s"),
            (MINUTE_MS, "1 minute", Some("1 minute"), "60s"),
            (119 * MINUTE_MS, "119 minutes", Some("2 hours"), "119m"),
            (25 * HOUR_MS, "25 hours", Some("1 day"), "25h"),
            (2 * DAY_MS, "2 days", Some("2 days"), "2d"),
        ] {
            assert_eq!(spell_duration(ms), spelled);
            assert_eq!(round_duration(ms).as_deref(), rounded);
            assert_eq!(abbreviate_seconds(ms / 1000), abbreviated);
        }
    }
}
