//! Limits connections, in total and by client network.
//!
//! When the limit is reached, a new client evicts the longest-idle connection of the site (IPv4 /24
//! or IPv6 /48) with the most connections. So one network cannot lock out other clients. Nor can
//! strangers from many networks, because a known client evicts the oldest of their connections.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use ipnet::IpNet;
use parking_lot::Mutex;
use prometheus::IntGauge;
use tokio::sync::Notify;

use super::client_network::{client_networks, site_network};
use super::clock;

/// How long a busy connection is protected from eviction. The protection ends so that no client can
/// keep a slot forever.
const BUSY_PROTECTION_US: u64 = 30_000_000;
/// The age at which a stranger's only connection may be evicted for another stranger.
const STRANGER_PROTECTION_US: u64 = 10_000_000;

/// The connection limits that a gate enforces.
#[derive(Debug)]
pub struct GateLimits {
    /// The maximum number of connections of all clients together.
    pub places_max: usize,
    /// The maximum number of connections of one client while the gate is crowded. See
    /// `client_networks` for larger networks.
    pub per_client_max: usize,
    /// The number of connection slots that are reserved for exempt networks and for sites without a
    /// connection.
    pub reserved: usize,
    /// The number of connections at which the gate counts as crowded, so that per-client limits
    /// apply.
    pub crowded_from: usize,
    /// The networks that are exempt from per-client limits.
    pub exempt: Vec<IpNet>,
    /// Whether a new connection may evict any idle one, as in HTTP, where idle connections can be
    /// closed at any time.
    pub replaces_idle: bool,
}

/// Why a client's connection is refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LimitReached {
    /// All connection slots are in use, and no connection may be evicted for this client.
    Everywhere,
    /// The client or its network has reached its limit.
    Network,
}

/// A limiter that admits connections, and evicts others when slots are scarce.
#[derive(Debug)]
pub struct Gate {
    rules: GateLimits,
    epoch: Instant,
    /// The metric that reports the number of connections.
    gauge: Option<IntGauge>,
    crowded: AtomicBool,
    /// The number of busy connections that are protected from eviction.
    protected: AtomicUsize,
    inside: Mutex<ConnectionTable>,
}

#[derive(Debug, Default)]
struct ConnectionTable {
    all: usize,
    /// The number of connections of each network, at every prefix length. Exempt clients are not
    /// counted.
    networks: HashMap<IpNet, usize>,
    /// The connections that may be evicted, by site (IPv4 /24 or IPv6 /48).
    sites: HashMap<IpNet, Vec<Arc<ConnectionSlot>>>,
    /// The keys of `sites`, ordered by their number of connections.
    sizes: BTreeSet<(usize, IpNet)>,
    /// The connections of clients that are neither known senders nor exempt, by start time.
    strangers: BTreeMap<u64, Arc<ConnectionSlot>>,
    /// When the newest connection began, in microseconds since the gate was created.
    newest_us: u64,
}

/// The gate's record of one admitted connection.
#[derive(Debug)]
struct ConnectionSlot {
    ip: IpAddr,
    is_exempt: bool,
    is_known: bool,
    /// When the connection began, in microseconds since the gate was created. The value is unique
    /// to this connection.
    since_us: u64,
    /// When the connection was last active, in microseconds since the gate was created.
    active_us: AtomicU64,
    /// When the connection became busy, in microseconds since the gate was created, plus one. Zero
    /// means idle.
    busy_us: AtomicU64,
    /// The connection's index in the list of its site. The index changes only under the gate's
    /// lock.
    index: AtomicUsize,
    is_dismissed: AtomicBool,
    dismissal: Notify,
}

/// A guard that holds one connection slot until it is dropped.
#[derive(Debug)]
pub struct ConnectionPermit {
    gate: Arc<Gate>,
    seat: Arc<ConnectionSlot>,
}

impl Gate {
    /// Creates a gate without connections. `gauge`, if given, reports the number of connections.
    pub fn new(rules: GateLimits, gauge: Option<IntGauge>) -> Self {
        Self {
            rules,
            epoch: clock::now(),
            gauge,
            crowded: AtomicBool::new(false),
            protected: AtomicUsize::new(0),
            inside: Mutex::default(),
        }
    }

    /// Admits the client at `ip` as a stranger, possibly by evicting another connection.
    ///
    /// # Errors
    ///
    /// Returns [`LimitReached::Network`] if the client's network is at its limit, and
    /// [`LimitReached::Everywhere`] if no slot is free and no connection may be evicted.
    pub fn enter(self: &Arc<Self>, ip: IpAddr) -> Result<ConnectionPermit, LimitReached> {
        self.enter_as(ip, false)
    }

