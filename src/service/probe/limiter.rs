//! Limits visitors' use of the server tests: a few tests per minute for each client network, and
//! one at a time for each domain.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::system::quota::Quota;
use mxfleet_state::{OwnerId, State};
use parking_lot::Mutex;

/// The most tests of one client within [`PERIOD`]. Larger networks may use a multiple of this
/// number.
const USES_MAX: usize = 6;
const PERIOD: Duration = Duration::from_mins(1);
/// Maximum number of remembered client networks. A botnet with more is still limited by
/// [`DOMAINS_MAX`].
const NETWORKS_MAX: usize = 30_000;
/// Maximum number of domains that are tested at the same time.
const DOMAINS_MAX: usize = 20;
/// The same for one customer, whose servers can make each test last for minutes.
const DOMAINS_OF_CUSTOMER_MAX: usize = 3;

/// Why a visitor's test cannot start now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    /// The visitor or its network has used up its quota.
    #[error("You have reached the limit of tests. Please try again in a minute.")]
    Visitor,
    /// Another test of the same domain is running.
    #[error("This domain is being tested already. Please wait until that test is complete.")]
    Domain,
    /// Too many domains are being tested.
    #[error("Too many tests are running. Please try again in a minute.")]
    Everybody,
}

/// The rate and concurrency limiter for visitors' tests. Clones share their state.
#[derive(Debug, Clone)]
pub struct TestLimiter {
    uses: Arc<Mutex<Quota>>,
    domains: Arc<Mutex<HashMap<String, Option<OwnerId>>>>,
}

impl Default for TestLimiter {
    fn default() -> Self {
        let uses = Quota::new(USES_MAX, PERIOD, NETWORKS_MAX);
        Self { uses: Arc::new(Mutex::new(uses)), domains: Arc::default() }
    }
}

/// The exclusive right to test one domain, which is released on drop.
#[derive(Debug)]
pub struct TestPermit {
    limiter: TestLimiter,
    domain: String,
}

impl TestLimiter {
    /// Counts one use, such as a DNS lookup, against the quota of `visitor`.
    ///
    /// # Errors
    ///
    /// Returns [`LimitExceeded::Visitor`] if the visitor or its network has used up its quota for
    /// the minute.
    pub fn charge_visitor(&self, visitor: IpAddr, now: Instant) -> Result<(), LimitExceeded> {
        let mut uses = self.uses.lock();
        if uses.take(visitor, now) { Ok(()) } else { Err(LimitExceeded::Visitor) }
    }

    /// Reserves `domain` for one test.
    ///
    /// # Errors
    ///
    /// Returns [`LimitExceeded::Everybody`] if too many tests are running, and
    /// [`LimitExceeded::Domain`] if `domain` is being tested already.
    pub fn reserve(&self, state: &State, domain: &str) -> Result<TestPermit, LimitExceeded> {
        let (mut domains, owner) = (self.domains.lock(), state.row_of(domain).map(|row| row.owner));
        let own = domains.values().filter(|other| owner.is_some() && **other == owner).count();
        if domains.contains_key(domain) {
            return Err(LimitExceeded::Domain);
        }
        if domains.len() >= DOMAINS_MAX || own >= DOMAINS_OF_CUSTOMER_MAX {
            return Err(LimitExceeded::Everybody);
        }
        domains.insert(domain.to_owned(), owner);
        Ok(TestPermit { limiter: self.clone(), domain: domain.to_owned() })
    }
}

impl Drop for TestPermit {
    fn drop(&mut self) {
        let mut domains = self.limiter.domains.lock();
        domains.remove(&self.domain);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_has_six_tests_per_minute() {
        let (limiter, now) = (TestLimiter::default(), Instant::now());
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        for _ in 0..6 {
            assert_eq!(limiter.charge_visitor(ip("192.0.2.1"), now), Ok(()));
        }
        assert_eq!(limiter.charge_visitor(ip("192.0.2.1"), now), Err(LimitExceeded::Visitor));
        assert_eq!(limiter.charge_visitor(ip("192.0.3.1"), now), Ok(()));
        assert_eq!(limiter.charge_visitor(ip("192.0.2.1"), now + PERIOD), Ok(()));
        let everywhere = (0..256).map(|n| ip(&format!("2001:db8:0:{n:x}00::1")));
        assert_eq!(everywhere.filter(|ip| limiter.charge_visitor(*ip, now).is_ok()).count(), 24);
    }

    #[test]
    fn a_domain_is_tested_by_one_visitor_at_a_time() {
        let limiter = TestLimiter::default();
        let permit = limiter.reserve(&State::default(), "acme.test").unwrap();
        assert_eq!(
            limiter.reserve(&State::default(), "acme.test").unwrap_err(),
            LimitExceeded::Domain
        );
        let others: Vec<_> =
            (1..DOMAINS_MAX).map(|n| limiter.reserve(&State::default(), &n.to_string())).collect();
        assert!(others.iter().all(Result::is_ok));
        assert_eq!(
            limiter.reserve(&State::default(), "other.test").unwrap_err(),
            LimitExceeded::Everybody
        );
        drop(permit);
        assert!(limiter.reserve(&State::default(), "acme.test").is_ok());
    }
}
