//! Limits mail to role addresses. Each message notifies operators, and some raise an alert, so each
//! client may send only a few per hour.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use mxfleet_base::config::Limits;
use mxfleet_base::system::quota::{Quota, SlidingWindow};

const HOUR: Duration = Duration::from_hours(1);
/// The maximum number of client networks that are tracked. The quota for all clients together still
/// limits a larger botnet.
const NETWORKS_MAX: usize = 10_000;

/// Counts the messages to role addresses, such as `postmaster`, in the last hour.
#[derive(Debug)]
pub(super) struct RoleQuota {
    per_client_max: usize,
    all_max: usize,
    exempt: Vec<IpNet>,
    networks: Quota,
    /// The client networks that have sent at least one message in the last hour.
    seen: Quota,
    all: SlidingWindow,
    /// The recent message counts of customers' contacts, by sender address.
    contacts: HashMap<String, SlidingWindow>,
}

impl RoleQuota {
    pub(super) fn new(limits: &Limits, exempt: Vec<IpNet>) -> Self {
        let per_client_max = limits.role_messages_per_network_max;
        Self {
            per_client_max,
            all_max: limits.role_messages_max,
            exempt,
            networks: Quota::new(per_client_max, HOUR, NETWORKS_MAX),
            seen: Quota::new(1, HOUR, NETWORKS_MAX),
            all: SlidingWindow::default(),
            contacts: HashMap::new(),
        }
    }

    /// Counts a message from `ip`, and returns whether it is within the quota. Half of the total
    /// quota is reserved for each client's first message.
    pub(super) fn take(&mut self, ip: IpAddr, now: Instant) -> bool {
        let is_exempt = self.exempt.iter().any(|network| network.contains(&ip));
        if !is_exempt && !self.networks.take(ip, now) {
            return false;
        }
        let is_first = self.seen.take(ip, now);
        self.all.take(if is_first { self.all_max } else { self.all_max / 2 }, HOUR, now)
    }

    /// Counts a message from an authenticated contact of a customer, and returns whether it is
    /// within that contact's quota.
    pub(super) fn take_contact(&mut self, contact: String, now: Instant) -> bool {
        self.contacts.retain(|_, window| window.is_used(HOUR, now));
        self.contacts.entry(contact).or_default().take(self.per_client_max, HOUR, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn one_client_cannot_use_up_the_quota() {
        let limits = Limits {
            role_messages_per_network_max: 10,
            role_messages_max: 100,
            ..Limits::default()
        };
        let mut quota = RoleQuota::new(&limits, vec!["127.0.0.0/8".parse().unwrap()]);
        let now = Instant::now();
        assert_eq!((0..2000).filter(|_| quota.take(ip("192.0.2.1"), now)).count(), 10);
        assert_eq!((0..2000).filter(|_| quota.take(ip("127.0.0.1"), now)).count(), 40);
        let many = (0..2000_u32).filter(|n| quota.take(ip(&format!("10.{}.0.1", n % 250)), now));
        assert_eq!(many.count(), 50, "one each until the total is reached");
        assert!(!quota.take(ip("198.51.100.1"), now));
        for _ in 0..10 {
            assert!(
                quota.take_contact("ops@acme.test".to_owned(), now),
                "contacts are counted separately"
            );
        }
        assert!(!quota.take_contact("ops@acme.test".to_owned(), now));
        assert!(quota.take_contact("ops@bolt.test".to_owned(), now));
        assert!(quota.take(ip("192.0.2.1"), now + HOUR));
        assert!(quota.take_contact("ops@acme.test".to_owned(), now + HOUR));
        assert_eq!(quota.contacts.len(), 1);
    }
}
