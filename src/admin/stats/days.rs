//! A range of days in the statistics, and what its figures lack.
//!
//! This host answers from its own rows, since those of a year are too many to ask for.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use mxfleet_base::system::clock::wall_time;
use mxfleet_fleet::peers::NodeAnswer;
use mxfleet_fleet::stats::{StatsAnswer, StatsQuery};
use mxfleet_reports::stats::{DAYS_KEPT, Key, Period, ProcessCounts, Scope, Stats, gaps};
use mxfleet_state::State;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, parse_duration};

use super::{StatsCall, TIMEOUT, missing_counts_reason};
use crate::protocol::ApiError;
use crate::{Admin, Answer, run_blocking, time};

impl StatsCall {
    /// Returns the numbers of the days that `since` and `until` select, up to today.
    pub(super) fn days(&self, now: UnixTime) -> Answer<Range<u64>> {
        let today = now.periods(DAY);
        let since = parse_day("since", self.since.as_deref())?;
        let until = parse_day("until", self.until.as_deref())?;
        if self.period != Period::default() && self.period != Period::Month {
            return Err(ApiError::invalid(
                "`since`, `until` and `by` count whole days, so omit `period`",
            ));
        }
        let why = match (since, until) {
            (None, Some(_)) => "the period has an end, but no start".to_owned(),
            (None, None) => return Ok(*Period::Month.intervals(now).start()..today + 1),
            (Some(since), Some(until)) if until < since => {
                "the period ends before it begins".to_owned()
            }
            (Some(since), Some(until)) if until == since => {
                "the period is empty; its end is the first day that is left out".to_owned()
            }
            (Some(since), _) if since > today => "the period begins in the future".to_owned(),
            (Some(since), _) if since < Period::Month.first_kept(now) => {
                format!("the figures are kept for only {DAYS_KEPT} days")
            }
            (Some(since), until) => return Ok(since..until.unwrap_or(u64::MAX).min(today + 1)),
        };
        Err(ApiError::invalid(why))
    }
}

/// Parses the start of a day. Another time is refused, because rounding it could bill a day twice.
fn parse_day(field: &str, text: Option<&str>) -> Answer<Option<u64>> {
    let Some(text) = text else { return Ok(None) };
    let is_day = |at: &UnixTime| *at == at.truncate(DAY) || parse_duration(text).is_some();
    let day = time::parse_past(text).ok().filter(is_day).map(|at| at.periods(DAY));
    let why = "use a day in UTC, such as `2010-05-31`, `yesterday` or `7d` (7 days ago)";
    day.map(Some).ok_or_else(|| ApiError::invalid(format!("{field}: {why}")).for_field(field))
}

/// What this host knows about the completeness of its rows.
pub(crate) struct Coverage {
    /// The hosts that have failed to give their latest counts, each with the reason, and the last
    /// day on which they are known to have counted.
    absent: Vec<(String, Option<u64>)>,
    is_caught_up: bool,
    running: BTreeSet<u32>,
    fleet: Vec<ProcessCounts>,
    founded: u64,
}

impl Coverage {
    /// Fetches the latest counts of all hosts.
    pub(crate) async fn refresh(admin: &Admin) -> Answer<Self> {
        let (state, stats) = (admin.view(), admin.stats.local().stats.clone());
        let query = StatsQuery::Latest(state.hosts().since(())?);
        let answers = admin.stats.ask(&query, TIMEOUT).all().await;
        run_blocking(move || Self::read(&state, &stats, &answers)).await?.map_err(unreadable)
    }

    fn read(state: &State, stats: &Stats, answers: &[NodeAnswer<StatsAnswer>]) -> io::Result<Self> {
        let now = wall_time();
        let kept = Period::Month.first_kept(now)..=now.periods(DAY);
        let (mut running, mut absent) = (BTreeSet::new(), Vec::new());
        for answer in answers.iter().filter_map(|reply| reply.answer.as_ref().ok()) {
            running.extend(answer.process);
            if let Err(error) =
                stats.merge(None, &(answer.changes.clone(), answer.mailboxes.clone()))
            {
                absent.push((format!("this host cannot store the latest counts: {error}"), None));
            }
        }
        for reply in answers {
            let why = missing_counts_reason(state, reply);
            let Some((why, host)) = why.zip(state.hosts().named(&reply.node)) else { continue };
            let own = stats.read(Scope::of_host(host.id), Period::Month, kept.clone())?;
            absent.push((why, own.last().map(|ProcessCounts(Key(_, day, _), ..)| *day)));
        }
        absent.dedup();
        let fleet = stats.read(Scope::FLEET, Period::Month, kept)?;
        let founded = state.customers().first_added_at().unwrap_or(now).periods(DAY);
        Ok(Self { absent, is_caught_up: stats.is_caught_up(), running, fleet, founded })
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    /// Returns those of the `days` on which any host has counted.
    pub(crate) fn counted(&self, days: &Range<u64>) -> BTreeSet<u64> {
        let all = self.fleet.iter().map(|ProcessCounts(Key(_, day, _), ..)| *day);
        all.filter(|day| days.contains(day)).collect()
    }

    /// Describes the counts of the `days` that may still arrive.
    pub(crate) fn problems(&self, days: &Range<u64>) -> Vec<String> {
        // Rows arrive in order, so a later day shows that all earlier ones are here.
        let absent = self.absent.iter().filter(|(_, last)| *last < Some(days.end));
        let own = "this host does not have all figures of the others yet".to_owned();
        absent.map(|(why, _)| why.clone()).chain((!self.is_caught_up).then_some(own)).collect()
    }

    /// Describes the counts of the `days` that are lost.
    pub(crate) fn gaps(&self, days: &Range<u64>) -> Vec<String> {
        gaps(&self.fleet, days, &self.running, self.founded)
    }
}

pub(crate) fn unreadable(error: impl std::fmt::Display) -> ApiError {
    ApiError::unavailable(format!("the statistics of this host cannot be read: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn days(since: &str, until: &str) -> Result<Range<u64>, String> {
        let [since, until] = [since, until].map(|it| (!it.is_empty()).then(|| it.to_owned()));
        let call = StatsCall { since, until, ..StatsCall::default() };
        call.days(UnixTime::from_periods(410, DAY)).map_err(|error| error.error)
    }

    #[test]
    fn a_range_has_whole_days_that_are_kept() {
        assert_eq!(days("1970-02-01", "1970-03-01"), Ok(31..59));
        assert_eq!(days("1971-02-01T00:00:00Z", "1971-03-01"), Ok(396..411));
        assert_eq!(days("", ""), Ok(381..411));
        for (since, until, why) in [
            ("1970-03-01", "1970-02-01", "ends before it begins"),
            ("1970-03-01", "1970-03-01", "is empty"),
            ("1970-01-01", "", "400 days"),
            ("1980-01-01", "", "future"),
            ("", "1970-03-01", "no start"),
            ("1970-03-01T00:00+01:00", "", "a day in UTC"),
            ("March", "", "a day in UTC"),
        ] {
            assert!(days(since, until).unwrap_err().contains(why), "{since} {until}");
        }
    }
}
