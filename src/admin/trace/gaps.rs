//! Computes the periods for which a trace search lacks the records of a host. This module
//! does no I/O.

use mxfleet_base::system::clock::format_exact_time;
use mxfleet_reports::trace::Coverage;
use mxfleet_state::trace_log::Tenure;
use mxfleet_util::json_time::Rfc3339;
use mxfleet_util::{UnixTime, json_time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How long before a drained host's retirement its replicated records may end and still count as
/// complete. The host confirms its records only every few seconds.
const RETIREMENT_TOLERANCE_US: u64 = 60_000_000;

/// A period for which the trace records of a host are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Gap {
    /// The name of the host whose records are missing.
    pub host: String,
    /// The start of the period without records.
    #[serde(rename = "since", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub since_us: u64,
    /// The end of the period; `null` if the host is still in service.
    #[serde(rename = "until", with = "json_time::optional_us")]
    #[schemars(with = "Option<Rfc3339>")]
    pub until_us: Option<u64>,
    /// `true` if the host was removed from the fleet or has dropped the records, and `false` if it did
    /// not answer.
    pub is_permanent: bool,
    /// Whether the outcomes are still known for those of the host's messages that had a copy on
    /// another host.
    pub has_outcomes: bool,
}

impl Gap {
    /// Returns the periods since `first_us` for which no replica has all records of the absent
    /// `host`.
    pub(super) fn for_absent_host(
        host: &Tenure,
        is_removed: bool,
        coverage: Option<Coverage>,
        first_us: u64,
    ) -> Vec<Self> {
        let start_us = first_us.max(host.joined_at.us());
        let left_us = host.left_at.map(UnixTime::us);
        let gap = |since_us: u64, until_us, has_outcomes| {
            let (host, since_us) = (host.name.clone(), since_us.max(start_us));
            Self { host, since_us, until_us, is_permanent: is_removed, has_outcomes }
        };
        let mut gaps = Vec::new();
        match coverage {
            None => gaps.push(gap(0, left_us, false)),
            Some(Coverage { since_us, until_us }) => {
                gaps.extend((since_us > start_us).then(|| gap(0, Some(since_us), false)));
                let is_current =
                    left_us.is_some_and(|left_us| left_us < until_us + RETIREMENT_TOLERANCE_US);
                if !(host.is_drained && is_current) {
                    gaps.push(gap(until_us, left_us.map(|left_us| left_us.max(until_us)), true));
                }
            }
        }
        gaps.retain(|gap| gap.until_us.is_none_or(|until_us| until_us >= first_us));
        gaps
    }

    /// Returns the gap of a period in which `host` has dropped records, and describes it.
    pub(super) fn dropped(host: &str, (since_us, until_us): (u64, u64)) -> (Self, String) {
        let (host, until_us) = (host.to_owned(), Some(until_us));
        let gap = Self { host, since_us, until_us, is_permanent: true, has_outcomes: false };
        let text = format!(
            "{}: records {} were dropped: the trace was full or too slow",
            gap.host,
            gap.period()
        );
        (gap, text)
    }

    /// Returns whether the gap overlaps the given period, which has no end if `until_us` is `None`.
    pub(super) fn overlaps(&self, since_us: u64, until_us: Option<u64>) -> bool {
        self.until_us.is_none_or(|end_us| end_us >= since_us)
            && until_us.is_none_or(|until_us| until_us >= self.since_us)
    }

    /// Describes the gap in a sentence. `why` states why the host is absent, such as
    /// `did not answer`.
    pub(super) fn describe(&self, why: &str) -> String {
        let except = if self.has_outcomes {
            ", except the outcomes of messages that had a copy"
        } else {
            ""
        };
        format!("{} {why}; its records {} are missing{except}", self.host, self.period())
    }

    fn period(&self) -> String {
        let since = format_time_us(self.since_us);
        match self.until_us {
            // Round the end up to the next second, so that the period includes all of the missing
            // records.
            Some(until_us) => format!("from {since} to {}", format_time_us(until_us + 999_999)),
            None => format!("since {since}"),
        }
    }
}

/// Formats a time to the second, such as `2010-05-31 14:00:00 UTC`.
pub fn format_time_us(at_us: u64) -> String {
    format_exact_time(UnixTime::from_us(at_us))
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::MINUTE;

    use super::*;

    const MINUTE_US: u64 = 60_000_000;

    /// The gaps, in minutes, of a host that joined at minute 10.
    fn gaps(
        (left, is_drained): (Option<u64>, bool),
        coverage: Option<(u64, u64)>,
        first: u64,
    ) -> Vec<(u64, Option<u64>)> {
        let (name, left_at) =
            ("mx3".to_owned(), left.map(|left| UnixTime::from_periods(left, MINUTE)));
        let host =
            Tenure { id: 3, name, joined_at: UnixTime::from_ms(600_000), left_at, is_drained };
        let coverage = coverage.map(|(since, until)| Coverage {
            since_us: since * MINUTE_US,
            until_us: until * MINUTE_US,
        });
        let gaps = Gap::for_absent_host(&host, true, coverage, first * MINUTE_US).into_iter();
        gaps.map(|gap| (gap.since_us / MINUTE_US, gap.until_us.map(|us| us / MINUTE_US))).collect()
    }

    #[test]
    fn only_a_host_that_was_drained_and_has_handed_over_leaves_no_gap() {
        let (drained, forced, silent) = ((Some(90), true), (Some(90), false), (None, false));
        assert_eq!(gaps(drained, Some((0, 90)), 0), []);
        assert_eq!(gaps(drained, Some((0, 50)), 0), [(50, Some(90))], "an outdated replica");
        assert_eq!(gaps(drained, Some((30, 90)), 0), [(10, Some(30))], "a replica without space");
        assert_eq!(gaps(drained, None, 0), [(10, Some(90))]);
        assert_eq!(gaps(forced, Some((0, 90)), 0), [(90, Some(90))]);
        assert_eq!(gaps(silent, Some((0, 80)), 0), [(80, None)]);
    }

    #[test]
    fn a_gap_ends_with_the_retention() {
        assert_eq!(gaps((Some(90), false), None, 40), [(40, Some(90))]);
        assert_eq!(gaps((Some(90), false), None, 91), []);
        assert_eq!(gaps((Some(90), false), Some((30, 80)), 91), []);
    }
}
