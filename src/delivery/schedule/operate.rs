//! Changes that operators make to the queue.

use std::collections::HashMap;
use std::time::Instant;

use mxfleet_base::smtp::Destination;

use super::job::{Lane, LanePosition, Recipients};
use super::{ConnectionLimit, Id, Schedule};

/// The result of [`Schedule::remove`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Removal {
    /// The job was removed. The caller is responsible for these recipients.
    Removed(Recipients),
    /// The job is being delivered, so it was not removed.
    Running,
    /// There is no such job.
    Absent,
}

impl<I: Id> Schedule<I> {
    /// Makes all waiting jobs of a destination due now, and probes its server at once if the server
    /// is failing. Returns the numbers of due and of held jobs.
    pub fn retry_destination(&mut self, destination: &Destination, now: Instant) -> (usize, usize) {
        let now = self.epoch.floor(now);
        let Some(number) = self.jobs.numbers.get(destination).copied() else { return (0, 0) };
        let Some(queue) = self.jobs.destinations.get_mut(number) else { return (0, 0) };
        queue.wake_all(&mut self.jobs.slab, now);
        let counts = (queue.queued(), queue.held as usize);
        self.servers.probe_now(queue, now);
        self.jobs.repeat_all(number);
        self.update(number, now);
        counts
    }

    /// Retries the matching destinations, as for ETRN, without ending the pause after an
    /// unconfirmed delivery. During that pause, only jobs that wait for a connection are
    /// retried.
    pub(crate) fn retry_for_client(&mut self, wanted: &Destination, now: Instant) {
        let (instant, now) = (now, self.epoch.floor(now));
        for number in self.jobs.matching_destinations(wanted) {
            let Some(queue) = self.jobs.destinations.get_mut(number) else { continue };
            if queue.unconfirmed_until <= now {
                let destination = queue.destination.clone();
                self.retry_destination(&destination, instant);
                continue;
            }
            self.servers.probe_now(queue, now);
            self.update(number, now);
        }
    }

    /// Retries the destinations for which `is_meant` returns true. Returns the numbers of due and
    /// of held messages.
    pub(crate) fn retry_where(
        &mut self,
        is_meant: impl Fn(&Destination) -> bool,
        now: Instant,
    ) -> (usize, usize) {
        let meant = self.jobs.numbers.iter().filter(|(name, _)| is_meant(name));
        let meant = HashMap::<_, _>::from_iter(meant.map(|(name, at)| (*at, name.clone())));
        let counts = Vec::from_iter(meant.values().map(|name| self.retry_destination(name, now)));
        match counts[..] {
            [] => (0, 0),
            [only] => only,
            // A message can have a job at each of them.
            _ => self.jobs.count_messages(|number| meant.contains_key(&number)),
        }
    }

    /// Makes one job due now. Returns `false` if the job does not exist or is held.
    pub fn retry(&mut self, id: I, destination: &Destination, now: Instant) -> bool {
        let now = self.epoch.floor(now);
        let Some(slot) = self.jobs.find(id, destination) else { return false };
        match self.jobs.slab[slot].place.lane() {
            Lane::Held | Lane::RunningToHold => return false,
            Lane::Waiting => self.jobs.reschedule(slot, Lane::Backlog, now),
            Lane::Running => self.jobs.repeat(slot),
            Lane::Fresh | Lane::Backlog | Lane::Vacant => {}
        }
        let number = self.jobs.slab[slot].destination;
        if let Some(queue) = self.jobs.destinations.get_mut(number) {
            self.servers.probe_now(queue, now);
        }
        self.update(number, now);
        true
    }

    /// Releases a held job, which becomes due now. Returns `false` if the job does not exist or is
    /// not held.
    pub fn release(&mut self, id: I, destination: &Destination, now: Instant) -> bool {
        let now = self.epoch.floor(now);
        let Some(slot) = self.jobs.find(id, destination) else { return false };
        match self.jobs.slab[slot].place.lane() {
            Lane::Held => self.jobs.reschedule(slot, Lane::Backlog, now),
            Lane::RunningToHold => self.jobs.slab[slot].place = LanePosition::new(Lane::Running, 0),
            _ => return false,
        }
        self.update(self.jobs.slab[slot].destination, now);
        true
    }

    /// Removes a job, unless it is being delivered.
    pub fn remove(&mut self, id: I, destination: &Destination, now: Instant) -> Removal {
        let Some(slot) = self.jobs.find(id, destination) else { return Removal::Absent };
        let job = &self.jobs.slab[slot];
        if matches!(job.place.lane(), Lane::Running | Lane::RunningToHold) {
            return Removal::Running;
        }
        let (number, recipients) = (job.destination, self.jobs.slab.recipients(slot));
        self.jobs.remove(slot);
        self.update(number, self.epoch.floor(now));
        Removal::Removed(recipients)
    }

    /// Updates the connection limits of all destinations and their servers.
    pub(crate) fn set_limits(
        &mut self,
        limit: impl Fn(&Destination) -> ConnectionLimit,
        now: Instant,
    ) {
        let mut limits: HashMap<u32, ConnectionLimit> = HashMap::new();
        for queue in self.jobs.destinations.iter_mut() {
            queue.limit = limit(&queue.destination);
            let strictest = limits.entry(queue.server).or_insert(queue.limit);
            *strictest = queue.limit.min(*strictest);
        }
        for (number, limit) in limits {
            if let Some(server) = self.servers.rows.get_mut(number) {
                server.concurrency.set_limit(limit);
                self.servers.update(number, self.epoch.floor(now));
            }
        }
    }
}
