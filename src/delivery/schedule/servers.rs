//! All servers that mail goes to, and which of them may get a connection.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::net::SocketAddr;

use super::concurrency::{ConcurrencyWindow, WindowBounds};
use super::destination::DestinationQueue;
use super::server::{Server, ServerKey};
use super::table::Table;
use super::time::ScheduleTime;
use super::{Id, Jobs, Limit};

/// Servers by number.
#[derive(Debug)]
pub(super) struct Servers {
    pub(super) rows: Table<Server>,
    numbers: HashMap<ServerKey, u32>,
    pub(super) bounds: WindowBounds,
    /// Servers that may get a connection for a due job, in order.
    pub(super) ready: VecDeque<u32>,
    alarms: BinaryHeap<Reverse<(ScheduleTime, u32)>>,
    /// Servers with a connection.
    pub(super) connected: usize,
    /// Destinations whose server is dead.
    pub(super) dead: usize,
}

impl Servers {
    pub(super) fn new(bounds: WindowBounds) -> Self {
        Self {
            rows: Table::new(),
            numbers: HashMap::new(),
            bounds,
            ready: VecDeque::new(),
            alarms: BinaryHeap::new(),
            connected: 0,
            dead: 0,
        }
    }

    /// The servers of a destination that have these addresses. `share`: how many of the connections
    /// to a server this host may use.
    pub(super) fn find(
        &mut self,
        addresses: &[SocketAddr],
        queue: &DestinationQueue,
        share: impl Fn(SocketAddr, u32) -> u32,
    ) -> Vec<u32> {
        let is_generated = queue.destination.relayed_domain().is_none();
        let (limit, uses_proxy) = (queue.limit, queue.addressing.uses_proxy);
        let mut found = Vec::with_capacity(addresses.len());
        for address in addresses {
            let key = ServerKey { address: *address, is_generated, uses_proxy };
            let known = self.numbers.get(&key).copied();
            let number = known.unwrap_or_else(|| self.add(Some(key), limit));
            if let Some(server) = self.rows.get_mut(number) {
                server.concurrency.add_limit(limit);
                server.update_share(&share);
                server.concurrency.hasten(queue.arrived_at, &self.bounds);
            }
            found.push(number);
        }
        found
    }

    /// The unknown server of a destination that leads to the server `current`.
    pub(super) fn unknown(&mut self, current: u32, limit: Limit) -> u32 {
        let is_unknown = self.rows.get(current).is_some_and(|server| server.key.is_none());
        if is_unknown { current } else { self.add(None, limit) }
    }

    /// Add a server. Without a key, it is the unknown server of one destination.
    pub(super) fn add(&mut self, key: Option<ServerKey>, limit: Limit) -> u32 {
        let number = self.rows.insert(Server::new(key, &self.bounds, limit));
        if let Some(key) = key {
            self.numbers.insert(key, number);
        }
        number
    }

    /// Another destination leads to this server.
    pub(super) fn attach(&mut self, number: u32) {
        if let Some(server) = self.rows.get_mut(number) {
            server.destinations += 1;
            self.dead += usize::from(server.concurrency.is_dead());
        }
    }

    /// A destination leads to this server no longer. `waiting`: its number, if it waits for a
    /// connection.
    pub(super) fn detach(&mut self, number: u32, waiting: Option<u32>, now: ScheduleTime) {
        if let Some(server) = self.rows.get_mut(number) {
            server.destinations -= 1;
            self.dead -= usize::from(server.concurrency.is_dead());
            if let Some(destination) = waiting {
                server.waiting.retain(|other| *other != destination);
            }
        }
        self.update(number, now);
    }

    /// Count a connection to a server.
    pub(super) fn occupy(&mut self, number: u32, serial: u64, now: ScheduleTime) {
        if let Some(server) = self.rows.get_mut(number) {
            self.connected += usize::from(server.concurrency.connections == 0);
            server.concurrency.open(serial, now);
        }
    }

    /// A connection to a server ends, which `leave` records.
    pub(super) fn vacate(
        &mut self,
        number: u32,
        leave: impl FnOnce(&mut Server),
        now: ScheduleTime,
    ) {
        if let Some(server) = self.rows.get_mut(number) {
            leave(server);
            self.connected -= usize::from(server.concurrency.connections == 0);
        }
        self.update(number, now);
    }

