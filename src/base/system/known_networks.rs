//! The networks of known senders: those whose authenticated mail a customer's server has accepted.
//! They are served first when a host is overloaded. The history of an address predicts good mail
//! (Twining et al., USENIX 2004), and is known before any work is spent on a connection.
//!
//! The table of known networks has a fixed size. All networks of a provider are in one shard, so an
//! attacker who becomes known with many networks displaces only that provider's.

use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use parking_lot::Mutex;

use super::client_network::{provider_network, site_network};

/// A network stays known for this time after its last message.
pub const KNOWN_FOR: Duration = days(30);
/// An entry is renewed only after this time, so that most messages change nothing.
const RENEWED_AFTER: Duration = days(7);
/// Networks in each of the 256 shards: 131,072 in all, in 4 MiB.
const SHARD_NETWORKS_MAX: usize = 512;

/// A known sender's network (IPv4 /24 or IPv6 /48), and when mail from it was accepted.
pub type KnownNetwork = (IpNet, UnixTime);

/// The table of known senders' networks. Clones share the same table.
#[derive(Debug, Clone, Default)]
pub struct KnownNetworks(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The entries of each shard, sorted by network.
    shards: HashMap<u8, Vec<KnownNetwork>>,
    changed: BTreeSet<u8>,
}

impl KnownNetworks {
    /// Returns whether the network of `client` is that of a known sender.
    pub fn contains(&self, client: IpAddr, now: UnixTime) -> bool {
        let table = self.0.lock();
        table.shards.get(&shard_of(client)).is_some_and(|shard| {
            let found = shard.binary_search_by_key(&site_network(client), |known| known.0);
            found.is_ok_and(|index| now < shard[index].1 + KNOWN_FOR + RENEWED_AFTER)
        })
    }

    /// Records that a customer's server accepted mail from `client` at this time.
    pub fn add(&self, client: IpAddr, at: UnixTime) {
        let (site, number, mut table) = (site_network(client), shard_of(client), self.0.lock());
        let shard = table.shards.entry(number).or_default();
        match shard.binary_search_by_key(&site, |known| known.0) {
            Ok(index) if at < shard[index].1 + RENEWED_AFTER => return,
            Ok(index) => shard[index].1 = at,
            Err(index) => shard.insert(index, (site, at)),
        }
        if shard.len() > SHARD_NETWORKS_MAX {
            make_room(shard, at);
        }
        table.changed.insert(number);
    }

    /// Adds known networks from the local store or from another host.
    pub fn merge(&self, networks: impl IntoIterator<Item = KnownNetwork>, now: UnixTime) {
        networks.into_iter().for_each(|(network, at)| self.add(network.addr(), at.min(now)));
    }

    /// Returns the known networks in the shard with this `number`.
    pub fn shard(&self, number: u8) -> Vec<KnownNetwork> {
        self.0.lock().shards.get(&number).cloned().unwrap_or_default()
    }

    /// Returns the numbers of the shards that have changed since the last call.
    pub fn take_changed(&self) -> BTreeSet<u8> {
        std::mem::take(&mut self.0.lock().changed)
    }
}

fn shard_of(client: IpAddr) -> u8 {
    let hash = match provider_network(client).addr() {
        IpAddr::V4(ip) => crc32fast::hash(&ip.octets()),
        IpAddr::V6(ip) => crc32fast::hash(&ip.octets()),
    };
    hash.to_le_bytes()[0]
}

/// Drops a shard's expired entries. If the shard is still too large, also drops the oldest entry of
/// the provider with the most entries.
fn make_room(shard: &mut Vec<KnownNetwork>, now: UnixTime) {
    shard.retain(|(_, at)| now < *at + KNOWN_FOR + RENEWED_AFTER);
    let provider = |known: &KnownNetwork| provider_network(known.0.addr());
    let providers = shard.chunk_by(|one, next| provider(one) == provider(next));
    let largest = providers.max_by_key(|networks| networks.len());
    let oldest = largest.and_then(|networks| networks.iter().min_by_key(|known| known.1).copied());
    if shard.len() > SHARD_NETWORKS_MAX {
        shard.retain(|known| Some(*known) != oldest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: UnixTime = UnixTime::from_ms(1_000_000);

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn a_network_is_known_for_a_month_after_its_last_message() {
        let known = KnownNetworks::default();
        known.add(ip("192.0.2.1"), NOW);
        assert!(known.contains(ip("::ffff:192.0.2.200"), NOW));
        assert!(!known.contains(ip("192.0.3.1"), NOW));
        assert_eq!(known.take_changed().len(), 1);
        known.add(ip("192.0.2.2"), NOW + days(6));
        assert!(known.take_changed().is_empty(), "nothing has to be written");
        assert!(known.contains(ip("192.0.2.1"), NOW + days(6) + KNOWN_FOR));
        assert!(!known.contains(ip("192.0.2.1"), NOW + days(7) + KNOWN_FOR));
    }

    #[test]
    fn a_provider_with_many_networks_replaces_only_its_own() {
        let (known, attacker) = (KnownNetworks::default(), ip("2001:db8::1"));
        let mut others = (0..=u16::MAX).map(|n| IpAddr::from((u32::from(n) << 16).to_be_bytes()));
        let neighbor = others.find(|other| shard_of(*other) == shard_of(attacker)).unwrap();
        known.add(neighbor, NOW);
        (0..2000).for_each(|n| known.add(ip(&format!("2001:db8:{n:x}::1")), NOW + days(1)));
        assert_eq!(known.shard(shard_of(attacker)).len(), SHARD_NETWORKS_MAX);
        assert!(known.contains(neighbor, NOW));
    }
}
