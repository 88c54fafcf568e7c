//! Finds jobs that wait without an attempt, because their destination fails.

use super::job::{Lane, Recipients};
use super::{Id, Jobs, Schedule};

/// A job without an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Suspended<I> {
    /// The message.
    pub id: I,
    /// Its recipients at the destination.
    pub recipients: Recipients,
    /// The last error of the destination.
    pub error: String,
}

impl<I: Id> Schedule<I> {
    /// Up to `most` jobs that were accepted while their destination worked, and are not attempted
    /// because it fails now. Each job is returned once.
    pub fn suspended(&mut self, most: usize) -> Vec<Suspended<I>> {
        let mut found = Vec::new();
        for number in 0..self.jobs.destinations.end() {
            let first = |jobs: &Jobs<I>| jobs.destinations.get(number)?.first_fresh();
            let obstacle = first(&self.jobs).and_then(|_| self.obstacle(number));
            let Some(error) = obstacle.map(|found| found.error()) else { continue };
            while let Some(slot) = first(&self.jobs) {
                if found.len() >= most {
                    return found;
                }
                self.jobs.place(slot, Lane::Backlog);
                let (id, recipients) = (self.jobs.slab[slot].id, self.jobs.slab.recipients(slot));
                found.push(Suspended { id, recipients, error: error.clone() });
            }
        }
        found
    }
}
