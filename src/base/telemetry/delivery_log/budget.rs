//! Limits how many rejections get a line in the delivery log and a record in the trace.
//!
//! Each domain has a budget for each check, so that junk displaces only junk of the same kind and
//! domain. Rejections beyond the budget are only counted. This module does no I/O.

use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The interval at which all budgets of logged rejections are reset.
const PERIOD: Duration = Duration::from_mins(10);

/// The counts of rejections in the current period, and the number that may be logged.
#[derive(Debug)]
pub(super) struct Budget {
    records_max: u64,
    since: Instant,
    /// The number of rejections by check and configured domain. All other rejections share the
    /// empty domain, so a client cannot make the map grow.
    counts: HashMap<&'static str, HashMap<String, u64>>,
}

/// Whether a rejection is logged in full or only counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LogDecision {
    Recorded,
    /// The rejection is the first beyond the budget in this period, which causes a warning.
    FirstCounted,
    Counted,
}

/// A summary of the rejections of one check and domain that were counted but not logged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct OmittedRejections {
    pub(super) check: &'static str,
    /// The domain of the rejections; empty if they concern no customer's domain.
    pub(super) domain: String,
    /// The number of omitted rejections, or `None` in the warning that omission has begun.
    pub(super) count: Option<u64>,
}

impl Budget {
    pub(super) fn new(records_max: u64, now: Instant) -> Self {
        Self { records_max, since: now, counts: HashMap::new() }
    }

    pub(super) fn count(&mut self, check: &'static str, domain: &str) -> LogDecision {
        let domains = self.counts.entry(check).or_default();
        let count = match domains.get_mut(domain) {
            Some(count) => count,
            None => domains.entry(domain.to_owned()).or_default(),
        };
        *count += 1;
        match count.saturating_sub(self.records_max) {
            0 => LogDecision::Recorded,
            1 => LogDecision::FirstCounted,
            _ => LogDecision::Counted,
        }
    }

    pub(super) fn period_has_ended(&self, now: Instant) -> bool {
        now - self.since >= PERIOD
    }

    /// Starts a new period, and returns summaries of the rejections omitted in the previous period.
    pub(super) fn renew(&mut self, now: Instant) -> Vec<OmittedRejections> {
        let Self { records_max, counts, .. } =
            std::mem::replace(self, Self::new(self.records_max, now));
        let all = counts.into_iter().flat_map(|(check, domains)| {
            let beyond = domains.into_iter().filter(move |(_, count)| *count > records_max);
            beyond.map(move |(domain, count)| OmittedRejections {
                check,
                domain,
                count: Some(count - records_max),
            })
        });
        all.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::LogDecision::{Counted, FirstCounted, Recorded};
    use super::*;

    #[test]
    fn a_domain_uses_up_only_its_own_budget_for_one_check() {
        let now = Instant::now();
        let mut budget = Budget::new(2, now);
        let fates = [(); 4].map(|()| budget.count("blacklist", "acme.test"));
        assert_eq!(fates, [Recorded, Recorded, FirstCounted, Counted]);
        assert_eq!(budget.count("blacklist", "bolt.test"), Recorded);
        assert_eq!(budget.count("rspamd", "acme.test"), Recorded);
        assert!(!budget.period_has_ended(now) && budget.period_has_ended(now + PERIOD));
        let omitted =
            OmittedRejections { check: "blacklist", domain: "acme.test".into(), count: Some(2) };
        assert_eq!(budget.renew(now + PERIOD), [omitted]);
        assert_eq!(budget.count("blacklist", "acme.test"), Recorded);
    }
}
