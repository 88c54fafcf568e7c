//! Limits the bounces to each domain, so that nobody can use the fleet to flood a domain.
//!
//! Each node counts separately and in memory, so a restart resets the counts.

use std::collections::HashMap;

use mxfleet_state::settings::Rate;
use mxfleet_util::UnixTime;

/// The maximum number of domains whose bounces are counted. Further domains receive no bounces.
const DOMAINS_MAX: usize = 100_000;

/// The rate limiter for bounces, with one counter for each domain that receives them.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    spent: HashMap<Box<str>, BounceCount>,
}

/// The number of bounces to one domain in a period that began with the first of them.
#[derive(Debug, Clone, Copy)]
struct BounceCount {
    since: UnixTime,
    reports: u64,
}

impl Budget {
    /// Returns whether `rate` allows another bounce to `domain`, and counts the bounce if so.
    pub(crate) fn spend(&mut self, domain: &str, rate: Rate, now: UnixTime) -> bool {
        let is_over = |spent: &BounceCount| now - spent.since >= rate.period;
        if self.spent.len() >= DOMAINS_MAX && !self.spent.contains_key(domain) {
            self.spent.retain(|_, spent| !is_over(spent));
            if self.spent.len() >= DOMAINS_MAX {
                return false;
            }
        }
        let fresh = BounceCount { since: now, reports: 0 };
        let spent = self.spent.entry(domain.into()).or_insert(fresh);
        if is_over(spent) {
            *spent = fresh;
        }
        let is_left = spent.reports < rate.count;
        spent.reports += u64::from(is_left);
        is_left
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mxfleet_util::duration::{MILLISECOND, SECOND};

    use super::*;

    fn rate(count: u64, period: Duration) -> Rate {
        Rate { count, period }
    }

    #[test]
    fn the_rate_limits_each_domain_separately() {
        let mut budget = Budget::default();
        let mut spend = |domain, now| budget.spend(domain, rate(2, SECOND), now);
        assert!(
            spend("a.test", UnixTime::from_ms(5))
                && spend("a.test", UnixTime::from_ms(900))
                && !spend("a.test", UnixTime::from_ms(1004))
        );
        assert!(spend("b.test", UnixTime::from_ms(1004)));
        assert!(
            spend("a.test", UnixTime::from_ms(1005))
                && spend("a.test", UnixTime::from_ms(1006))
                && !spend("a.test", UnixTime::from_ms(2004))
        );
        assert!(!budget.spend("c.test", rate(0, SECOND), UnixTime::EPOCH));
    }

    #[test]
    fn a_new_rate_counts_what_was_spent_before() {
        let mut budget = Budget::default();
        assert!(
            budget.spend("a.test", rate(1, SECOND), UnixTime::EPOCH)
                && !budget.spend("a.test", rate(1, SECOND), UnixTime::from_ms(1))
        );
        assert!(
            budget.spend("a.test", rate(2, SECOND), UnixTime::from_ms(2))
                && !budget.spend("a.test", rate(2, 10 * MILLISECOND), UnixTime::from_ms(3))
        );
        assert!(budget.spend("a.test", rate(2, 10 * MILLISECOND), UnixTime::from_ms(10)));
    }

    #[test]
    fn memory_is_bounded() {
        let mut budget = Budget::default();
        for n in 0..DOMAINS_MAX {
            assert!(budget.spend(&format!("{n}.test"), rate(1, SECOND), UnixTime::EPOCH));
        }
        assert!(!budget.spend("late.test", rate(1, SECOND), UnixTime::from_ms(999)));
        assert!(budget.spend("late.test", rate(1, SECOND), UnixTime::from_ms(1000)));
        assert_eq!(budget.spent.len(), 1);
    }
}
