//! Remembers clients that waited for the greeting, so that it is not delayed for them again.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The size of the hash table of clients. Clients that share a slot evict each other, and get the
/// greeting pause again.
const SLOTS: u64 = 1 << 15;
/// How long a client that waited for the greeting is exempt from the greeting pause.
const REMEMBERED_FOR: Duration = Duration::from_hours(1);
/// The number of low bits of a slot that hold the expiry time, in seconds. The other bits identify
/// the client.
const TIME_BITS: u32 = 32;

/// A lossy set of the clients that recently waited for the SMTP greeting before they talked.
pub(super) struct PatientClients {
    slots: Box<[AtomicU64]>,
    hasher: RandomState,
    epoch: Instant,
}

impl PatientClients {
    pub(super) fn new(now: Instant) -> Self {
        let slots = (0..SLOTS).map(|_| AtomicU64::new(0)).collect();
        Self { slots, hasher: RandomState::new(), epoch: now }
    }

    /// Returns whether `client` has recently waited for the greeting.
    pub(super) fn contains(&self, client: IpAddr, now: Instant) -> bool {
        let (slot, mark) = self.slot_and_tag(client);
        let known = slot.load(Ordering::Relaxed);
        let until_s = known & u64::from(u32::MAX);
        known >> TIME_BITS == mark && self.seconds(now) < until_s
    }

    pub(super) fn add(&self, client: IpAddr, now: Instant) {
        let (slot, mark) = self.slot_and_tag(client);
        let until_s = self.seconds(now + REMEMBERED_FOR);
        slot.store(mark << TIME_BITS | until_s, Ordering::Relaxed);
    }

    fn slot_and_tag(&self, client: IpAddr) -> (&AtomicU64, u64) {
        let hash = self.hasher.hash_one(client.to_canonical());
        let slot = usize::try_from(hash % SLOTS).unwrap_or_default();
        (&self.slots[slot], hash >> TIME_BITS)
    }

    fn seconds(&self, now: Instant) -> u64 {
        now.saturating_duration_since(self.epoch).as_secs().min(u64::from(u32::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_is_remembered_for_an_hour() {
        let start = Instant::now();
        let clients = PatientClients::new(start);
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        assert!(!clients.contains(ip("192.0.2.1"), start));
        clients.add(ip("::ffff:192.0.2.1"), start);
        assert!(clients.contains(ip("192.0.2.1"), start));
        assert!(!clients.contains(ip("192.0.2.2"), start));
        let soon = start + REMEMBERED_FOR;
        assert!(clients.contains(ip("192.0.2.1"), soon - Duration::from_secs(1)));
        assert!(!clients.contains(ip("192.0.2.1"), soon));
    }

    #[test]
    fn many_clients_need_no_more_memory() {
        let now = Instant::now();
        let clients = PatientClients::new(now);
        let client = |number: u32| IpAddr::from(number.to_be_bytes());
        (0..200_000).for_each(|number| clients.add(client(number), now));
        let known = (0..200_000).filter(|number| clients.contains(client(*number), now)).count();
        assert!((1..=SLOTS).contains(&(known as u64)), "{known}");
    }
}
