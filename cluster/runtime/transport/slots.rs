//! Bounds the number of peers that are not authenticated yet.
//!
//! A new peer always gets a slot. If there are too many, the network with the most slots loses its
//! oldest one. So a client that holds many connections open only displaces its own.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// A bounded pool of slots, one for each connection that is not authenticated yet.
pub(super) struct Slots {
    max: usize,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    next: u64,
    /// The occupied slots, oldest first, each with the peer's network and the token that evicts it.
    taken: BTreeMap<u64, (IpAddr, CancellationToken)>,
}

/// The place of one unauthenticated peer in the pool, which is freed on drop.
pub(super) struct Slot {
    slots: Arc<Slots>,
    number: u64,
    displaced: CancellationToken,
}

impl Slots {
    pub(super) fn new(max: usize) -> Arc<Self> {
        Arc::new(Self { max, inner: Mutex::default() })
    }

    pub(super) fn acquire(self: &Arc<Self>, address: IpAddr) -> Slot {
        let displaced = CancellationToken::new();
        let mut inner = self.inner.lock();
        let number = inner.next;
        inner.next += 1;
        inner.taken.insert(number, (network(address), displaced.clone()));
        if inner.taken.len() > self.max
            && let Some((_, displaced)) =
                inner.oldest_of_largest_network().and_then(|oldest| inner.taken.remove(&oldest))
        {
            displaced.cancel();
        }
        drop(inner);
        Slot { slots: Arc::clone(self), number, displaced }
    }

    /// Returns the number of slots in use.
    pub(super) fn count(&self) -> usize {
        self.inner.lock().taken.len()
    }
}

impl Inner {
    fn oldest_of_largest_network(&self) -> Option<u64> {
        let mut networks = BTreeMap::new();
        for (network, _) in self.taken.values() {
            *networks.entry(network).or_insert(0_usize) += 1;
        }
        let (largest, _) = networks.into_iter().max_by_key(|(_, slots)| *slots)?;
        let oldest = self.taken.iter().find(|(_, (network, _))| network == largest)?;
        Some(*oldest.0)
    }
}

impl Slot {
    /// Waits until another peer needs this slot.
    pub(super) async fn displaced(&self) {
        self.displaced.cancelled().await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.inner.lock().taken.remove(&self.number);
    }
}

/// Returns the IPv4 /24 or IPv6 /48 that contains `address`. One client may control a whole network
/// of that size.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let [a, b, c, _] = address.octets();
            IpAddr::from([a, b, c, 0])
        }
        IpAddr::V6(address) => {
            let [a, b, c, ..] = address.segments();
            Ipv6Addr::new(a, b, c, 0, 0, 0, 0, 0).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_network() {
        let slots = Slots::new(3);
        let enter = |address: &str| slots.acquire(address.parse().unwrap());
        let host = enter("192.0.2.1");
        let flood: Vec<_> = (1..=9).map(|n| enter(&format!("2001:db8:7:{n}::1"))).collect();
        let displaced = |slot: &Slot| slot.displaced.is_cancelled();
        assert_eq!(flood.iter().filter(|slot| displaced(slot)).count(), 7);
        assert!(!displaced(&host) && !displaced(&flood[8]), "the newest one keeps its slot");
        assert_eq!(slots.count(), 3);
        drop((host, flood));
        assert_eq!(slots.count(), 0);
    }
}
