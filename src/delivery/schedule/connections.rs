//! Tracks the connections in the schedule: the server of each, its next job, and its results.

use std::net::SocketAddr;
use std::time::Instant;

use mxfleet_base::smtp::Failure;

use super::concurrency::{ConcurrencyWindow, ConnectionFailure};
use super::destination::DestinationQueue;
use super::priority::set_non_reputable;
use super::server::Server;
use super::suspension::jitter_seed;
use super::time::ScheduleTime;
use super::{Id, Permit, Schedule, Ticket};

/// The most messages that a connection delivers while other destinations wait for a connection.
const SHARED_MESSAGES_MAX: u32 = 20;
/// The fewest due jobs at which a connection takes its next job early. With fewer, another
/// connection could begin that job sooner.
const BACKLOG_MIN: usize = 10;

impl<I: Id> Schedule<I> {
    /// Chooses the server for a connection that is about to be opened. `servers` has the
    /// identifying address of each server, in order.
    ///
    /// Returns the position of the first server that works. If that server has all allowed
    /// connections, or none works, the result is `None`, and the caller puts the job back to wait
    /// for its turn. From now on, the jobs of the destination wait for the chosen server, unless
    /// this connection only probes it. If `servers` is empty, the destination leaves the server
    /// that it had.
    pub fn choose_server(
        &mut self,
        permit: &Permit,
        servers: &[SocketAddr],
        now: Instant,
    ) -> Option<usize> {
        let now = self.epoch.floor(now);
        let old = self.open.get(&permit.serial).copied()?;
        let queue = self.jobs.destinations.get(permit.number)?;
        let (limit, numbers) = (queue.limit, self.servers.find_or_add(servers, queue));
        let mut in_order: Vec<(usize, u32)> = numbers.iter().copied().enumerate().collect();
        let hangs = |server: &Server| server.concurrency.hangs(now);
        in_order.sort_by_key(|(_, number)| self.servers.rows.get(*number).is_some_and(hangs));
        let (mut chosen, mut full, mut failing) = (None, None, None);
        for (at, number) in in_order {
            let Some(server) = self.servers.rows.get_mut(number) else { continue };
            let may_open = match number == old {
                true => server.concurrency.may_try(permit.serial, now),
                // An extra connection may exceed the window of a server, but not its limit.
                false => {
                    full.is_none()
                        && server.may_open(now)
                        && server.concurrency.connections < server.concurrency.limit()
                }
            };
            if may_open {
                chosen = Some((at, number));
                break;
            } else if server.is_failing() {
                failing = Some(number);
            } else {
                full = full.or(Some(number));
            }
        }
        let number = chosen.map(|(_, number)| number).or(full).or(failing);
        let number = number.unwrap_or_else(|| {
            let current = self.jobs.destinations.get(permit.number).map_or(old, |row| row.server);
            self.servers.placeholder(current, limit)
        });
        if number != old && (chosen.is_some() || servers.is_empty()) {
            self.servers.add_connection(number, permit.serial, now);
            let is_doubtful = set_non_reputable(self, permit.serial, false);
            self.open.insert(permit.serial, number);
            set_non_reputable(self, permit.serial, is_doubtful);
            self.servers.remove_connection(
                old,
                |server| server.concurrency.leave(permit.serial),
                now,
            );
        }
        if let Some(server) = self.servers.rows.get_mut(number).filter(|_| chosen.is_some()) {
            server.concurrency.await_greeting(now);
        }
        let is_failing = self.servers.rows.get(number).is_some_and(Server::is_failing);
        let next =
            self.servers.earliest_available(&numbers).filter(|_| is_failing).unwrap_or(number);
        self.assign_server(permit.number, next, now);
        self.update(permit.number, now);
        numbers.into_iter().for_each(|number| self.servers.update(number, now));
        chosen.map(|(at, _)| at)
    }

