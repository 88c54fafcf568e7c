//! Decides which messages are delivered next.
//!
//! A *job* is one message for one destination. The worker adds jobs, asks [`Schedule::next`] what
//! to start, and reports the results. The schedule limits the connections to each server, and
//! probes servers that fail. It does no I/O and has no clock: callers pass the time.
//!
//! Jobs wait in the queue of their destination. Destinations whose mail goes to the same server
//! share its connections, and wait together while it cannot be reached. Other failures before MAIL
//! suspend only one destination (`suspension.rs`). At first, nothing is known about the server of a
//! destination; [`Schedule::choose_server`] reports it before the first connection is opened.
//!
//! **Invariant:** a job is in exactly one lane (fresh, backlog, waiting, held or running).
//! A [`Ticket`] exists for each running job and for no other.
//!
//! **Invariant:** a server never waits for another, unless the party of its mail has its share of
//! the node's connections (`parties.rs`). The destinations of one server take turns, and so do the
//! mailboxes of one destination (`turns.rs`), unless junk occupies the server (`priority.rs`).

mod backup;
mod changes;
mod concurrency;
mod connections;
mod destination;
mod heap;
mod housekeeping;
mod index;
mod job;
mod jobs;
mod obstacle;
mod operate;
mod parties;
mod priority;
pub mod retry;
mod scan;
mod server;
mod servers;
mod summary;
mod suspension;
mod table;
mod terms;
#[cfg(test)]
mod tests;
mod time;
mod turns;

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap, HashMap, HashSet};
use std::time::Instant;

use mxfleet_base::smtp::Destination;

use concurrency::WindowBounds;
use job::Lane;
use parties::Parties;
use servers::Servers;
use time::{Epoch, ScheduleTime};

pub(crate) use backup::avoid_failing;
pub use changes::SuspendedJob;
pub use job::Recipients;
pub use jobs::Jobs;
pub use operate::Removal;
pub use scan::scan_pause;
pub use summary::{
    Counts, DestinationCounts, DestinationSummary, FailingSummary, JobState, JobSummary,
    ServerSummary, recipients, summary,
};
pub(crate) use summary::{
    Repeats, count_destinations, largest_destinations, running_destinations, summary_of,
    summary_where,
};
pub(crate) use suspension::set_addressing;
pub use suspension::suspend;
pub use terms::{
    Addressing, ConnectionLimit, DeferredBy, DeferredJob, Due, Id, NewJob, Permit, ScheduleLimits,
    Ticket,
};
pub use turns::Flow;

/// The queued jobs, and the connections that deliver them.
#[derive(Debug)]
pub struct Schedule<I> {
    epoch: Epoch,
    seed: u64,
    parties: Parties,
    /// The queued jobs, grouped by destination.
    pub jobs: Jobs<I>,
    servers: Servers,
    /// The numbers of the destinations that are suspended and have failed several probes.
    dead: BTreeSet<u32>,
    /// The numbers of the failing destinations that may have jobs without a first attempt.
    newly_suspended: BTreeSet<u32>,
    /// The destinations for [`Schedule::take_changed`].
    changed: HashSet<Destination>,
    /// The server toward whose limit each open connection counts, by the connection's serial number.
    open: HashMap<u64, u32>,
    /// The serial number of the newest connection.
    serial: u64,
    /// The times at which a job or a probe becomes due, each with the number of its destination.
    alarms: BinaryHeap<Reverse<(ScheduleTime, u32)>>,
    /// The destination at which [`Schedule::take_expired`] continues.
    expiry_cursor: u32,
}

impl<I: Id> Schedule<I> {
    /// Creates an empty schedule. `epoch` must be before all times that are passed later; `seed`
    /// determines the jitter.
    pub fn new(bounds: &ScheduleLimits, epoch: Instant, seed: u64) -> Self {
        let epoch = Epoch(epoch);
        Self {
            epoch,
            seed,
            parties: Parties::new(bounds.connections_max.max(1)),
            jobs: Jobs::new(epoch),
            servers: Servers::new(WindowBounds {
                window_start: bounds.window_start,
                probe_pause_min: bounds.probe_pause_min,
                probe_pause_max: bounds.probe_pause_max,
            }),
            dead: BTreeSet::new(),
            newly_suspended: BTreeSet::new(),
            changed: HashSet::new(),
            open: HashMap::new(),
            serial: 0,
            alarms: BinaryHeap::new(),
            expiry_cursor: 0,
        }
    }

    /// Adds a job. Returns `false` if the message is already queued for this destination.
    pub fn add(&mut self, arrival: NewJob<'_, I>, now: Instant) -> bool {
        let now = self.epoch.floor(now);
        let number = self.intern(arrival.destination, arrival.limit, arrival.party);
        let due_at = match arrival.due {
            Due::At(at) => self.epoch.ceil(at),
            Due::Fresh | Due::Held => now,
        };
        let is_failing = self.obstacle(number).is_some();
        let lane = match arrival.due {
            Due::Held => Lane::Held,
            Due::Fresh if !is_failing => Lane::Fresh,
            _ if due_at > now => Lane::Waiting,
            _ => Lane::Backlog,
        };
        if let Some(queue) =
            self.jobs.destinations.get_mut(number).filter(|_| arrival.due == Due::Fresh)
        {
            queue.arrived_at = now;
            self.servers.probe_sooner(queue);
        }
        let is_new = self.jobs.add(number, arrival, lane, due_at);
        self.update(number, now);
        is_new
    }

