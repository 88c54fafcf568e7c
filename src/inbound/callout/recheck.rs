//! Verifies blacklisted recipients again in the background.
//!
//! A blacklist entry may be wrong: the customer's directory was broken while it rejected the
//! recipient, or the mailbox was created later. Mail for a blacklisted recipient is rejected, but
//! it starts a callout. If the server accepts the recipient now, the fleet removes the entry.
//!
//! Most mail for listed recipients is a dictionary attack, which must not reach the customer as
//! callouts. So each host verifies one recipient of a server at a time, `blacklist_check_pause`
//! apart, and each recipient once in `blacklist_check_interval`, unless another host has done it in
//! that time. The queue is short. When it is full, recipients that were verified before are dropped
//! first.

use std::collections::hash_map::{Entry, RandomState};
use std::collections::{HashMap, HashSet, VecDeque};
use std::hash::BuildHasher as _;
use std::time::{Duration, Instant};

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Address, Recipient};
use mxfleet_base::system::clock;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::route::resolve;
use mxfleet_state::Route;
use mxfleet_state::domains::{Domain, address_of_key};

use super::{Callout, Finding};

/// Maximum number of servers with recipients to verify.
const SERVERS_MAX: usize = 500;
/// The maximum number of recipients that are remembered for `blacklist_check_interval` (about 10
/// MiB). At this limit no recipient is added, so that none is verified too often.
const RECENT_MAX: usize = 250_000;

/// The recipients that wait for a recheck, grouped by server. Does no I/O.
#[derive(Debug)]
pub(super) struct RecheckQueue {
    waiting: HashMap<u64, VecDeque<PendingRecheck>>,
    /// Hashes of the recipients that were added in the last `again_after`.
    recent: HashSet<u64>,
    recent_order: VecDeque<(Instant, u64)>,
    hasher: RandomState,
    waiting_max: usize,
    again_after: Duration,
}

/// A recipient that waits for a recheck, identified by its key.
#[derive(Debug)]
pub(super) struct PendingRecheck {
    address: String,
    since: Instant,
}

impl RecheckQueue {
    pub(super) fn new(limits: &Limits) -> Self {
        Self {
            waiting: HashMap::new(),
            recent: HashSet::new(),
            recent_order: VecDeque::new(),
            hasher: RandomState::new(),
            waiting_max: limits.blacklist_checks_waiting_max,
            again_after: limits.blacklist_check_interval,
        }
    }

    /// Returns a hash that identifies the server of a domain. Domains with the same fixed route
    /// have the same hash.
    fn server_of(&self, domain: &Domain) -> u64 {
        match &domain.route {
            Route::Mx => self.hasher.hash_one(&domain.name),
            fixed @ (Route::Servers(_) | Route::MxOf { .. } | Route::Alias(_)) => {
                self.hasher.hash_one(fixed)
            }
        }
    }

    /// Returns whether another recipient of `server` may be queued. Recipients that were verified
    /// before may use only half of the queue, so that an attack on old addresses does not delay new
    /// corrections.
    fn has_room(&self, server: u64, is_repeated: bool) -> bool {
        let room = if is_repeated { self.waiting_max.div_ceil(2) } else { self.waiting_max };
        match self.waiting.get(&server) {
            Some(waiting) => waiting.len() < room,
            None => self.waiting.len() < SERVERS_MAX,
        }
    }

    /// Queues a recipient unless it was queued recently. Returns whether the caller must start a
    /// task for `server`.
    fn add(&mut self, server: u64, address: String, now: Instant) -> bool {
        while let Some((since, hash)) = self.recent_order.front()
            && now.saturating_duration_since(*since) >= self.again_after
        {
            self.recent.remove(hash);
            self.recent_order.pop_front();
        }
        let hash = self.hasher.hash_one(&address);
        if self.recent.len() >= RECENT_MAX || !self.recent.insert(hash) {
            return false;
        }
        self.recent_order.push_back((now, hash));
        let waiting = PendingRecheck { address, since: now };
        match self.waiting.entry(server) {
            Entry::Occupied(mut others) => {
                others.get_mut().push_back(waiting);
                false
            }
            Entry::Vacant(place) => {
                place.insert(VecDeque::from([waiting]));
                true
            }
        }
    }

    /// Takes the next recipient to verify. After `None`, the task for `server` must end.
    fn next(&mut self, server: u64, now: Instant) -> Option<PendingRecheck> {
        let waiting = self.waiting.get_mut(&server)?;
        while let Some(next) = waiting.pop_front() {
            if now.saturating_duration_since(next.since) < self.again_after {
                return Some(next);
            }
        }
        self.waiting.remove(&server);
        None
    }

    /// Requeues a recipient for which the server did not answer. The recipient goes to the end of
    /// the queue, because the failure may concern only its domain.
    fn put_back(&mut self, server: u64, recipient: PendingRecheck) {
        self.waiting.entry(server).or_default().push_back(recipient);
    }
}