    /// Starts the next job for a connection that has delivered `carried` messages. `None` means
    /// that the connection closes, because nothing is due or others need it.
    pub fn take_next(&mut self, permit: &Permit, carried: u32, now: Instant) -> Option<Ticket<I>> {
        let now = self.epoch.floor(now);
        let number = permit.number;
        set_non_reputable(self, permit.serial, false);
        let destination = self.jobs.destinations.get(number)?;
        let server = self.servers.rows.get(self.open.get(&permit.serial).copied()?)?;
        let concurrency = &server.concurrency;
        let is_full = concurrency.connections >= concurrency.window();
        let rivals_wait = is_full && server.waiting.len() > usize::from(destination.is_waiting);
        let is_scarce = self.parties.connections.free() == 0;
        let others_wait = self.parties.has_parked(permit.party)
            || (is_scarce && self.servers.ready.len() > usize::from(server.is_ready));
        let has_its_turn = carried >= SHARED_MESSAGES_MAX;
        // A destination without a connection gets one at once, because the transactions of the
        // current destination may be slow.
        let has_none = |rival: &u32| {
            self.jobs.destinations.get(*rival).is_some_and(|rival| rival.connections == 0)
        };
        let must_share =
            rivals_wait && destination.connections > 1 && server.waiting.iter().any(has_none);
        let must_yield = rivals_wait
            && destination.preferred.is_empty()
            && server.first_preferred(&self.jobs).is_some();
        if destination
            .concurrency()
            .into_iter()
            .chain([concurrency])
            .any(|concurrency| concurrency.connections > concurrency.window())
            || must_share
            || must_yield
            || !self.parties.allows(permit.party, 0)
            || !self.parties.allows_within_party(destination, 0)
            || ((others_wait || rivals_wait) && has_its_turn)
        {
            return None;
        }
        let ticket = self.start(number, now)?;
        set_non_reputable(self, permit.serial, !ticket.is_reputable);
        Some(ticket)
    }

    /// Starts the job that a connection will deliver after its current job, if its destination has
    /// a backlog.
    pub(crate) fn take_ahead(
        &mut self,
        permit: &Permit,
        carried: u32,
        now: Instant,
    ) -> Option<Ticket<I>> {
        let queue = self.jobs.destinations.get(permit.number)?;
        let server = self.servers.rows.get(self.open.get(&permit.serial).copied()?)?;
        let is_doubtful = server.doubtful.contains(&permit.serial);
        // A reputable job must not wait behind possible junk, which the server may delay.
        if queue.due() < BACKLOG_MIN || (is_doubtful && !queue.preferred.is_empty()) {
            return None;
        }
        let ticket = self.take_next(permit, carried + 1, now);
        if ticket.is_none() {
            set_non_reputable(self, permit.serial, is_doubtful);
        }
        ticket
    }

    /// Returns whether other jobs wait for the server of a connection.
    pub(crate) fn has_waiting_jobs(&self, permit: &Permit) -> bool {
        let server =
            self.open.get(&permit.serial).copied().and_then(|at| self.servers.rows.get(at));
        server.is_some_and(|server| !server.waiting.is_empty())
    }

    /// Records that an address of the connection's server has greeted (`is_up`), or is down.
    pub(crate) fn record_greeting(&mut self, permit: &Permit, is_up: bool, now: Instant) {
        let now = self.epoch.floor(now);
        record(
            self,
            permit,
            |concurrency| concurrency.record_greeting(permit.serial, is_up, now),
            now,
        );
    }

    /// Records that the server has taken commands for this destination, whatever it replied. If the
    /// server or the destination was failing, the mail that waited for it is due now.
    pub(crate) fn record_success(&mut self, permit: &Permit, now: Instant) {
        let now = self.epoch.floor(now);
        let queue = self.jobs.destinations.get_mut(permit.number);
        let own = queue.and_then(DestinationQueue::concurrency_mut);
        if own.is_some_and(|concurrency| concurrency.record_success(permit.serial, now)) {
            self.dead.remove(&permit.number);
        }
        record(self, permit, |concurrency| concurrency.record_success(permit.serial, now), now);
    }

    /// Records that the server has greeted, although this destination cannot use it. If the server
    /// was failing, its other destinations no longer wait.
    pub(crate) fn record_answer(&mut self, permit: &Permit, now: Instant) {
        let now = self.epoch.floor(now);
        let answered = |concurrency: &mut ConcurrencyWindow| {
            concurrency.record_answer(now);
            concurrency.failing().is_some() && concurrency.record_success(permit.serial, now)
        };
        record(self, permit, answered, now);
    }

