//! The queued jobs and their destinations.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet};
use std::time::Instant;

use mxfleet_base::smtp::Destination;
use mxfleet_cluster::HostId;

use super::destination::DestinationQueue;
use super::index::Index;
use super::job::{Lane, Place, Recipients, Slab};
use super::summary::{JobState, JobSummary};
use super::table::Table;
use super::time::ScheduleTime;
use super::{Arrival, Epoch, Id, Ticket};

/// All jobs, by destination.
#[derive(Debug)]
pub struct Jobs<I> {
    epoch: Epoch,
    pub(super) slab: Slab<I>,
    index: Index,
    pub(super) destinations: Table<DestinationQueue>,
    pub(super) numbers: HashMap<Destination, u32>,
    /// The slots of jobs that have started.
    running: HashSet<u32>,
    /// Those of them that an operator wants to be attempted again at once.
    repeated: HashSet<u32>,
    /// The slots of jobs with [`Ticket::is_separate`].
    pub(super) separate: HashSet<u32>,
    /// The slot at which [`Jobs::sweep`] continues.
    pub(super) sweep_cursor: u32,
}

impl<I: Id> Jobs<I> {
    pub(super) fn new(epoch: Epoch) -> Self {
        Self {
            epoch,
            slab: Slab::new(),
            index: Index::default(),
            destinations: Table::new(),
            numbers: HashMap::new(),
            running: HashSet::new(),
            repeated: HashSet::new(),
            separate: HashSet::new(),

            sweep_cursor: 0,
        }
    }

    /// The slot of the job of a message at a destination.
    pub(super) fn find(&self, id: I, destination: &Destination) -> Option<u32> {
        self.index.find(&self.slab, &id, *self.numbers.get(destination)?)
    }

    /// Add a job to the destination with this number. `false` if the message is already queued for
    /// it.
    pub(super) fn add(
        &mut self,
        number: u32,
        arrival: Arrival<'_, I>,
        lane: Lane,
        due_at: ScheduleTime,
    ) -> bool {
        let Arrival { id, recipients, bytes, flow, is_reputable, .. } = arrival;
        if self.index.find(&self.slab, &id, number).is_some() {
            return false;
        }
        let Some(destination) = self.destinations.get_mut(number) else { return false };
        let turn = destination.turns.assign(flow, is_reputable, destination.due() == 0);
        match destination.origins.iter_mut().find(|(host, _)| *host == id.origin()) {
            Some((_, messages)) => *messages += 1,
            None => destination.origins.push((id.origin(), 1)),
        }
        let slot = self.slab.insert(id, number, recipients, bytes, due_at);
        destination.bytes += u64::from(self.slab[slot].bytes);
        self.index.insert(&self.slab, slot);
        self.slab[slot].turn = turn;
        destination.enter(&mut self.slab, slot, lane);
        self.count_recipients(slot, u64::saturating_add);
        true
    }

    /// Add the recipients of a job to the counts of its destination, or subtract them.
    fn count_recipients(&mut self, slot: u32, change: fn(u64, u64) -> u64) {
        let (job, count) = (&self.slab[slot], self.slab.recipient_count(slot));
        let Some(queue) = self.destinations.get_mut(job.destination) else { return };
        queue.recipients = change(queue.recipients, count);
        if job.turn.is_guess() {
            queue.guesses = change(queue.guesses, count);
        }
    }

    /// Move a job to another lane.
    pub(super) fn place(&mut self, slot: u32, lane: Lane) {
        self.place_due(slot, lane, self.slab[slot].due_at);
    }

    /// The same, with a new time at which the job is due.
    pub(super) fn place_due(&mut self, slot: u32, lane: Lane, due_at: ScheduleTime) {
        let number = self.slab[slot].destination;
        let Some(destination) = self.destinations.get_mut(number) else { return };
        destination.leave(&mut self.slab, slot);
        // Not earlier: the lane that the job leaves is sorted by this time.
        self.slab[slot].due_at = due_at;
        destination.enter(&mut self.slab, slot, lane);
    }

    pub(super) fn start(&mut self, slot: u32) -> Ticket<I> {
        let job = &self.slab[slot];
        let ticket = Ticket {
            slot,
            id: job.id,
            recipients: self.slab.recipients(slot),
            due: self.epoch.instant(job.due_at),
            is_blocked: job.place.lane() == Lane::Blocked,
            is_reputable: job.turn.is_reputable(),
            is_separate: self.separate.contains(&slot),
        };
        self.place(slot, Lane::Running);
        self.running.insert(slot);

        ticket
    }

    /// Attempt a running job again when its attempt ends.
    pub(super) fn repeat(&mut self, slot: u32) {
        self.repeated.insert(slot);
    }

    /// The same for all running jobs of a destination.
    pub(super) fn repeat_all(&mut self, destination: u32) {
        let is_meant = |slot: &&u32| self.slab[**slot].destination == destination;
        self.repeated.extend(self.running.iter().filter(is_meant));
    }

    /// Whether a job whose attempt ends must be attempted again.
    pub(super) fn is_repeated(&self, slot: u32) -> bool {
        self.repeated.contains(&slot)
    }

    /// Whether an operator has held a running job.
    pub(crate) fn is_held(&self, ticket: &Ticket<I>) -> bool {
        self.slab[ticket.slot].place.lane() == Lane::RunningToHold
    }

    /// A running job waits again: in `lane`, unless an operator has held it.
    pub(super) fn stop(&mut self, slot: u32, lane: Lane, due_at: ScheduleTime) {
        self.running.remove(&slot);
        self.repeated.remove(&slot);
        let is_held = self.slab[slot].place.lane() == Lane::RunningToHold;
        self.place_due(slot, if is_held { Lane::Held } else { lane }, due_at);
    }