    /// Admits the client at `ip`, possibly by evicting another connection. A client that `is_known`
    /// has priority over strangers.
    ///
    /// # Errors
    ///
    /// Returns [`LimitReached::Network`] if the client's network is at its limit, and
    /// [`LimitReached::Everywhere`] if no slot is free and no connection may be evicted.
    pub fn enter_as(
        self: &Arc<Self>,
        ip: IpAddr,
        is_known: bool,
    ) -> Result<ConnectionPermit, LimitReached> {
        let ip = ip.to_canonical();
        let is_exempt = self.rules.exempt.iter().any(|network| network.contains(&ip));
        let mut inside = self.inside.lock();
        if !is_exempt {
            self.make_room_in_networks(&mut inside, ip)?;
        }
        let is_known = is_known || is_exempt;
        self.make_room(&mut inside, ip, is_exempt, is_known)?;
        let now_us = self.now_us();
        inside.newest_us = now_us.max(inside.newest_us + 1);
        let seat = Arc::new(ConnectionSlot {
            ip,
            is_exempt,
            is_known,
            since_us: inside.newest_us,
            active_us: AtomicU64::new(now_us),
            busy_us: AtomicU64::new(0),
            index: AtomicUsize::new(0),
            is_dismissed: AtomicBool::new(false),
            dismissal: Notify::new(),
        });
        self.add(&mut inside, &seat);
        drop(inside);
        Ok(ConnectionPermit { gate: Arc::clone(self), seat })
    }

    /// Enforces the per-network limits for a new connection. They apply only while slots are
    /// scarce, because large providers send from a single network. They never apply to a site's
    /// first connection, because others may have filled the network around that site.
    fn make_room_in_networks(
        &self,
        inside: &mut ConnectionTable,
        ip: IpAddr,
    ) -> Result<(), LimitReached> {
        if inside.all < self.rules.crowded_from || !inside.sites.contains_key(&site_network(ip)) {
            return Ok(());
        }
        let is_full = |(network, multiple): &(IpNet, usize)| {
            let count = inside.networks.get(network).copied().unwrap_or(0);
            count >= self.rules.per_client_max.saturating_mul(*multiple)
        };
        let Some((network, _)) = client_networks(ip).find(is_full) else { return Ok(()) };
        if !self.rules.replaces_idle {
            return Err(LimitReached::Network);
        }
        let idle = self.longest_idle(inside, site_network(ip), |seat| network.contains(&seat.ip));
        self.evict(inside, &idle.ok_or(LimitReached::Network)?);
        Ok(())
    }

    fn make_room(
        &self,
        inside: &mut ConnectionTable,
        ip: IpAddr,
        is_exempt: bool,
        is_known: bool,
    ) -> Result<(), LimitReached> {
        let rules = &self.rules;
        let own = inside.sites.get(&site_network(ip)).map_or(0, Vec::len);
        let may_use_all = is_exempt || own == 0;
        let reserved = if may_use_all { 0 } else { rules.reserved };
        if inside.all < rules.places_max.saturating_sub(reserved) {
            return Ok(());
        }
        // A site must have two more connections than the client's to lose one. Otherwise two sites
        // would evict each other's connections forever.
        let least = if is_exempt || rules.replaces_idle { 1 } else { own + 2 };
        let larger = || inside.sizes.iter().rev().take_while(|(size, _)| *size >= least);
        // A known site keeps its connections while it is within its limit.
        let spare = larger().find_map(|(size, site)| {
            let is_too_large = *size > rules.per_client_max.saturating_mul(2);
            self.longest_idle(inside, *site, |seat| is_too_large || !seat.is_known)
        });
        let oldest = || match is_known {
            // Known clients leave strangers at least the reserved number of slots.
            true if is_exempt || inside.strangers.len() > rules.reserved => {
                self.oldest_stranger(inside, 0)
            }
            false if own == 0 => self.oldest_stranger(inside, STRANGER_PROTECTION_US),
            true | false => None,
        };
        let any = || larger().find_map(|(_, site)| self.longest_idle(inside, *site, |_| true));
        let may_replace_any = is_known || rules.replaces_idle || inside.strangers.is_empty();
        let replaced = spare.or_else(oldest).or_else(|| may_replace_any.then(any)?);
        self.evict(inside, &replaced.ok_or(LimitReached::Everywhere)?);
        Ok(())
    }

    /// Returns the oldest connection of a stranger that is at least `age_us` old and may be
    /// evicted.
    fn oldest_stranger(
        &self,
        inside: &ConnectionTable,
        age_us: u64,
    ) -> Option<Arc<ConnectionSlot>> {
        let now_us = self.now_us().max(inside.newest_us);
        let mut old = inside.strangers.range(..=now_us.checked_sub(age_us)?).map(|(_, seat)| seat);
        old.find(|seat| !seat.is_protected(now_us)).cloned()
    }

    /// Returns the longest-idle connection of `site` that `qualifies` and may be evicted.
    fn longest_idle(
        &self,
        inside: &ConnectionTable,
        site: IpNet,
        qualifies: impl Fn(&ConnectionSlot) -> bool,
    ) -> Option<Arc<ConnectionSlot>> {
        let now_us = self.now_us();
        let seats = inside.sites.get(&site)?.iter();
        let idle = seats.filter(|seat| qualifies(seat) && !seat.is_protected(now_us));
        idle.min_by_key(|seat| seat.active_us.load(Ordering::Relaxed)).cloned()
    }

