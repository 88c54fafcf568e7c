//! Finds jobs that wait without an attempt, because their destination fails.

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
    /// Returns up to `most` jobs that were accepted while their destination worked, and get no
    /// attempt because it is failing now. The jobs move to the backlog, so each is returned once.
    pub fn newly_suspended_jobs(&mut self, most: usize) -> Vec<SuspendedJob<I>> {
        let mut found = Vec::new();
        for number in 0..self.jobs.destinations.end() {
            let first = |jobs: &Jobs<I>| jobs.destinations.get(number)?.first_fresh();
            let obstacle = first(&self.jobs).and_then(|_| self.obstacle(number));
            let Some(error) = obstacle.map(|found| found.error()) else { continue };
            while let Some(slot) = first(&self.jobs) {
                if found.len() >= most {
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