    /// `is_deferred`: the server has deferred them. Otherwise the job has only given way.
    pub(super) fn set_recipients(&mut self, slot: u32, recipients: Recipients, is_deferred: bool) {
        self.count_recipients(slot, u64::saturating_sub);
        if is_deferred {
            self.slab[slot].turn = self.slab[slot].turn.deferred();
        }
        self.slab.set_recipients(slot, recipients);
        self.count_recipients(slot, u64::saturating_add);
    }

    pub(super) fn remove(&mut self, slot: u32) {
        self.count_recipients(slot, u64::saturating_sub);
        if let Some(destination) = self.destinations.get_mut(self.slab[slot].destination) {
            destination.leave(&mut self.slab, slot);
            destination.bytes -= u64::from(self.slab[slot].bytes);
            destination.origins.retain_mut(|(host, messages)| {
                *messages -= u32::from(*host == self.slab[slot].id.origin());
                *messages > 0
            });
        }
        self.running.remove(&slot);
        self.repeated.remove(&slot);
        self.separate.remove(&slot);
        self.index.remove(&self.slab, slot);
        self.slab.remove(slot);
    }

    /// Hold a job until it is released; one that is running, when its attempt ends. `false` if
    /// there is none, or it is held already.
    pub fn hold(&mut self, id: I, destination: &Destination) -> bool {
        let Some(slot) = self.find(id, destination) else { return false };
        match self.slab[slot].place.lane() {
            Lane::Running => self.slab[slot].place = Place::new(Lane::RunningToHold, 0),
            Lane::RunningToHold | Lane::Held => return false,
            _ => self.place(slot, Lane::Held),
        }
        true
    }

    /// The messages with an attempt in progress.
    pub fn running_ids(&self) -> HashSet<I> {
        self.running.iter().map(|slot| self.slab[*slot].id).collect()
    }

    /// The messages that are probably next at a destination: up to `count` of each lane.
    pub fn upcoming(&self, to: &Destination, now: Instant, count: usize) -> Vec<I> {
        let queue = self.numbers.get(to).and_then(|number| self.destinations.get(*number));
        let slots = queue.map(|queue| queue.upcoming(&self.slab, self.epoch.floor(now), count));
        slots.into_iter().flatten().map(|slot| self.slab[slot].id).collect()
    }

    /// The number of messages for a destination, by the host that accepted them.
    pub fn by_origin(&self, wanted: &Destination) -> BTreeMap<HostId, u32> {
        let queues = self.numbers_of(wanted).into_iter().filter_map(|n| self.destinations.get(n));
        let mut sums = BTreeMap::new();
        for (host, messages) in queues.flat_map(|queue| &queue.origins) {
            *sums.entry(*host).or_default() += messages;
        }
        sums
    }

    /// A wildcard stands for all of its subdomains, and a name without an owner for all owners.
    pub(super) fn numbers_of(&self, wanted: &Destination) -> BTreeSet<u32> {
        match wanted.is_pattern() {
            true => {
                self.numbers.iter().filter(|(to, _)| wanted.includes(to)).map(|(_, n)| *n).collect()
            }
            false => self.numbers.get(wanted).copied().into_iter().collect(),
        }
    }

    /// The total message size of each destination, in no order.
    pub fn sizes(&self) -> Vec<(Destination, u64)> {
        let all = self.destinations.iter().filter(|found| found.bytes > 0);
        all.map(|found| (found.destination.clone(), found.bytes)).collect()
    }

    /// The first `limit` jobs after the message `after`, by ID; of one destination or all.
    pub fn list(
        &self,
        destination: Option<&Destination>,
        after: Option<I>,
        limit: usize,
    ) -> Vec<JobSummary<I>> {
        let numbers = destination.map(|wanted| self.numbers_of(wanted));
        if numbers.as_ref().is_some_and(BTreeSet::is_empty) {
            return Vec::new();
        }
        // A heap of the `limit` lowest, to avoid sorting all jobs.
        let mut least: BinaryHeap<(I, u32)> = BinaryHeap::new();
        for (slot, job) in self.slab.iter() {
            let wanted = numbers.as_ref().is_none_or(|all| all.contains(&job.destination))
                && after.is_none_or(|after| job.id > after);
            if wanted && (least.len() < limit || least.peek().is_some_and(|top| job.id < top.0)) {
                least.push((job.id, slot));
                if least.len() > limit {
                    least.pop();
                }
            }
        }
        let found = least.into_sorted_vec();
        found.into_iter().filter_map(|(_, slot)| self.summary(slot)).collect()
    }

    /// The state of the job of a message at a destination.
    pub fn state(&self, id: I, destination: &Destination) -> Option<JobState> {
        self.summary(self.find(id, destination)?).map(|summary| summary.state)
    }

    fn summary(&self, slot: u32) -> Option<JobSummary<I>> {
        let job = &self.slab[slot];
        let queue = self.destinations.get(job.destination)?;
        let state = match job.place.lane() {
            Lane::Fresh | Lane::Backlog => JobState::Due,
            Lane::Waiting | Lane::Blocked => JobState::Waiting(self.epoch.instant(job.due_at)),
            Lane::Held => JobState::Held,
            Lane::Running | Lane::RunningToHold | Lane::Vacant => JobState::Running,
        };
        Some(JobSummary { id: job.id, destination: queue.destination.clone(), state })
    }

    /// Memory that jobs use, without unused capacity.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let heaps: usize = self.destinations.iter().map(DestinationQueue::bytes).sum();
        self.slab.bytes() + self.index.bytes() + heaps
    }
}