    /// Returns the next connection to open, with its first job. Call this after each change until
    /// it returns `None`.
    pub fn next(&mut self, now: Instant) -> Option<(Permit, Ticket<I>)> {
        let now = self.epoch.floor(now);
        self.fire_alarms(now);
        while self.parties.connections.free() > 0 {
            if let Some(server) = self.servers.ready.pop_front() {
                let started = self.start_at(server, now);
                if started.is_some() {
                    return started;
                }
            } else if !self.unpark(now) {
                break;
            }
        }
        None
    }

    /// Ends the attempt of a job: removes the job, or queues it again for the recipients in `rest`.
    #[expect(clippy::needless_pass_by_value, reason = "a ticket is used once")]
    pub fn finish(&mut self, ticket: Ticket<I>, rest: Option<DeferredJob>, now: Instant) {
        let is_deferred = rest.as_ref().is_some_and(|rest| rest.due > now);
        let (number, now) = (self.jobs.slab[ticket.slot].destination, self.epoch.floor(now));
        if let Some(queue) = self.jobs.destinations.get_mut(number) {
            queue.attempted_at = now;
        }
        if let Some(DeferredJob { recipients, due, deferred_by }) = rest {
            let is_repeated = self.jobs.must_repeat(ticket.slot);
            let (lane, due_at) = match deferred_by {
                DeferredBy::Unconfirmed => {
                    let due_at = self.epoch.ceil(due);
                    if let Some(queue) = self.jobs.destinations.get_mut(number) {
                        queue.unconfirmed_until = queue.unconfirmed_until.max(due_at);
                    }
                    (Lane::Waiting, due_at)
                }
                _ if is_repeated => (Lane::Backlog, now),
                DeferredBy::Message => (Lane::Waiting, self.epoch.ceil(due)),
            };
            match ticket.is_separate {
                true => self.jobs.separate.insert(ticket.slot),
                false => self.jobs.separate.remove(&ticket.slot),
            };
            self.jobs.set_recipients(ticket.slot, recipients, is_deferred);
            self.stop_job(ticket.slot, lane, due_at, now);
        } else {
            self.jobs.remove(ticket.slot);
            self.update(number, now);
        }
    }

    /// Puts back a job that was started but not attempted. The job stays due.
    pub(crate) fn give_back(&mut self, ticket: Ticket<I>, now: Instant) {
        self.put_back(ticket, Lane::Backlog, now);
    }

    /// Puts back a job that was started for a purpose other than its delivery. The job keeps its
    /// due time.
    pub fn restore(&mut self, ticket: Ticket<I>, now: Instant) {
        self.put_back(ticket, Lane::Waiting, now);
    }

    #[expect(clippy::needless_pass_by_value, reason = "a ticket is used once")]
    fn put_back(&mut self, ticket: Ticket<I>, lane: Lane, now: Instant) {
        let due_at = self.jobs.slab[ticket.slot].due_at;
        self.stop_job(ticket.slot, lane, due_at, self.epoch.floor(now));
    }

    /// Moves a running job back into `lane` after its attempt has ended.
    fn stop_job(&mut self, slot: u32, lane: Lane, due_at: ScheduleTime, now: ScheduleTime) {
        let number = self.jobs.slab[slot].destination;
        if self.jobs.must_repeat(slot)
            && let Some(queue) = self.jobs.destinations.get_mut(number)
        {
            self.servers.probe_now(queue, now);
        }
        self.jobs.stop(slot, lane, due_at);
        self.update(number, now);
    }

    /// Returns when to call [`Schedule::next`] again if nothing changes before.
    pub fn next_wake(&self) -> Option<Instant> {
        let destination_alarm = self.alarms.peek().map(|Reverse((at, _))| *at);
        let next_time = destination_alarm.into_iter().chain(self.servers.next_alarm()).min();
        next_time.map(|at| self.epoch.instant(at))
    }

    /// Starts the jobs that have expired, so that they can be ended. Looks at up to `budget`
    /// destinations or jobs; the next call continues there.
    pub fn take_expired(
        &mut self,
        is_expired: impl Fn(&Destination, I) -> bool,
        budget: usize,
    ) -> Vec<Ticket<I>> {
        let mut found = Vec::new();
        let mut left = self.jobs.destinations.end();
        for _ in 0..budget {
            if left == 0 {
                break;
            }
            if self.expiry_cursor >= self.jobs.destinations.end() {
                self.expiry_cursor = 0;
            }
            if let Some(started) = self.start_expired(self.expiry_cursor, &is_expired) {
                found.push(started);
            } else {
                self.expiry_cursor += 1;
                left -= 1;
            }
        }
        // A destination with many expired jobs must not delay the others.
        self.expiry_cursor += u32::from(found.len() == budget);
        found
    }

    /// Starts the oldest job of a destination if that job has expired.
    fn start_expired(
        &mut self,
        number: u32,
        is_expired: &impl Fn(&Destination, I) -> bool,
    ) -> Option<Ticket<I>> {
        let is_failing = self.obstacle(number).is_some();
        let queue = self.jobs.destinations.get(number)?;
        let slot = queue.oldest_to_expire(&self.jobs.slab, is_failing)?;
        if !is_expired(&queue.destination, self.jobs.slab[slot].id) {
            return None;
        }
        self.jobs.start(slot)
    }

    /// Starts the next due job of the destination `number`.
    fn start(&mut self, number: u32, now: ScheduleTime) -> Option<Ticket<I>> {
        let destination = self.jobs.destinations.get_mut(number)?;
        let server = self.servers.rows.get(destination.server)?;
        let slot = match destination.preferred.front() {
            Some(slot) if server.prefers_reputable() => *slot,
            Some(_) | None => destination.choose(&self.jobs.slab, now)?,
        };
        self.jobs.start(slot)
    }
}
