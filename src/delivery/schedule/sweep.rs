//! Visits every job periodically, a few at a time.

use mxfleet_base::smtp::Destination;

use super::job::Lane;
use super::{Id, Jobs, Ticket};

/// The result of `Jobs::sweep`.
#[derive(Debug)]
pub struct SweepResult<I> {
    /// The matching jobs that the sweep has marked as running, with their destinations.
    pub taken: Vec<(Destination, Ticket<I>)>,
    /// The message IDs of the matching jobs that were already running.
    pub running: Vec<I>,
    /// Whether the sweep has completed a pass over all jobs.
    pub is_end: bool,
}

impl<I: Id> Jobs<I> {
    /// Visits the next `rows` slots, and starts up to `most` jobs that match `wanted`. Held jobs
    /// are skipped.
    pub(crate) fn sweep(
        &mut self,
        wanted: impl Fn(I) -> bool,
        rows: usize,
        most: usize,
    ) -> SweepResult<I> {
        let mut swept = SweepResult { taken: Vec::new(), running: Vec::new(), is_end: false };
        for _ in 0..rows {
            if swept.taken.len() >= most {
                return swept;
            }
            if self.sweep_cursor >= self.slab.slot_count() {
                self.sweep_cursor = 0;
                swept.is_end = true;
                return swept;
            }
            let slot = self.sweep_cursor;
            self.sweep_cursor += 1;
            let job = &self.slab[slot];
            if matches!(job.place.lane(), Lane::Vacant | Lane::Held) || !wanted(job.id) {
                continue;
            }
            if matches!(job.place.lane(), Lane::Running | Lane::RunningToHold) {
                swept.running.push(job.id);
                continue;
            }
            let Some(queue) = self.destinations.get(job.destination) else { continue };
            let destination = queue.destination.clone();
            swept.taken.push((destination, self.start(slot)));
        }
        swept
    }
}