    /// Records that the server cannot be reached, or does not greet. All destinations of the server
    /// may see `error`, so it must not contain the name that one of them has for the server.
    pub(crate) fn record_failure(&mut self, permit: &Permit, error: &Failure, now: Instant) {
        let now = self.epoch.floor(now);
        let entropy = jitter_seed(self, permit);
        let Some(number) = self.open.get(&permit.serial).copied() else { return };
        let newest = self.serial;
        self.servers.update_window(number, |concurrency, bounds| {
            let failure = ConnectionFailure { bounds, error, now, entropy };
            concurrency.record_failure(permit.serial, newest, &failure);
        });
        self.note_server_change(number);
        // Destination and server are updated separately, because the destination may be assigned to
        // another server by now.
        self.update(permit.number, now);
        self.servers.update(number, now);
    }

    /// Releases the permit of a connection that was closed.
    #[expect(clippy::needless_pass_by_value, reason = "a permit is used once")]
    pub fn record_close(&mut self, permit: Permit, now: Instant) {
        let now = self.epoch.floor(now);
        let Some(server) = self.open.remove(&permit.serial) else { return };
        self.parties.connections.release(permit.party, 1);
        if let Some(destination) = self.jobs.destinations.get_mut(permit.number) {
            destination.connections -= 1;
            if let Some(concurrency) = destination.concurrency_mut() {
                concurrency.close(permit.serial, now);
            }
        }
        let close = |server: &mut Server| {
            server.doubtful.remove(&permit.serial);
            server.concurrency.close(permit.serial, now);
        };
        self.servers.remove_connection(server, close, now);
        self.update(permit.number, now);
    }

    /// Starts a connection to the server `number`, if one may be opened and a job is due.
    pub(super) fn start_at(
        &mut self,
        number: u32,
        now: ScheduleTime,
    ) -> Option<(Permit, Ticket<I>)> {
        self.servers.rows.get_mut(number)?.is_ready = false;
        let destination = self.servers.pick_destination(number, &mut self.jobs, now)?;
        let server = self.servers.rows.get_mut(number).filter(|server| server.may_open(now))?;
        server.waiting.pop_front();
        let queue = self.jobs.destinations.get_mut(destination)?;
        queue.is_waiting = false;
        if !self.parties.allows(queue.party, 1) || !self.parties.allows_within_party(queue, 1) {
            queue.is_parked = true;
            self.parties.park(queue.party, destination);
            self.servers.update(number, now);
            return None;
        }
        let ticket = self.start(destination, now)?;
        let permit = open_at(self, destination, number, now)?;
        set_non_reputable(self, permit.serial, !ticket.is_reputable);
        self.update(destination, now);
        Some((permit, ticket))
    }
}

/// Applies `change` to the window of a server that has answered a connection. `change` returns
/// whether the server was failing before.
fn record<I: Id>(
    schedule: &mut Schedule<I>,
    permit: &Permit,
    change: impl FnOnce(&mut ConcurrencyWindow) -> bool,
    now: ScheduleTime,
) {
    let Some(number) = schedule.open.get(&permit.serial).copied() else { return };
    if schedule.servers.update_window(number, |concurrency, _| change(concurrency)) == Some(true) {
        // The destination returns to the recovered server. During the probe it waited for the next
        // server, which may fail as well.
        schedule.assign_server(permit.number, number, now);
        schedule.note_server_change(number);
    }
    // Destination and server are updated separately, because the destination may be assigned to
    // another server by now.
    schedule.update(permit.number, now);
    schedule.servers.update(number, now);
}

/// Counts a new connection from the destination `number` to `server`, and returns its permit.
fn open_at<I: Id>(
    schedule: &mut Schedule<I>,
    number: u32,
    server: u32,
    now: ScheduleTime,
) -> Option<Permit> {
    let destination = schedule.jobs.destinations.get_mut(number)?;
    schedule.serial += 1;
    destination.connections += 1;
    if let Some(concurrency) = destination.concurrency_mut() {
        concurrency.open(schedule.serial, now);
    }
    let (party, destination) = (destination.party, destination.destination.clone());
    let serial = schedule.serial;
    schedule.parties.connections.add(party, 1);
    schedule.open.insert(serial, server);
    schedule.servers.add_connection(server, serial, now);
    Some(Permit { number, serial, destination, party })
}
