//! Collects the destinations that have changed, so that no other task has to visit them all.

use std::collections::HashSet;

use mxfleet_base::smtp::Destination;

use super::job::{Lane, Recipients};
use super::{Id, Jobs, Schedule};

/// A job that gets no first attempt, because its destination is failing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SuspendedJob<I> {
    /// The ID of the job's message.
    pub id: I,
    /// The message's recipients at the failing destination.
    pub recipients: Recipients,
    /// The last error of the destination.
    pub error: String,
}

impl<I: Id> Schedule<I> {
    /// Notes that a server has failed or recovered, which changes all of its destinations.
    pub(super) fn note_server_change(&mut self, number: u32) {
        let affected = self.servers.rows.get(number).map(|server| server.destinations.clone());
        affected.into_iter().flatten().for_each(|destination| self.note_change(destination));
    }

    /// Notes that the jobs of a destination have changed, or whether it works.
    pub(super) fn note_change(&mut self, number: u32) {
        let Some(queue) = self.jobs.destinations.get(number) else { return };
        if queue.first_fresh().is_some() && self.obstacle(number).is_some() {
            self.newly_suspended.insert(number);
        }
        if queue.destination.relayed_domain().is_some() {
            self.changed.insert(queue.destination.clone());
        }
    }

    /// Returns the destinations of relayed mail that have changed since the last call.
    pub fn take_changed(&mut self) -> HashSet<Destination> {
        std::mem::take(&mut self.changed)
    }

    /// Returns up to `most` jobs that were accepted while their destination worked, and get no
    /// attempt because it is failing now. The jobs move to the backlog, so each is returned once.
    pub fn newly_suspended_jobs(&mut self, most: usize) -> Vec<SuspendedJob<I>> {
        let mut found = Vec::new();
        while let Some(number) = self.newly_suspended.pop_first() {
            let first = |jobs: &Jobs<I>| jobs.destinations.get(number)?.first_fresh();
            let obstacle = first(&self.jobs).and_then(|_| self.obstacle(number));
            let Some(error) = obstacle.map(|found| found.error()) else { continue };
            while let Some(slot) = first(&self.jobs) {
                if found.len() >= most {
                    self.newly_suspended.insert(number);
                    return found;
                }
                self.jobs.set_lane(slot, Lane::Backlog);
                let (id, recipients) = (self.jobs.slab[slot].id, self.jobs.slab.recipients(slot));
                found.push(SuspendedJob { id, recipients, error: error.clone() });
            }
        }
        found
    }
}
