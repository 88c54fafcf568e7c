//! The availability of the service and of each server by day, and its bars. Pure.

use std::ops::Range;

use maud::{Markup, html};
use mxfleet_cluster::{Host, State, round_duration};
use serde::Serialize;

use crate::components::when::{day, rfc3339};
use crate::components::{Level, class, counted};

const DAYS: u64 = 90;
const DAY_MS: u64 = 86_400_000;
/// A day with this much downtime is red.
const LONG_MS: u64 = 3_600_000;

/// The availability in the last 90 days.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Uptime {
    /// Of the time with data, such as `99.98`; `None` if there is none.
    percent: Option<String>,
    /// Today last.
    days: Vec<Day>,
}

/// One day in UTC.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Day {
    /// `2010-04-28`
    date: String,
    #[serde(skip)]
    start_ms: u64,
    /// The part of the day with data.
    known_ms: u64,
    /// The part of that in which it was not available.
    down_ms: u64,
    /// Whether the operators reported an issue. Its effect on mail is not measured.
    has_issue: bool,
}

impl Uptime {
    /// That of a host, or of the service. Without a quorum, neither counts as available.
    /// `confirmed_ms`: the state may lack what happened later.
    pub(super) fn of(state: &State, host: Option<&Host>, confirmed_ms: u64, now_ms: u64) -> Self {
        let record = state.availability();
        let since_ms = record.since_ms().unwrap_or(u64::MAX);
        let known = since_ms.max(host.map_or(0, |host| host.joined_ms))..confirmed_ms;
        let down = record.downtimes().filter(|row| {
            row.host.as_ref().is_none_or(|(id, _)| host.is_some_and(|host| host.id == *id))
        });
        let down = down.map(|row| row.starts_ms..row.ends_ms.unwrap_or(now_ms));
        let issues = state.notices().iter().filter(|notice| {
            let is_about = |host: &Host| notice.component.as_ref() == Some(&host.name);
            !notice.is_planned() && host.is_none_or(is_about)
        });
        let issues = issues.map(|notice| {
            let ends_ms = notice.resolved_ms.into_iter().chain(notice.ends_ms).min();
            notice.starts_ms..ends_ms.unwrap_or(now_ms)
        });
        Self::new(&known, down.collect(), &issues.collect::<Vec<_>>(), now_ms)
    }

    fn new(
        known: &Range<u64>,
        mut down: Vec<Range<u64>>,
        issues: &[Range<u64>],
        now_ms: u64,
    ) -> Self {
        // Times that overlap count once.
        down.sort_unstable_by_key(|span| span.start);
        let mut covered_ms = 0;
        for span in &mut down {
            span.start = span.start.max(covered_ms);
            covered_ms = covered_ms.max(span.end);
        }
        let one = |number: u64| {
            let whole = number * DAY_MS..(number + 1) * DAY_MS;
            let known = whole.start.max(known.start)..whole.end.min(known.end);
            Day {
                date: rfc3339(whole.start).chars().take_while(|c| *c != 'T').collect(),
                start_ms: whole.start,
                known_ms: overlap(&known, &whole),
                down_ms: down.iter().map(|span| overlap(span, &known)).sum(),
                has_issue: issues.iter().any(|span| overlap(span, &whole) > 0),
            }
        };
        let today = now_ms / DAY_MS;
        let days: Vec<Day> = (today.saturating_sub(DAYS - 1)..=today).map(one).collect();
        let sum = |part: fn(&Day) -> u64| days.iter().map(part).sum();
        Self { percent: percent(sum(|day| day.known_ms), sum(|day| day.down_ms)), days }
    }

    /// A bar for each day, with the same as text. `name`: whose availability it is.
    pub(super) fn render(&self, name: &str) -> Markup {
        let first = self.days.iter().position(|day| day.known_ms > 0);
        let summary = match (&self.percent, first.and_then(|first| self.days.get(first))) {
            (Some(percent), Some(since)) if first > Some(0) => {
                format!("{percent}% available since {}", day(since.start_ms))
            }
            (Some(percent), _) => format!("{percent}% available"),
            (None, _) => "No data yet".to_owned(),
        };
        let notable = || self.days.iter().rev().filter(|day| day.down_ms > 0 || day.has_issue);
        html! {
            div .uptime {
                svg viewBox={ "0 0 " (self.days.len() * 4 - 1) " 1" } preserveAspectRatio="none"
                    role="img" aria-label={ (name) ", by day: " (summary) } {
                    @for (at, one) in self.days.iter().enumerate() {
                        rect class=[one.level().map(class)] x=(at * 4) width="3" height="1" {
                            title { (day(one.start_ms)) ": " (one.words()) }
                        }
                    }
                }
                p { span { (DAYS) " days ago" } strong { (summary) } span { "Today" } }
                @if notable().next().is_some() {
                    details {
                        summary { "Days with problems" span .unseen { " of " (name) } }
                        ul {
                            @for one in notable() { li { (day(one.start_ms)) ": " (one.words()) } }
                        }
                    }
                }
            }
        }
    }
}

impl Day {
    /// `None` without data.
    fn level(&self) -> Option<Level> {
        match self.down_ms {
            LONG_MS.. => Some(Level::Issue),
            1.. => Some(Level::Reduced),
            0 if self.has_issue => Some(Level::Reduced),
            0 => (self.known_ms > 0).then_some(Level::Good),
        }
    }

    fn words(&self) -> String {
        let mut words = percent(self.known_ms, self.down_ms)
            .map_or_else(|| "no data".to_owned(), |percent| format!("{percent}% available"));
        if self.down_ms > 0 {
            words = format!("{words}, down for {}", length(self.down_ms));
        }
        words + if self.has_issue { ", an issue was reported" } else { "" }
    }
}

/// `40 seconds`, `3 minutes`
pub(super) fn length(ms: u64) -> String {
    round_duration(ms).unwrap_or_else(|| counted(ms.div_ceil(1000), "second"))
}

fn overlap(one: &Range<u64>, other: &Range<u64>) -> u64 {
    one.end.min(other.end).saturating_sub(one.start.max(other.start))
}

/// Rounded down, so that only a time without any downtime has 100.
fn percent(known_ms: u64, down_ms: u64) -> Option<String> {
    Some(match (known_ms.saturating_sub(down_ms) * 10_000).checked_div(known_ms)? {
        10_000 => "100".to_owned(),
        share => format!("{}.{:02}", share / 100, share % 100),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downtime_is_split_by_day_and_counted_once_and_only_where_there_is_data() {
        let at = |day: u64, hour: u64| day * DAY_MS + hour * LONG_MS;
        let down = vec![at(99, 23)..at(100, 2), at(100, 1)..at(100, 3), at(90, 0)..at(91, 0)];
        let uptime = Uptime::new(&(at(98, 12)..at(100, 12)), down, &[], at(100, 12));
        let words: Vec<String> = uptime.days.iter().rev().take(4).map(Day::words).collect();
        let expected = [
            "75.00% available, down for 3 hours",
            "95.83% available, down for 1 hour",
            "100% available",
            "no data",
        ];
        assert_eq!(words, expected);
        assert_eq!((uptime.days.len(), uptime.percent.as_deref()), (90, Some("91.66")));
        assert_eq!(uptime.days.iter().filter(|day| day.level().is_none()).count(), 87);
        assert_eq!(percent(90 * DAY_MS, 1).as_deref(), Some("99.99"));
    }
}
