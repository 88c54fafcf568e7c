//! Addresses that lead to the fleet although no host has them: NAT, load balancers. They are found
//! by the greeting that comes from them.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;

/// The most looping addresses that are remembered. A fleet has a few, but strangers can imitate its
/// greeting at any number.
const ALIASES_MAX: usize = 1000;

/// The addresses at which a host of the fleet has greeted, each with the time until which it is
/// avoided. Clones share the same map.
///
/// A server that imitates the greeting stops only the mail that is routed to its own address.
#[derive(Debug, Clone, Default)]
pub struct LoopAddresses(Arc<Mutex<HashMap<SocketAddr, Instant>>>);

impl LoopAddresses {
    /// Adds an address that leads back to the fleet. If there are too many, the oldest is
    /// forgotten.
    pub(super) fn insert(&self, address: SocketAddr, until: Instant) {
        let mut aliases = self.0.lock();
        if aliases.len() >= ALIASES_MAX
            && let Some((&oldest, _)) = aliases.iter().min_by_key(|(_, until)| **until)
        {
            aliases.remove(&oldest);
        }
        aliases.insert(address, until);
    }

    pub(super) fn contains(&self, address: SocketAddr, now: Instant) -> bool {
        self.0.lock().get(&address).is_some_and(|until| now < *until)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn aliases_expire_and_their_number_is_limited() {
        let (aliases, now) = (LoopAddresses::default(), Instant::now());
        let at = |port| SocketAddr::from(([192, 0, 2, 1], port));
        for port in 1..=2000 {
            aliases.insert(at(port), now + Duration::from_secs(port.into()));
        }
        assert_eq!(aliases.0.lock().len(), ALIASES_MAX);
        assert!(aliases.contains(at(2000), now) && !aliases.contains(at(1000), now));
        assert!(!aliases.contains(at(2000), now + Duration::from_secs(2000)));
    }
}
