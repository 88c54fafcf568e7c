//! Keeps the queues of destinations up to date after each change, and removes empty ones.

use std::cmp::Reverse;

use mxfleet_base::share::Party;
use mxfleet_base::smtp::Destination;

use super::destination::DestinationQueue;
use super::obstacle::Obstacle;
use super::time::ScheduleTime;
use super::{ConnectionLimit, Id, Schedule};

impl<I: Id> Schedule<I> {
    /// Updates a destination after a change: queues it for a connection if it needs one, sets its
    /// alarm, or removes it if it is empty.
    pub(super) fn update(&mut self, number: u32, now: ScheduleTime) {
        self.note_change(number);
        let slab = &self.jobs.slab;
        let Some(destination) = self.jobs.destinations.get_mut(number) else { return };
        if destination.is_empty() {
            return self.remove_destination(number, now);
        }
        if let Some(server) = self.servers.rows.get_mut(destination.server)
            && !destination.is_waiting
            && !destination.is_parked
            && destination.needs_connection(slab, now)
        {
            // The destinations of one party take turns, so none passes those that are parked.
            if self.parties.has_parked(destination.party) {
                destination.is_parked = true;
                self.parties.park(destination.party, number);
            } else {
                destination.is_waiting = true;
                server.waiting.push_back(number);
            }
        }
        if let Some(at) = destination.next_alarm(slab, now)
            && at < destination.alarm_at
        {
            destination.alarm_at = at;
            self.alarms.push(Reverse((at, number)));
        }
        self.servers.update(destination.server, now);
    }

    /// Updates the destinations and servers whose alarm time has passed.
    pub(super) fn fire_alarms(&mut self, now: ScheduleTime) {
        while let Some(Reverse((at, number))) = self.alarms.peek().copied()
            && at <= now
        {
            self.alarms.pop();
            // An alarm is ignored if an earlier alarm has replaced it, or if its destination was
            // removed.
            let destination = self.jobs.destinations.get_mut(number);
            if let Some(destination) = destination.filter(|found| found.alarm_at == at) {
                destination.alarm_at = ScheduleTime::MAX;
                self.update(number, now);
            }
        }
        self.servers.fire_alarms(now);
    }

    /// Returns why the mail of a destination waits, if the destination or its server is failing.
    pub(super) fn obstacle(&self, number: u32) -> Option<Obstacle<'_>> {
        Obstacle::of(self.jobs.destinations.get(number)?, &self.servers.rows)
    }

    /// Assigns the destination `number` to `server`, for whose connections its jobs wait from now
    /// on.
    pub(super) fn assign_server(&mut self, number: u32, server: u32, now: ScheduleTime) {
        let Some(destination) = self.jobs.destinations.get_mut(number) else { return };
        let old = std::mem::replace(&mut destination.server, server);
        if old != server {
            let was_waiting = std::mem::take(&mut destination.is_waiting);
            self.servers.attach(server, number);
            self.servers.detach(old, number, was_waiting, now);
        }
    }

    /// Returns the number of a destination, and adds the destination if it is new.
    pub(super) fn intern(
        &mut self,
        destination: &Destination,
        limit: ConnectionLimit,
        party: Party,
    ) -> u32 {
        if let Some(number) = self.jobs.numbers.get(destination) {
            // A notification must not wait among bounces because one of them goes to its domain.
            if let Some(queue) =
                self.jobs.destinations.get_mut(*number).filter(|it| party < it.party)
            {
                (queue.party, queue.is_parked) = (party, false);
            }
            return *number;
        }
        let server = self.servers.add(None, limit);
        let queue = DestinationQueue::new(destination.clone(), server, limit, party);
        let number = self.jobs.destinations.insert(queue);
        self.servers.attach(server, number);
        self.jobs.numbers.insert(destination.clone(), number);
        number
    }

    fn remove_destination(&mut self, number: u32, now: ScheduleTime) {
        let Some(queue) = self.jobs.destinations.remove(number) else { return };
        self.jobs.numbers.remove(&queue.destination);
        self.dead.remove(&number);
        self.servers.detach(queue.server, number, queue.is_waiting, now);
    }
}
