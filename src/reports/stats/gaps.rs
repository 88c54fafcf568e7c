//! Finds out from the fleet's daily rows which counts are missing. This module does no I/O.

use std::collections::BTreeSet;
use std::ops::Range;

use mxfleet_base::system::clock::format_day;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;

use super::row::{Key, Measure, ProcessCounts, Values};

/// Describes what the counts of the `days` lack. `fleet` has all daily rows of the fleet, `running`
/// are the processes that still count, and there have been customers since the day `founded`.
pub fn gaps(
    fleet: &[ProcessCounts],
    days: &Range<u64>,
    running: &BTreeSet<u32>,
    founded: u64,
) -> Vec<String> {
    let days_with = |is_meant: &dyn Fn(u32, &Values) -> bool| {
        let rows = fleet.iter().filter(|ProcessCounts(_, id, values)| is_meant(*id, values));
        BTreeSet::from_iter(rows.map(|ProcessCounts(Key(_, day, _), ..)| *day))
    };
    let date = |day: &u64| format_day(UnixTime::from_periods(*day, DAY));
    let mut gaps = Vec::new();

    let all = days_with(&|_, _| true);
    if let Some(first) = all.first().filter(|first| days.start <= **first && founded < **first) {
        gaps.push(format!("the figures begin on {}", date(first)));
    }
    if let Some(last) = days_with(&|_, values| is_of_version_18(values)).range(days.start..).last()
    {
        gaps.push(format!(
            "until the upgrade on {}, only recipients and rejections were counted",
            date(last)
        ));
    }
    let is_unfinished = |id, values: &Values| {
        values.get(Measure::Opened) > values.get(Measure::Closed) && !running.contains(&id)
    };
    for (found, what) in [
        (days_with(&is_unfinished), "has failed, so its last mail may be missing"),
        (days_with(&|_, values| values.get(Measure::Dropped) > 0), "could not write its counts"),
        (days_with(&|_, values| values.get(Measure::Began) > 0), "has lost its earlier counts"),
    ] {
        let dates = Vec::from_iter(found.range(days.clone()).map(date));
        if !dates.is_empty() {
            gaps.push(format!("on {}, a host {what}", dates.join(", ")));
        }
    }
    gaps
}

/// Returns whether a row has recipients that were counted without their messages.
fn is_of_version_18(values: &Values) -> bool {
    let [plain, tls] =
        [false, true].map(|is_encrypted| values.get(Measure::Received { is_encrypted }));
    let accepted = values.get(Measure::Accepted);
    plain + tls < accepted || (accepted > 0 && values.get(Measure::Messages) == 0)
}

#[cfg(test)]
mod tests {
    use super::super::{Period, Scope};
    use super::Measure::{Accepted, Closed, Dropped, Opened};
    use super::*;

    fn found(rows: &[(u64, u32, &[Measure])], days: Range<u64>, founded: u64) -> String {
        let row = |(day, process, measures): &(u64, u32, &[Measure])| {
            let mut values = Values::default();
            measures.iter().for_each(|measure| values.add(&Values::of(*measure, 1)));
            ProcessCounts(Key(Period::Month, *day, Scope::FLEET), *process, values)
        };
        gaps(&Vec::from_iter(rows.iter().map(row)), &days, &[7].into(), founded).join("; ")
    }

    #[test]
    fn only_the_day_of_a_crash_or_a_full_disk_is_incomplete() {
        let rows: &[(_, _, &[_])] =
            &[(1, 5, &[Opened, Closed]), (2, 5, &[Opened]), (3, 7, &[Opened]), (4, 7, &[Dropped])];
        assert_eq!(found(rows, 0..2, 1) + &found(rows, 3..4, 1), "");
        assert!(found(rows, 0..3, 1).starts_with("on 1970-01-03, a host has failed"));
        assert_eq!(found(rows, 3..9, 1), "on 1970-01-05, a host could not write its counts");
    }

    #[test]
    fn the_days_before_an_upgrade_or_a_restore_are_incomplete() {
        let rows: &[(_, _, &[_])] = &[(5, 1, &[Accepted]), (6, 7, &[Opened])];
        assert_eq!(found(rows, 6..9, 0), "");
        assert!(found(rows, 0..2, 5).starts_with("until the upgrade on 1970-01-06"));
        assert!(found(rows, 0..2, 4).starts_with("the figures begin on 1970-01-06"));
    }
}
