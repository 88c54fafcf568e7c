//! Limits the bounces to each domain, so that nobody can use the fleet to flood a domain.
//!
//! Each node counts separately and in memory, so a restart resets the counts.

use std::collections::{HashMap, VecDeque};

use mxfleet_base::share::{Ledger, Party, Resource, limited};
use mxfleet_state::settings::Rate;
use mxfleet_util::UnixTime;

/// The maximum number of domains whose bounces are counted. Each is charged to the network of the
/// message that caused its first bounce. A network without room causes none to further domains.
const DOMAINS_MAX: u64 = 100_000;

/// The rate limiter for bounces, with one counter for each domain that receives them.
#[derive(Debug)]
pub(crate) struct Budget {
    spent: HashMap<Box<str>, BounceCount>,
    /// The domains in `spent`, oldest first, each with the party that is charged for it.
    order: VecDeque<(Box<str>, Party)>,
    domains: Ledger<Party>,
}

impl Default for Budget {
    fn default() -> Self {
        Self { spent: HashMap::new(), order: VecDeque::new(), domains: Ledger::new(DOMAINS_MAX) }
    }
}

/// The number of bounces to one domain in a period that began with the first of them.
#[derive(Debug, Clone, Copy)]
struct BounceCount {
    since: UnixTime,
    reports: u64,
}

impl Budget {
    /// Returns whether `rate` allows another bounce to `domain`, and counts the bounce if so.
    pub(crate) fn spend(&mut self, domain: &str, client: Party, rate: Rate, now: UnixTime) -> bool {
        let is_over = |spent: &BounceCount| now - spent.since >= rate.period;
        while let Some((old, party)) =
            self.order.pop_front_if(|(old, _)| self.spent.get(old).is_none_or(is_over))
        {
            self.spent.remove(&old);
            self.domains.release(party, 1);
        }
        if !self.spent.contains_key(domain) {
            if !self.domains.has_room(client, 1) {
                limited::note(Resource::BounceBudgets, client);
                return false;
            }
            self.domains.add(client, 1);
            self.order.push_back((domain.into(), client));
        }
        let fresh = BounceCount { since: now, reports: 0 };
        let spent = self.spent.entry(domain.into()).or_insert(fresh);
        // The clock may have been set back since an older domain was added.
        if is_over(spent) {
            *spent = fresh;
        }
        let is_left = spent.reports < rate.count;
        spent.reports += u64::from(is_left);
        is_left
    }

    /// Takes back a bounce that was counted, but could not be stored.
    pub(crate) fn refund(&mut self, domain: &str) {
        if let Some(spent) = self.spent.get_mut(domain) {
            spent.reports = spent.reports.saturating_sub(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use mxfleet_util::duration::{MILLISECOND, SECOND};

    use super::*;

    const CLIENT: Party = Party::Bounces;

    fn rate(count: u64, period: Duration) -> Rate {
        Rate { count, period }
    }

    #[test]
    fn the_rate_limits_each_domain_separately() {
        let mut budget = Budget::default();
        let mut spend = |domain, now| budget.spend(domain, CLIENT, rate(2, SECOND), now);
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
        budget.refund("a.test");
        assert!(budget.spend("a.test", CLIENT, rate(2, SECOND), UnixTime::from_ms(2004)));
        assert!(!budget.spend("c.test", CLIENT, rate(0, SECOND), UnixTime::EPOCH));
    }

    #[test]
    fn a_new_rate_counts_what_was_spent_before() {
        let mut budget = Budget::default();
        assert!(
            budget.spend("a.test", CLIENT, rate(1, SECOND), UnixTime::EPOCH)
                && !budget.spend("a.test", CLIENT, rate(1, SECOND), UnixTime::from_ms(1))
        );
        assert!(
            budget.spend("a.test", CLIENT, rate(2, SECOND), UnixTime::from_ms(2))
                && !budget.spend("a.test", CLIENT, rate(2, 10 * MILLISECOND), UnixTime::from_ms(3))
        );
        assert!(budget.spend("a.test", CLIENT, rate(2, 10 * MILLISECOND), UnixTime::from_ms(10)));
    }

    #[test]
    fn one_network_cannot_fill_the_table() {
        let mut budget = Budget::default();
        for n in 0..DOMAINS_MAX / 2 {
            assert!(budget.spend(&format!("{n}.test"), CLIENT, rate(1, SECOND), UnixTime::EPOCH));
        }
        assert!(!budget.spend("late.test", CLIENT, rate(1, SECOND), UnixTime::from_ms(999)));
        let other = Party::of_client([192, 0, 2, 1].into());
        assert!(budget.spend("other.test", other, rate(1, SECOND), UnixTime::EPOCH));
        assert!(budget.spend("late.test", CLIENT, rate(1, SECOND), UnixTime::from_ms(1000)));
        assert_eq!(budget.spent.len(), 1);
    }
}
