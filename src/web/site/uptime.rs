//! Computes the daily availability of the service and of each server, and renders it as bars. This
//! module does no I/O.

use std::ops::Range;
use std::time::Duration;

use maud::{Markup, html};
use mxfleet_admin::pages::PublicView;
use mxfleet_state::HostId;
use mxfleet_state::hosts::Host;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, millis, round_duration};
use serde::{Serialize, Serializer};

use crate::components::time_format::{day, rfc3339};
use crate::components::{Level, css_class, pluralize};

const HISTORY_DAYS: u64 = 90;
/// A day with at least this much downtime is shown in red.
const LONG_DOWNTIME: Duration = Duration::from_hours(1);

/// The availability of the service or of one host over the last 90 days.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Uptime {
    /// The availability as a percentage of the time for which there is data, such as `99.98`;
    /// `None` if there is no data.
    percent: Option<String>,
    /// The availability on each day, oldest first and ending with today.
    days: Vec<Day>,
}

/// The availability on one UTC day.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Day {
    /// The date, such as `2010-04-28`.
    date: String,
    #[serde(skip)]
    start: UnixTime,
    /// How much of the day is covered by availability data.
    #[serde(rename = "known_seconds", serialize_with = "in_seconds")]
    known: Duration,
    /// How long the service or host was unavailable within the time that is covered by data.
    #[serde(rename = "down_seconds", serialize_with = "in_seconds")]
    downtime: Duration,
    /// Whether the operators reported an issue on this day. The effect of such an issue on mail is
    /// not measured.
    has_issue: bool,
}

fn in_seconds<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_f64(duration.as_secs_f64())
}

type Spans = Vec<Range<UnixTime>>;

/// Trims spans that overlap, so that no time is counted twice.
fn disjoint(mut spans: Spans) -> Spans {
    spans.sort_unstable_by_key(|span| span.start);
    let mut covered_until = UnixTime::EPOCH;
    for span in &mut spans {
        span.start = span.start.max(covered_until);
        covered_until = covered_until.max(span.end);
    }
    spans
}

impl Uptime {
    /// Computes the availability of `host`, or of the service if `host` is `None`. Without a
    /// quorum, the service counts as down, and nothing is known about a host. Time after `confirmed_at` is ignored, because the state
    /// may be incomplete from then on.
    pub(super) fn from_state(
        state: &PublicView,
        host: Option<&Host>,
        confirmed_at: UnixTime,
        now: UnixTime,
    ) -> Self {
        let record = state.availability();
        let since = record.since().unwrap_or(UnixTime::MAX);
        let known = since.max(host.map_or(UnixTime::EPOCH, |host| host.joined_at))..confirmed_at;
        let spans = |host: Option<HostId>| {
            let rows = record.downtimes().filter(|row| row.host.as_ref().map(|it| it.0) == host);
            Vec::from_iter(rows.map(|row| row.starts_at..row.ends_at.unwrap_or(now)))
        };
        // The only host of a fleet is its quorum.
        let own = host.filter(|_| state.hosts().iter().count() > 1);
        let down = spans(own.map(|host| host.id));
        let unknown = if own.is_some() { spans(None) } else { Vec::new() };
        let issues = state.notices().iter().filter(|notice| {
            let is_about = |host: &Host| notice.component.as_ref() == Some(&host.name);
            !notice.is_planned() && host.is_none_or(is_about)
        });
        let issues = issues.map(|notice| {
            let ends_at = notice.resolved_at.into_iter().chain(notice.ends_at).min();
            notice.starts_at..ends_at.unwrap_or(now)
        });
        Self::new(&known, (down, unknown), &issues.collect::<Vec<_>>(), now)
    }

    fn new(
        known: &Range<UnixTime>,
        (down, unknown): (Spans, Spans),
        issues: &[Range<UnixTime>],
        now: UnixTime,
    ) -> Self {
        let (either, down) = (disjoint([down.clone(), unknown].concat()), disjoint(down));
        let one = |number: u64| {
            let start = UnixTime::from_periods(number, DAY);
            let whole = start..start + DAY;
            let known = whole.start.max(known.start)..whole.end.min(known.end);
            let within = |spans: &Spans| spans.iter().map(|span| overlap(span, &known)).sum();
            let (downtime, down_or_unknown): (Duration, Duration) =
                (within(&down), within(&either));
            Day {
                date: rfc3339(whole.start).chars().take_while(|c| *c != 'T').collect(),
                start: whole.start,
                known: overlap(&known, &whole).saturating_sub(down_or_unknown - downtime),
                downtime,
                has_issue: issues.iter().any(|span| !overlap(span, &whole).is_zero()),
            }
        };
        let today = now.periods(DAY);
        let days: Vec<Day> = (today.saturating_sub(HISTORY_DAYS - 1)..=today).map(one).collect();
        let sum = |part: fn(&Day) -> Duration| days.iter().map(part).sum();
        Self { percent: percent(sum(|day| day.known), sum(|day| day.downtime)), days }
    }

