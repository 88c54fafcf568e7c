//! Limits how often clients may do something within a period, by client network.

use std::collections::{HashMap, VecDeque};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;

use super::client_network::client_networks;

/// A sliding-window rate limiter, which stores the times of recent uses.
#[derive(Debug, Clone, Default)]
pub struct SlidingWindow(VecDeque<Instant>);

impl SlidingWindow {
    /// Counts one use and returns `true`, unless there already were `most` uses within `period`.
    pub fn take(&mut self, most: usize, period: Duration, now: Instant) -> bool {
        let is_free = self.has_room(most, period, now);
        if is_free {
            self.0.push_back(now);
        }
        is_free
    }

    /// Returns whether a use was counted within the last `period`.
    pub fn is_used(&self, period: Duration, now: Instant) -> bool {
        self.0.back().is_some_and(|at| now.saturating_duration_since(*at) < period)
    }

    fn has_room(&mut self, most: usize, period: Duration, now: Instant) -> bool {
        while self.0.front().is_some_and(|at| now.saturating_duration_since(*at) >= period) {
            self.0.pop_front();
        }
        self.0.len() < most
    }
}

/// A rate limiter with one sliding window for each client network. When there are too many
/// networks, the least recently used are evicted.
#[derive(Debug)]
pub struct Quota {
    uses_max: usize,
    period: Duration,
    networks_max: usize,
    uses: HashMap<IpNet, SlidingWindow>,
}

impl Quota {
    /// Creates a quota that allows each client `uses_max` uses within `period`, and tracks up to
    /// `networks_max` networks.
    pub fn new(uses_max: usize, period: Duration, networks_max: usize) -> Self {
        Self { uses_max, period, networks_max, uses: HashMap::new() }
    }

    /// Counts one use by the client at `ip`. Returns `false` and counts nothing if the client or
    /// its network has exhausted its quota.
    pub fn take(&mut self, ip: IpAddr, now: Instant) -> bool {
        for (network, multiple) in client_networks(ip) {
            if let Some(uses) = self.uses.get_mut(&network)
                && !uses.has_room(self.uses_max * multiple, self.period, now)
            {
                return false;
            }
        }
        for (network, _) in client_networks(ip) {
            self.make_room(network);
            self.uses.entry(network).or_default().0.push_back(now);
        }
        true
    }

    /// Evicts the least recently used quarter of the networks if the table is full. Evicting in
    /// bulk avoids a scan for each use during a flood from many networks.
    fn make_room(&mut self, network: IpNet) {
        if self.uses.len() < self.networks_max || self.uses.contains_key(&network) {
            return;
        }
        let mut last: Vec<Instant> =
            self.uses.values().filter_map(|uses| uses.0.back().copied()).collect();
        let quarter = last.len() / 4;
        let (_, cut, _) = last.select_nth_unstable(quarter);
        self.uses.retain(|_, uses| uses.0.back().is_some_and(|at| at > cut));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_mins(1);

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn neighbors_share_a_larger_quota() {
        let (mut quota, now) = (Quota::new(2, PERIOD, 100), Instant::now());
        assert!(quota.take(ip("192.0.2.1"), now) && quota.take(ip("192.0.2.1"), now));
        assert!(!quota.take(ip("::ffff:192.0.2.1"), now), "the address has used its quota");
        assert!(quota.take(ip("192.0.2.2"), now) && quota.take(ip("192.0.2.3"), now));
        assert!(!quota.take(ip("192.0.2.4"), now), "and so has its /24");
        assert!(quota.take(ip("192.0.3.1"), now));
        assert!(quota.take(ip("192.0.2.1"), now + PERIOD));
    }

    #[test]
    fn one_ipv6_site_cannot_evade_the_quota() {
        let (mut quota, now) = (Quota::new(2, PERIOD, 10_000), Instant::now());
        let taken = (0..200).filter(|n| quota.take(ip(&format!("2001:db8:0:{n:x}::1")), now));
        assert_eq!(taken.count(), 4, "the /56 around them");
    }

    #[test]
    fn the_number_of_networks_is_limited() {
        let (mut quota, now) = (Quota::new(2, PERIOD, 50), Instant::now());
        for n in 0..200_u32 {
            let at = now + Duration::from_micros(n.into());
            assert!(quota.take(ip(&format!("10.{n}.0.1")), at));
            assert!(quota.uses.len() <= 50);
        }
        let is_known = |text: &str| quota.uses.contains_key(&IpNet::from(ip(text)));
        assert!(is_known("10.199.0.1") && !is_known("10.0.0.1"), "the oldest are forgotten");
    }
}
