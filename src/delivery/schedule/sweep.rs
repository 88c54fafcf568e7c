//! Visits every job periodically, a few at a time.

use mxfleet_base::smtp::Destination;

use super::job::Lane;
use super::{Id, Jobs, Ticket};

/// The result of [`Jobs::sweep`].
#[derive(Debug)]
pub struct Swept<I> {
    /// Wanted jobs with their destinations. They are running now.
    pub taken: Vec<(Destination, Ticket<I>)>,
    /// Wanted jobs that were already running.
    pub running: Vec<I>,
    /// A pass over all jobs is complete.
    pub is_end: bool,
}

impl<I: Id> Jobs<I> {
    /// Visit the next `rows` jobs, or fewer if `most` of them are `wanted`. Held jobs are skipped.
    pub(crate) fn sweep(
        &mut self,
        wanted: impl Fn(I) -> bool,
        rows: usize,
        most: usize,
    ) -> Swept<I> {
        let mut swept = Swept { taken: Vec::new(), running: Vec::new(), is_end: false };
        for _ in 0..rows {
            if swept.taken.len() >= most {
                return swept;
            }
            if self.sweep_cursor >= self.slab.rows() {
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