    /// Renders a bar for each day, with an equivalent in text. `name` is the host or service, for
    /// screen readers.
    pub(super) fn render(&self, name: &str) -> Markup {
        let first = self.days.iter().position(|day| !day.known.is_zero());
        let summary = match (&self.percent, first.and_then(|first| self.days.get(first))) {
            (Some(percent), Some(since)) if first > Some(0) => {
                format!("{percent}% available since {}", day(since.start))
            }
            (Some(percent), _) => format!("{percent}% available"),
            (None, _) => "No data yet".to_owned(),
        };
        let notable =
            || self.days.iter().rev().filter(|day| !day.downtime.is_zero() || day.has_issue);
        html! {
            div .uptime {
                svg viewBox={ "0 0 " (self.days.len() * 4 - 1) " 1" } preserveAspectRatio="none"
                    role="img" aria-label={ (name) ", by day: " (summary) } {
                    @for (at, one) in self.days.iter().enumerate() {
                        rect class=[one.level().map(css_class)] x=(at * 4) width="3" height="1" {
                            title { (day(one.start)) ": " (one.describe()) }
                        }
                    }
                }
                p { span { (HISTORY_DAYS) " days ago" } strong { (summary) } span { "Today" } }
                @if notable().next().is_some() {
                    details {
                        summary { "Days with problems" span .unseen { " of " (name) } }
                        ul {
                            @for one in notable() { li { (day(one.start)) ": " (one.describe()) } }
                        }
                    }
                }
            }
        }
    }
}

impl Day {
    /// Returns the severity that colors the day's bar, or `None` if there is no data for the day.
    fn level(&self) -> Option<Level> {
        if self.downtime >= LONG_DOWNTIME {
            Some(Level::Issue)
        } else if !self.downtime.is_zero() || self.has_issue {
            Some(Level::Reduced)
        } else {
            (!self.known.is_zero()).then_some(Level::Good)
        }
    }

    fn describe(&self) -> String {
        let mut words = percent(self.known, self.downtime)
            .map_or_else(|| "no data".to_owned(), |percent| format!("{percent}% available"));
        if !self.downtime.is_zero() {
            words = format!("{words}, down for {}", format_duration(self.downtime));
        }
        words + if self.has_issue { ", an issue was reported" } else { "" }
    }
}

/// Formats a duration in rounded units, such as `40 seconds` or `3 minutes`.
pub(super) fn format_duration(duration: Duration) -> String {
    round_duration(duration).unwrap_or_else(|| pluralize(millis(duration).div_ceil(1000), "second"))
}

fn overlap(one: &Range<UnixTime>, other: &Range<UnixTime>) -> Duration {
    one.end.min(other.end) - one.start.max(other.start)
}

/// Formats the availability as a percentage. It is rounded down, so that only a period without any
/// downtime shows 100.
fn percent(known: Duration, downtime: Duration) -> Option<String> {
    Some(match (millis(known.saturating_sub(downtime)) * 10_000).checked_div(millis(known))? {
        10_000 => "100".to_owned(),
        share => format!("{}.{:02}", share / 100, share % 100),
    })
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::{HOUR, MILLISECOND};

    use super::*;

    #[test]
    fn downtime_is_split_by_day_and_counted_once_and_only_where_there_is_data() {
        let at = |day: u32, hour: u32| UnixTime::EPOCH + day * DAY + hour * HOUR;
        let down = vec![at(99, 23)..at(100, 2), at(100, 1)..at(100, 3), at(90, 0)..at(91, 0)];
        let uptime = Uptime::new(&(at(98, 12)..at(100, 12)), (down, vec![]), &[], at(100, 12));
        let words: Vec<String> = uptime.days.iter().rev().take(4).map(Day::describe).collect();
        let expected = [
            "75.00% available, down for 3 hours",
            "95.83% available, down for 1 hour",
            "100% available",
            "no data",
        ];
        assert_eq!(words, expected);
        assert_eq!((uptime.days.len(), uptime.percent.as_deref()), (90, Some("91.66")));
        assert_eq!(uptime.days.iter().filter(|day| day.level().is_none()).count(), 87);
        assert_eq!(percent(90 * DAY, MILLISECOND).as_deref(), Some("99.99"));
    }

    #[test]
    fn a_time_without_a_quorum_is_no_downtime_of_a_host() {
        let at = |hour: u32| UnixTime::EPOCH + 100 * DAY + hour * HOUR;
        let today = |down| {
            let uptime = Uptime::new(&(at(0)..at(12)), (down, vec![at(2)..at(5)]), &[], at(12));
            uptime.days.last().map(|day| (day.known, day.downtime))
        };
        assert_eq!(today(vec![]), Some((9 * HOUR, Duration::ZERO)));
        assert_eq!(today(vec![at(4)..at(6)]), Some((10 * HOUR, 2 * HOUR)));
    }
}