impl Callout {
    /// Schedules a background callout for a recipient, usually a blacklisted one whose mail was
    /// just rejected. Returns at once, and is cheap when the server's queue is full.
    pub(crate) fn recheck(&self, recipient: &Recipient) {
        let state = self.inner.host.cluster.view();
        let Some(domain) = state.domains().get(recipient.domain_or_wildcard()) else { return };
        // The server of a VERP domain accepts any recipient and reports failures later.
        if state.domains().uses_verp(&domain.name) {
            return;
        }
        let mut queue = self.inner.rechecks.lock();
        let server =
            queue.server_of(state.route_for(domain, &recipient.address.plain_local_part()));
        if !queue.has_room(server, false) {
            return;
        }
        let address = recipient.key();
        let interval = self.inner.host.limits.blacklist_check_interval;
        let last = state.recipients().last_answer(&address);
        let is_recent = last.is_some_and(|last| last.is_recent(clock::wall_time(), interval));
        if is_recent || !queue.has_room(server, last.is_some()) {
            return;
        }
        if queue.add(server, address, Instant::now()) {
            tokio::spawn(self.clone().recheck_all(server));
        }
    }

    /// Verifies the queued recipients of one server, one at a time, until none is left.
    async fn recheck_all(self, server: u64) {
        let limits = &self.inner.host.limits;
        loop {
            let next = self.inner.rechecks.lock().next(server, Instant::now());
            let Some(waiting) = next else { return };
            tokio::time::sleep(self.remaining_delay(&waiting.address)).await;
            let finding = self.verify_again(&waiting.address).await;
            let is_reply =
                |finding| matches!(finding, Finding::Valid | Finding::Unknown | Finding::Unclear);
            let pause = if finding.is_none_or(is_reply) {
                limits.blacklist_check_pause
            } else {
                self.inner.rechecks.lock().put_back(server, waiting);
                limits.callout_pause
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Returns how much of `blacklist_check_delay` remains since the last rejection of `address`.
    fn remaining_delay(&self, address: &str) -> Duration {
        let delay = self.inner.host.limits.blacklist_check_delay;
        let rejected_at = self.inner.host.cluster.view().blacklist().last_rejection(address);
        (rejected_at.unwrap_or_default() + delay - clock::wall_time()).min(delay)
    }

    /// Verifies the recipient `key`, and reports the result like that of any callout. Returns
    /// `None` if the address no longer belongs to the same domain.
    pub(super) async fn verify_again(&self, key: &str) -> Option<Finding> {
        // The key yields the canonical address, regardless of how the client spelled it.
        let (address, state) = (&*address_of_key(key), self.inner.host.cluster.view());
        let found = Address::parse(address, true).ok().map(|address| resolve(&state, address));
        // The address may resolve to another row of the domain table by now.
        let mut recipient = found.filter(|to| to.key() == key)?;
        if recipient.has_own_mx {
            self.share_queue(&mut recipient).await;
        }
        let finding = self.verify(&recipient, key.to_owned(), &recipient.routed(&state)).await;
        METRICS.blacklist_rechecks_total.with_label_values(&[finding.as_str()]).inc();
        if finding == Finding::Valid && state.blacklist().is_listed(key, clock::wall_time()) {
            tracing::info!(address, "removed from the blacklist because its server accepts it now");
        }
        Some(finding)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_hours(1);

    fn queue() -> RecheckQueue {
        RecheckQueue::new(&Limits { blacklist_checks_waiting_max: 4, ..Limits::default() })
    }

    fn next(queue: &mut RecheckQueue, server: u64, now: Instant) -> Option<String> {
        queue.next(server, now).map(|waiting| waiting.address)
    }

    #[test]
    fn a_recipient_is_verified_once_in_an_hour() {
        let (mut queue, now) = (queue(), Instant::now());
        assert!(queue.add(1, "a@x.test".into(), now), "the first one needs a task");
        assert!(!queue.add(1, "a@x.test".into(), now));
        assert!(!queue.add(1, "b@x.test".into(), now));
        assert_eq!(next(&mut queue, 1, now).as_deref(), Some("a@x.test"));
        assert_eq!(next(&mut queue, 1, now).as_deref(), Some("b@x.test"));
        assert_eq!(next(&mut queue, 1, now), None);
        let almost = now + HOUR - Duration::from_millis(1);
        assert!(!queue.add(1, "a@x.test".into(), almost));
        assert_eq!(next(&mut queue, 1, almost), None);
        assert!(queue.add(1, "a@x.test".into(), now + HOUR));
    }

    #[test]
    fn an_attack_on_one_server_delays_no_other() {
        let (mut queue, now) = (queue(), Instant::now());
        for n in 0..1000 {
            if queue.has_room(1, false) {
                queue.add(1, format!("u{n}@x.test"), now);
            }
        }
        assert_eq!((queue.waiting[&1].len(), queue.recent.len()), (4, 4));
        assert!(queue.has_room(2, true));
        queue.next(1, now);
        assert!(queue.has_room(1, false) && !queue.has_room(1, true), "new names come first");
    }

    #[test]
    fn an_unreachable_server_is_asked_again_for_an_hour() {
        let (mut queue, now) = (queue(), Instant::now());
        queue.add(1, "a@x.test".into(), now);
        let waiting = queue.next(1, now).unwrap();
        queue.put_back(1, waiting);
        let waiting = queue.next(1, now + HOUR / 2).unwrap();
        queue.put_back(1, waiting);
        assert!(queue.next(1, now + HOUR).is_none() && queue.waiting.is_empty());
    }
}
