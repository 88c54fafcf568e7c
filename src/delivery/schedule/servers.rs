//! All servers that mail goes to, and which of them may get a connection.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap, VecDeque};
use std::net::SocketAddr;

use super::concurrency::{ConcurrencyWindow, WindowBounds};
use super::destination::DestinationQueue;
use super::server::{Server, ServerKey};
use super::table::Table;
use super::time::ScheduleTime;
use super::{ConnectionLimit, Id, Jobs};

/// The servers of the schedule. Destinations and connections refer to a server by its row number.
#[derive(Debug)]
pub(super) struct Servers {
    pub(super) rows: Table<Server>,
    numbers: HashMap<ServerKey, u32>,
    pub(super) bounds: WindowBounds,
    /// The servers that may get a connection for a due job, in the order in which they are served.
    pub(super) ready: VecDeque<u32>,
    alarms: BinaryHeap<Reverse<(ScheduleTime, u32)>>,
    /// The number of destinations whose server is dead, meaning that several probes have failed.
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
            dead: 0,
        }
    }

    /// Returns the row numbers of a destination's servers at `addresses`, and adds the missing
    /// rows.
    pub(super) fn find_or_add(
        &mut self,
        addresses: &[SocketAddr],
        queue: &DestinationQueue,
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
                server.concurrency.hasten_probe(queue.arrived_at, &self.bounds);
            }
            found.push(number);
        }
        found
    }

    /// Returns a placeholder row for a destination whose server is unknown: `current` if that row
    /// is a placeholder, or else a new row.
    pub(super) fn placeholder(&mut self, current: u32, limit: ConnectionLimit) -> u32 {
        let is_unknown = self.rows.get(current).is_some_and(|server| server.key.is_none());
        if is_unknown { current } else { self.add(None, limit) }
    }

    /// Adds a server and returns its row number. A row without a `key` is the placeholder for one
    /// destination whose server is unknown.
    pub(super) fn add(&mut self, key: Option<ServerKey>, limit: ConnectionLimit) -> u32 {
        let number = self.rows.insert(Server::new(key, &self.bounds, limit));
        if let Some(key) = key {
            self.numbers.insert(key, number);
        }
        number
    }

    /// Records that `destination` is routed to the server with this `number`.
    pub(super) fn attach(&mut self, number: u32, destination: u32) {
        if let Some(server) = self.rows.get_mut(number) {
            server.destinations.insert(destination);
            self.dead += usize::from(server.concurrency.is_dead());
        }
    }

    /// Records that `destination` is no longer routed to the server with this `number`.
    pub(super) fn detach(
        &mut self,
        number: u32,
        destination: u32,
        was_waiting: bool,
        now: ScheduleTime,
    ) {
        if let Some(server) = self.rows.get_mut(number) {
            server.destinations.remove(&destination);
            self.dead -= usize::from(server.concurrency.is_dead());
            if was_waiting {
                server.waiting.retain(|other| *other != destination);
            }
        }
        self.update(number, now);
    }

    /// Records a new connection to the server with this `number`.
    pub(super) fn add_connection(&mut self, number: u32, serial: u64, now: ScheduleTime) {
        if let Some(server) = self.rows.get_mut(number) {
            server.concurrency.open(serial, now);
        }
    }

    /// Records the end of a connection. `leave` must remove the connection from the server's own
    /// counts.
    pub(super) fn remove_connection(
        &mut self,
        number: u32,
        leave: impl FnOnce(&mut Server),
        now: ScheduleTime,
    ) {
        if let Some(server) = self.rows.get_mut(number) {
            leave(server);
        }
        self.update(number, now);
    }

    /// Returns the first server in `numbers` that is not failing, or else the server with the
    /// earliest probe. Skips servers that are being probed, because a probe may take minutes.
    pub(super) fn earliest_available(&self, numbers: &[u32]) -> Option<u32> {
        let probe_at = |number: u32| match self.rows.get(number)?.concurrency.failing() {
            Some(failing) => (!failing.is_being_probed()).then_some(failing.probe_at),
            None => Some(ScheduleTime::EPOCH),
        };
        let candidates = numbers.iter().filter_map(|number| Some((probe_at(*number)?, *number)));
        candidates.min_by_key(|(at, _)| *at).map(|(_, number)| number)
    }

    /// Picks the destination that gets the next connection to this server, and moves it to the
    /// front of the waiting list.
    ///
    /// Destinations with a preferred job go first (`priority.rs`), then destinations without a
    /// connection, because the connections of others may hang. A destination whose jobs have
    /// meanwhile gone to open connections is removed from the list.
    pub(super) fn pick_destination<I: Id>(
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

    /// Schedules an immediate probe of a destination and of its server, if they are failing.
    pub(super) fn probe_now(&mut self, queue: &mut DestinationQueue, now: ScheduleTime) {
        let server = self.rows.get_mut(queue.server).map(|server| &mut server.concurrency);
        server
            .into_iter()
            .chain(queue.concurrency_mut())
            .for_each(|concurrency| concurrency.probe_now(now));
    }

    /// Brings forward the next probe of a failing destination or server, because new mail has
    /// arrived for the destination.
    pub(super) fn probe_sooner(&mut self, queue: &mut DestinationQueue) {
        let (at, server) = (queue.arrived_at, self.rows.get_mut(queue.server));
        let windows = server.map(|server| &mut server.concurrency).into_iter();
        windows
            .chain(queue.concurrency_mut())
            .for_each(|window| window.hasten_probe(at, &self.bounds));
    }

    /// Records a success or failure by applying `change` to a server's concurrency window, and
    /// updates the count of dead destinations.
    pub(super) fn update_window<R>(
        &mut self,
        number: u32,
        change: impl FnOnce(&mut ConcurrencyWindow, &WindowBounds) -> R,
    ) -> Option<R> {
        let server = self.rows.get_mut(number)?;
        self.dead -= if server.concurrency.is_dead() { server.destinations.len() } else { 0 };
        let result = change(&mut server.concurrency, &self.bounds);
        self.dead += if server.concurrency.is_dead() { server.destinations.len() } else { 0 };
        Some(result)
    }

    /// Reevaluates a server after a change: queues it for a connection if it needs one, sets its
    /// alarm, or removes it if it is obsolete.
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

    /// Updates the servers whose alarm time has passed.
    pub(super) fn fire_alarms(&mut self, now: ScheduleTime) {
        while let Some(Reverse((at, number))) = self.alarms.peek().copied()
            && at <= now
        {
            self.alarms.pop();
            // An alarm is ignored if an earlier alarm has replaced it, or if its server was
            // removed.
            let server = self.rows.get_mut(number);
            if let Some(server) = server.filter(|server| server.alarm_at == at) {
                server.alarm_at = ScheduleTime::MAX;
                self.update(number, now);
            }
        }
    }

    /// Returns when [`Servers::fire_alarms`] must be called next.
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
