//! An MX name, and where DNS points it.
//!
//! An MX name outlives hosts. A change of where it points is first *pending* ([`PendingMove`]) and
//! counts as done once every authoritative server gives the new answer. Until the TTL of the old
//! answer has passed, senders may still deliver to the old host.

use std::net::IpAddr;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::SECOND;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Fault, HostId};

/// A hostname that customers put in their MX records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MxName {
    /// The MX name in lowercase A-labels without a trailing dot, below the service's zone.
    pub name: String,
    /// The host that the MX name normally points to.
    pub home: HostId,
    /// The host that the MX name was last observed to point to; `None` while the name is not in
    /// DNS.
    pub observed_host: Option<HostId>,
    /// Whether the MX name is planned, active, retiring or removed.
    pub stage: NameStage,
    /// A move of the MX name that has not been observed in DNS yet.
    pub pending: Option<PendingMove>,
    /// The TTL that was last observed in DNS, in seconds.
    pub ttl_s: u32,
    /// The time until which resolvers may have an older DNS answer in their caches.
    pub cached_until: UnixTime,
    /// The hosts in older DNS answers, which resolvers may have cached; see
    /// [`MxName::cached_hosts`].
    pub cached: Vec<CachedHost>,
    /// The longest TTL that any name server may have served since the last observation, in seconds.
    pub announced_ttl_s: u32,
    /// The time until which resolvers may cache the name's TLSA records after the fleet has stopped
    /// publishing them. The value is `UnixTime::MAX` while the records may be in DNS.
    pub tlsa_until: UnixTime,
    /// The longest TTL of the name's TLSA records, in seconds.
    pub tlsa_ttl_s: u32,
    /// The IP addresses that were last observed in DNS for the MX name.
    pub addresses: Vec<IpAddr>,
    /// Why DNS could not be updated for this name.
    pub dns_fault: Option<Fault>,
    /// When a survey last found that the name had been dropped from some domain's MX records.
    pub dropped_at: Option<UnixTime>,
    /// Whether a name server has lost the address records of the MX name after they were published.
    pub is_missing: bool,
}

/// A host that an MX name used to point to, and that may still be in DNS caches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CachedHost {
    pub host: HostId,
    /// The time until which resolvers may cache the host; `UnixTime::MAX` while a name server may
    /// still serve it.
    pub until: UnixTime,
}

/// A stage in the life cycle of an MX name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NameStage {
    /// The MX name is not in DNS yet.
    Planned,
    /// The MX name is in DNS, and has no retirement date.
    Active,
    /// The MX name is in use, and due to be removed at the time `at`.
    Retiring { at: UnixTime },
    /// The MX name was removed from DNS at the time `at`.
    Removed { at: UnixTime },
}

/// A change of the host that an MX name points to, until it is observed in DNS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingMove {
    /// The new host of the MX name; `None` removes the name from DNS.
    pub to: Option<HostId>,
    /// The earliest time at which the move may start.
    pub starts_at: UnixTime,
    /// Whether the move is permanent: the new host becomes the MX name's home.
    pub rehome: bool,
    /// The host that the MX name should point to until `starts_at`, if the move to that host is
    /// itself still pending.
    pub meanwhile: Option<HostId>,
}

/// The state of an MX name in one word.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NameStatus {
    /// The MX name is not in DNS yet.
    Planned,
    /// The MX name points to its home host.
    Active,
    /// The MX name temporarily points to a host other than its home.
    Redirected,
    /// The MX name is in use until its retirement date.
    Retiring,
    /// The MX name was removed from DNS.
    Removed,
}

/// TTLs of the records of MX names, in seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ttl {
    /// The TTL while no move is near or under way.
    pub normal_s: u32,
    /// The lowered TTL before and during the move of an MX name.
    pub low_s: u32,
}

impl MxName {
    pub(crate) fn new(name: &str, home: HostId) -> Self {
        Self {
            name: name.to_owned(),
            home,
            observed_host: None,
            stage: NameStage::Planned,
            pending: None,
            ttl_s: 0,
            cached_until: UnixTime::EPOCH,
            cached: Vec::new(),
            announced_ttl_s: 0,
            tlsa_until: UnixTime::EPOCH,
            tlsa_ttl_s: 0,
            addresses: Vec::new(),
            dns_fault: None,
            dropped_at: None,
            is_missing: false,
        }
    }

    /// Returns the stage of the MX name, and for an active name whether it is redirected.
    pub fn status(&self) -> NameStatus {
        match self.stage {
            NameStage::Planned => NameStatus::Planned,
            NameStage::Removed { .. } => NameStatus::Removed,
            NameStage::Retiring { .. } => NameStatus::Retiring,
            NameStage::Active if self.observed_host == Some(self.home) => NameStatus::Active,
            NameStage::Active => NameStatus::Redirected,
        }
    }