    fn evict(&self, inside: &mut ConnectionTable, seat: &Arc<ConnectionSlot>) {
        self.remove(inside, seat);
        seat.dismissal.notify_one();
    }

    /// Returns whether a connection can ever be evicted, and so is listed under its site.
    fn is_evictable(&self, seat: &ConnectionSlot) -> bool {
        !seat.is_exempt || self.rules.replaces_idle
    }

    fn add(&self, inside: &mut ConnectionTable, seat: &Arc<ConnectionSlot>) {
        inside.all += 1;
        if !seat.is_known {
            inside.strangers.insert(seat.since_us, Arc::clone(seat));
        }
        if !seat.is_exempt {
            for (network, _) in client_networks(seat.ip) {
                *inside.networks.entry(network).or_default() += 1;
            }
        }
        if self.is_evictable(seat) {
            let site = site_network(seat.ip);
            let seats = inside.sites.entry(site).or_default();
            seat.index.store(seats.len(), Ordering::Relaxed);
            inside.sizes.remove(&(seats.len(), site));
            seats.push(Arc::clone(seat));
            inside.sizes.insert((seats.len(), site));
        }
        self.publish(inside);
    }

    /// Removes a connection from the counts. A second call has no effect.
    fn remove(&self, inside: &mut ConnectionTable, seat: &ConnectionSlot) {
        if seat.is_dismissed.swap(true, Ordering::Relaxed) {
            return;
        }
        inside.all -= 1;
        inside.strangers.remove(&seat.since_us);
        if !seat.is_exempt {
            for (network, _) in client_networks(seat.ip) {
                if let Some(count) = inside.networks.get_mut(&network) {
                    *count -= 1;
                    if *count == 0 {
                        inside.networks.remove(&network);
                    }
                }
            }
        }
        let site = site_network(seat.ip);
        if self.is_evictable(seat)
            && let Some(seats) = inside.sites.get_mut(&site)
        {
            inside.sizes.remove(&(seats.len(), site));
            let index = seat.index.load(Ordering::Relaxed);
            seats.swap_remove(index);
            if let Some(moved) = seats.get(index) {
                moved.index.store(index, Ordering::Relaxed);
            }
            match seats.len() {
                0 => drop(inside.sites.remove(&site)),
                size => drop(inside.sizes.insert((size, site))),
            }
        }
        self.publish(inside);
    }

    fn publish(&self, inside: &ConnectionTable) {
        self.crowded.store(inside.all > self.rules.crowded_from, Ordering::Relaxed);
        if let Some(gauge) = &self.gauge {
            gauge.set(i64::try_from(inside.all).unwrap_or(i64::MAX));
        }
    }

    fn now_us(&self) -> u64 {
        u64::try_from((clock::now() - self.epoch).as_micros()).unwrap_or(u64::MAX)
    }
}

impl ConnectionSlot {
    fn is_protected(&self, now_us: u64) -> bool {
        let busy_us = self.busy_us.load(Ordering::Relaxed);
        busy_us != 0 && now_us < busy_us + BUSY_PROTECTION_US
    }
}

impl ConnectionPermit {
    /// Returns the IP address of the connection's client.
    pub fn ip(&self) -> IpAddr {
        self.seat.ip
    }

    /// Records activity on the connection, so that idler connections are evicted first.
    pub fn touch(&self) {
        self.seat.active_us.store(self.gate.now_us(), Ordering::Relaxed);
    }

    /// Completes when the connection has been evicted and must close.
    pub async fn evicted(&self) {
        self.seat.dismissal.notified().await;
    }

    /// Returns whether connection slots are scarce, so that this client should be disconnected
    /// sooner if it is idle.
    pub fn is_crowded(&self) -> bool {
        !self.seat.is_exempt && self.gate.crowded.load(Ordering::Relaxed)
    }

    /// Marks the connection as busy, which protects it from eviction for a while. There is no
    /// protection if most other connections are busy too, so that the reserved slots stay available
    /// for new clients.
    pub fn begin_work(&self) {
        let protected_max = self.gate.rules.places_max.saturating_sub(self.gate.rules.reserved);
        let is_new = self.seat.busy_us.load(Ordering::Relaxed) == 0;
        if is_new && self.gate.protected.fetch_add(1, Ordering::Relaxed) < protected_max {
            self.seat.busy_us.store(self.gate.now_us() + 1, Ordering::Relaxed);
        } else if is_new {
            self.gate.protected.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// Marks the connection as idle, which ends its protection from eviction.
    pub fn end_work(&self) {
        if self.seat.busy_us.swap(0, Ordering::Relaxed) != 0 {
            self.gate.protected.fetch_sub(1, Ordering::Relaxed);
        }
        self.touch();
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.end_work();
        let mut inside = self.gate.inside.lock();
        self.gate.remove(&mut inside, &self.seat);
    }
}

#[cfg(test)]
mod tests;