    /// The first of these servers that accepts connections, or else the one that is probed first.
    /// Not one that is being probed: that may take minutes.
    pub(super) fn soonest(&self, numbers: &[u32]) -> Option<u32> {
        let probe_at = |number: u32| match self.rows.get(number)?.concurrency.failing() {
            Some(failing) => (!failing.is_being_probed()).then_some(failing.probe_at),
            None => Some(ScheduleTime::EPOCH),
        };
        let candidates = numbers.iter().filter_map(|number| Some((probe_at(*number)?, *number)));
        candidates.min_by_key(|(at, _)| *at).map(|(_, number)| number)
    }

    /// The destination that gets the next connection to this server, which is then the first that
    /// waits. Destinations with a preferred job go first (`priority.rs`), and then those without a
    /// connection, because the connections of others may hang.
    /// Those whose jobs were given to idle connections in the meantime wait no longer.
    pub(super) fn first_waiting<I: Id>(
        &mut self,
        number: u32,
        jobs: &mut Jobs<I>,
        now: ScheduleTime,
    ) -> Option<u32> {
        let server = self.rows.get_mut(number)?;
        loop {
            let has_none = |waiting: &u32| {
                jobs.destinations.get(*waiting).is_some_and(|found| found.connections == 0)
            };
            let place = server.first_preferred(jobs);
            let place = place.or_else(|| server.waiting.iter().position(has_none)).unwrap_or(0);
            let first = server.waiting.remove(place)?;
            let destination = jobs.destinations.get_mut(first)?;
            if destination.needs_connection(&jobs.slab, now) {
                server.waiting.push_front(first);
                return Some(first);
            }
            destination.is_waiting = false;
        }
    }

    /// The connections that a server may have when all `connections_max` are in use.
    pub(super) fn fair_share(&self, connections_max: usize) -> usize {
        let servers = (self.connected + self.ready.len()).max(1);
        (connections_max / servers).max(1)
    }

    /// An operator wants a destination and its server to be probed now, if they fail.
    pub(super) fn probe_now(&mut self, queue: &mut DestinationQueue, now: ScheduleTime) {
        let server = self.rows.get_mut(queue.server).map(|server| &mut server.concurrency);
        server
            .into_iter()
            .chain(queue.concurrency_mut())
            .for_each(|concurrency| concurrency.probe_now(now));
    }

    /// New mail has arrived for a destination, so it and its server are probed soon if they fail.
    pub(super) fn hasten(&mut self, queue: &mut DestinationQueue) {
        let (at, server) = (queue.arrived_at, self.rows.get_mut(queue.server));
        let windows = server.map(|server| &mut server.concurrency).into_iter();
        windows.chain(queue.concurrency_mut()).for_each(|window| window.hasten(at, &self.bounds));
    }

    /// Record a success or failure of a server.
    pub(super) fn record<R>(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut ConcurrencyWindow, &WindowBounds) -> R,
    ) -> Option<R> {
        let server = self.rows.get_mut(number)?;
        self.dead -= if server.concurrency.is_dead() { server.destinations } else { 0 };
        let result = change(&mut server.concurrency, &self.bounds);
        self.dead += if server.concurrency.is_dead() { server.destinations } else { 0 };
        Some(result)
    }

    /// After a change of a server: queue it for a connection if it needs one, set its alarm, or
    /// remove it if nothing must be remembered about it.
    pub(super) fn update(&mut self, number: u32, now: ScheduleTime) {
        let Some(server) = self.rows.get_mut(number) else { return };
        if server.is_obsolete(now) {
            return self.remove(number);
        }
        if !server.is_ready && server.has_work(now) {
            server.is_ready = true;
            self.ready.push_back(number);
        }
        if let Some(at) = server.next_alarm()
            && at > now
            && at < server.alarm_at
        {
            server.alarm_at = at;
            self.alarms.push(Reverse((at, number)));
        }
    }

    /// Update the servers whose alarm time has passed.
    pub(super) fn fire_alarms(&mut self, now: ScheduleTime) {
        while let Some(Reverse((at, number))) = self.alarms.peek().copied()
            && at <= now
        {
            self.alarms.pop();
            // Alarms that an earlier one replaced, or of removed servers, are ignored.
            let server = self.rows.get_mut(number);
            if let Some(server) = server.filter(|server| server.alarm_at == at) {
                server.alarm_at = ScheduleTime::MAX;
                self.update(number, now);
            }
        }
    }

    /// When [`Servers::fire_alarms`] has something to do.
    pub(super) fn next_alarm(&self) -> Option<ScheduleTime> {
        self.alarms.peek().map(|Reverse((at, _))| *at)
    }

    fn remove(&mut self, number: u32) {
        if let Some(server) = self.rows.remove(number) {
            if let Some(key) = server.key {
                self.numbers.remove(&key);
            }
            if server.is_ready {
                self.ready.retain(|other| *other != number);
            }
        }
    }
}