    /// Returns whether the MX name was removed from DNS.
    pub fn is_removed(&self) -> bool {
        matches!(self.stage, NameStage::Removed { .. })
    }

    /// Returns whether the removal of the MX name from DNS has begun, but has not been observed
    /// yet.
    pub(crate) fn is_being_removed(&self) -> bool {
        self.pending.is_some() && self.desired_host().is_none()
    }

    /// Returns the host that the MX name points to once all pending moves are done.
    pub fn desired_host(&self) -> Option<HostId> {
        self.pending.as_ref().map_or(self.observed_host, |pending| pending.to)
    }

    /// Returns the host that the MX name should point to at `now`, or `None` if the name should not
    /// be in DNS.
    pub fn desired_host_at(&self, now: UnixTime) -> Option<HostId> {
        match &self.pending {
            Some(pending) if pending.starts_at <= now => pending.to,
            Some(pending) => pending.meanwhile.or(self.observed_host),
            None => self.observed_host,
        }
    }

    /// Returns the host that the MX name would point to if its pending move were canceled at `now`.
    pub fn host_after_cancel(&self, now: UnixTime) -> Option<HostId> {
        match &self.pending {
            Some(pending) if pending.starts_at > now => pending.meanwhile.or(self.observed_host),
            _ => self.observed_host,
        }
    }

    /// Returns whether a move of the MX name is due at `now`, but has not been observed in DNS yet.
    pub fn is_moving(&self, now: UnixTime) -> bool {
        let is_due =
            |pending: &PendingMove| pending.starts_at <= now || pending.meanwhile.is_some();
        self.pending.as_ref().is_some_and(is_due)
    }

    /// Returns the hosts that may receive mail through this MX name at `now`: the observed, pending
    /// and cached hosts.
    pub fn possible_hosts(&self, now: UnixTime) -> impl Iterator<Item = HostId> {
        let pending = self.pending.iter().flat_map(|pending| [pending.to, pending.meanwhile]);
        let cached = self.cached_hosts(now).map(|cached| cached.host);
        self.observed_host.into_iter().chain(pending.flatten()).chain(cached)
    }

    /// Returns the former hosts of the MX name that a name server may still serve, or resolvers may
    /// have cached.
    pub fn cached_hosts(&self, now: UnixTime) -> impl Iterator<Item = CachedHost> {
        self.cached.iter().copied().filter(move |cached| now < cached.until)
    }

    /// Returns whether resolvers may have TLSA records for the MX name. `publishes` is whether the
    /// fleet publishes such records now.
    pub(crate) fn may_have_tlsa(&self, publishes: bool, now: UnixTime) -> bool {
        let may_be_in_dns =
            self.observed_host.is_some() || self.is_moving(now) || now < self.cached_until;
        may_be_in_dns && (publishes || now < self.tlsa_until)
    }

    /// Returns when the TLSA records that are in DNS at `now` will have left all caches, allowing
    /// `ttls` times the TTL.
    pub(crate) fn tlsa_expired_at(&self, now: UnixTime, ttls: u32) -> UnixTime {
        let ttl = self.ttl_max_s().max(self.tlsa_ttl_s) * SECOND;
        self.cached_until.max(now + ttls * ttl)
    }

    /// Returns the host and TTL that DNS should serve at `now`. The TTL is lowered before a planned
    /// move, early enough for the answer with the long TTL to leave all caches.
    pub fn desired_record(&self, now: UnixTime, ttl: Ttl) -> Option<(HostId, u32)> {
        let host = self.desired_host_at(now)?;
        let ahead = ttl.normal_s * SECOND * 2;
        let is_low = match &self.pending {
            Some(pending) => self.is_moving(now) || pending.starts_at <= now + ahead,
            None => self.cached_hosts(now).next().is_some(),
        };
        Some((host, if is_low { ttl.low_s } else { ttl.normal_s }))
    }

    /// Schedules the MX name to point to the host `to` from `starts_at` on. A move that is under
    /// way continues until then.
    pub(crate) fn point(
        &mut self,
        to: Option<HostId>,
        starts_at: UnixTime,
        rehome: bool,
        now: UnixTime,
    ) {
        let is_ahead = starts_at > now && self.is_moving(now);
        let meanwhile = self.desired_host_at(now).filter(|_| is_ahead);
        self.cached.retain(|cached| now < cached.until);
        if let Some(before) = self.pending.take() {
            // Some name servers may already serve the target of the replaced move, so that host
            // counts as cached.
            let published = [before.to.filter(|_| before.starts_at <= now), before.meanwhile];
            published.into_iter().flatten().for_each(|host| self.add_cached(host));
        }
        self.pending = Some(PendingMove { to, starts_at, rehome, meanwhile });
    }

    /// Points the MX name to `host` for now, and schedules the move `later` to follow.
    pub(crate) fn point_until(&mut self, host: Option<HostId>, later: &PendingMove, now: UnixTime) {
        let is_there = self.observed_host == host && !self.is_moving(now);
        if !is_there {
            self.point(host, now, false, now);
        }
        let meanwhile = host.filter(|_| !is_there);
        self.pending = Some(PendingMove { meanwhile, ..later.clone() });
    }

    /// Cancels the pending move of the MX name; see [`Self::host_after_cancel`].
    pub(crate) fn cancel_move(&mut self, now: UnixTime) {
        match &self.pending {
            None => {}
            Some(pending) if pending.starts_at > now => match pending.meanwhile {
                None => self.pending = None,
                Some(host) => self.point(Some(host), now, false, now),
            },
            Some(_) => self.point(self.observed_host, now, false, now),
        }
    }

    /// Records a TTL before it is sent to the name servers, because some may serve it before all
    /// do.
    pub(crate) fn announce_ttl(&mut self, ttl_s: u32) {
        self.announced_ttl_s = self.announced_ttl_s.max(ttl_s);
    }

    /// Returns the longest TTL that resolvers may have received, in seconds.
    pub fn ttl_max_s(&self) -> u32 {
        self.ttl_s.max(self.announced_ttl_s)
    }

    /// Returns whether DNS was last observed to have exactly these addresses, in any order.
    pub fn has_addresses(&self, addresses: &[IpAddr]) -> bool {
        self.addresses.len() == addresses.len()
            && self.addresses.iter().all(|address| addresses.contains(address))
    }

    /// Returns whether all name servers serve this TTL.
    pub fn has_ttl(&self, ttl_s: u32) -> bool {
        (self.ttl_s, self.ttl_max_s()) == (ttl_s, ttl_s)
    }

    /// Records that all name servers serve `host` with this TTL at `now`, and completes a pending
    /// move to that host.
    pub(crate) fn observe(&mut self, host: Option<HostId>, ttl_s: u32, now: UnixTime) {
        self.cached.retain(|cached| now < cached.until);
        let done = self.pending.take_if(|p| p.starts_at <= now && p.to == host);
        let ahead = self.pending.as_mut().filter(|p| p.starts_at > now);
        let interim = ahead.and_then(|p| p.meanwhile.take_if(|wanted| Some(*wanted) == host));
        let moved = done.is_some() || interim.is_some();
        if moved || !self.has_ttl(ttl_s) {
            let old_ttl = self.ttl_max_s().max(ttl_s) * SECOND;
            self.cached_until = self.cached_until.max(now + old_ttl);
        }
        (self.ttl_s, self.announced_ttl_s) = (ttl_s, ttl_s);
        if !moved {
            return;
        }
        if let Some(before) = self.observed_host
            && self.observed_host != host
        {
            self.add_cached(before);
        }
        self.cached.retain(|cached| Some(cached.host) != host);
        for cached in self.cached.iter_mut().filter(|cached| cached.until == UnixTime::MAX) {
            cached.until = self.cached_until; // no server answers it any more
        }
        self.observed_host = host;
        match (host, self.stage) {
            (None, _) => self.stage = NameStage::Removed { at: now },
            (Some(_), NameStage::Planned) => self.stage = NameStage::Active,
            (Some(_), _) => {}
        }
        if let Some(host) = host.filter(|_| done.is_some_and(|done| done.rehome)) {
            self.home = host;
        }
    }

    /// Adjusts the name's times after the fleet's time was set back from `before` to `now`. A move
    /// that was due stays due, and no cache lasts longer than its TTL from now on.
    pub(crate) fn set_back(&mut self, before: UnixTime, now: UnixTime) {
        if let Some(pending) = self.pending.as_mut().filter(|pending| pending.starts_at <= before) {
            pending.starts_at = pending.starts_at.min(now);
        }
        self.dropped_at = self.dropped_at.map(|at| at.min(now));
        let ttl = self.ttl_max_s().max(self.tlsa_ttl_s) * SECOND;
        let cached = self.cached.iter_mut().map(|cached| &mut cached.until);
        for until in cached.chain([&mut self.cached_until, &mut self.tlsa_until]) {
            if *until < UnixTime::MAX {
                // An earlier DNS answer may have had a longer TTL. In that case, its remaining time
                // in caches is preserved.
                *until = (*until).min(now + ttl.max(*until - before));
            }
        }
    }

    /// Records that a name server may still point the MX name to `host`.
    fn add_cached(&mut self, host: HostId) {
        self.cached.retain(|cached| cached.host != host);
        self.cached.push(CachedHost { host, until: UnixTime::MAX });
    }
}

#[cfg(test)]
mod tests;
