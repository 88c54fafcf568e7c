//! The queued jobs and their destinations.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap, HashSet};
use std::time::Instant;

use mxfleet_base::smtp::Destination;
use mxfleet_state::HostId;

use super::destination::DestinationQueue;
use super::index::Index;
use super::job::{Lane, LanePosition, Recipients, Slab};
use super::summary::{JobState, JobSummary, Repeats};
use super::table::Table;
use super::time::ScheduleTime;
use super::{Epoch, Id, NewJob, Ticket};

/// All jobs of the schedule, and the queue of each destination.
#[derive(Debug)]
pub struct Jobs<I> {
    epoch: Epoch,
    pub(super) slab: Slab<I>,
    index: Index,
    pub(super) destinations: Table<DestinationQueue>,
    pub(super) numbers: HashMap<Destination, u32>,
    /// The slots of jobs that have started.
    pub(super) running: HashSet<u32>,
    /// The slots of running jobs that an operator wants retried as soon as their attempt ends.
    repeated: HashSet<u32>,
    /// The slots of jobs with [`Ticket::is_separate`].
    pub(super) separate: HashSet<u32>,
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
        }
    }

    /// Returns the slot of the job that delivers message `id` to `destination`.
    pub(super) fn find(&self, id: I, destination: &Destination) -> Option<u32> {
        self.index.find(&self.slab, &id, *self.numbers.get(destination)?)
    }

    /// Adds a job to the destination with this `number`. Returns `false` if the message is already
    /// queued there, or the destination does not exist.
    pub(super) fn add(
        &mut self,
        number: u32,
        arrival: NewJob<'_, I>,
        lane: Lane,
        due_at: ScheduleTime,
    ) -> bool {
        let NewJob { id, recipients, bytes, flow, is_reputable, .. } = arrival;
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
        destination.enter_lane(&mut self.slab, slot, lane);
        self.update_recipient_counts(slot, u64::saturating_add);
        true
    }

    /// Adds the recipients of a job to the counts of its destination, or subtracts them, as
    /// `change` determines.
    fn update_recipient_counts(&mut self, slot: u32, change: fn(u64, u64) -> u64) {
        let (job, count) = (&self.slab[slot], self.slab.recipient_count(slot));
        let Some(queue) = self.destinations.get_mut(job.destination) else { return };
        queue.recipients = change(queue.recipients, count);
        if job.turn.is_guess() {
            queue.guesses = change(queue.guesses, count);
        }
    }

    /// Moves a job to another lane, without changing its due time.
    pub(super) fn set_lane(&mut self, slot: u32, lane: Lane) {
        self.reschedule(slot, lane, self.slab[slot].due_at);
    }

    /// Moves a job to another lane, and sets the time at which the job is due.
    pub(super) fn reschedule(&mut self, slot: u32, lane: Lane, due_at: ScheduleTime) {
        let number = self.slab[slot].destination;
        let Some(destination) = self.destinations.get_mut(number) else { return };
        destination.leave_lane(&mut self.slab, slot);
        // `due_at` may change only after the job has left its old lane, which is sorted by this
        // time.
        self.slab[slot].due_at = due_at;
        destination.enter_lane(&mut self.slab, slot, lane);
    }

    pub(super) fn start(&mut self, slot: u32) -> Option<Ticket<I>> {
        let job = &self.slab[slot];
        let ticket = Ticket {
            slot,
            id: job.id,
            destination: self.destinations.get(job.destination)?.destination.clone(),
            recipients: self.slab.recipients(slot),
            due: self.epoch.instant(job.due_at),
            is_reputable: job.turn.is_reputable(),
            is_separate: self.separate.contains(&slot),
        };
        self.set_lane(slot, Lane::Running);
        self.running.insert(slot);
        Some(ticket)
    }

    /// Starts a job for a purpose other than its delivery, unless it is held or running.
    pub(crate) fn take_waiting(&mut self, id: I, destination: &Destination) -> Option<Ticket<I>> {
        let slot = self.find(id, destination)?;
        let lane = self.slab[slot].place.lane();
        matches!(lane, Lane::Fresh | Lane::Backlog | Lane::Waiting).then(|| self.start(slot))?
    }

    /// Marks a running job to be retried as soon as its attempt ends.
    pub(super) fn repeat(&mut self, slot: u32) {
        self.repeated.insert(slot);
    }

    /// Marks all running jobs of a destination to be retried as soon as their attempts end.
    pub(super) fn repeat_all(&mut self, destination: u32) {
        let is_meant = |slot: &&u32| self.slab[**slot].destination == destination;
        self.repeated.extend(self.running.iter().filter(is_meant));
    }

    /// Returns whether a running job must be retried as soon as its attempt ends.
    pub(super) fn must_repeat(&self, slot: u32) -> bool {
        self.repeated.contains(&slot)
    }

    /// Returns whether an operator has put the job on hold while it was running.
    pub(crate) fn is_held(&self, ticket: &Ticket<I>) -> bool {
        self.slab[ticket.slot].place.lane() == Lane::RunningToHold
    }

    /// Moves a running job to `lane`, or to the held lane if an operator has put the job on hold.
    pub(super) fn stop(&mut self, slot: u32, lane: Lane, due_at: ScheduleTime) {
        self.running.remove(&slot);
        self.repeated.remove(&slot);
        let is_held = self.slab[slot].place.lane() == Lane::RunningToHold;
        self.reschedule(slot, if is_held { Lane::Held } else { lane }, due_at);
    }

    /// Replaces the recipients that a job still has to deliver to. `is_deferred` is true if the
    /// server has deferred them, and false if the job has only yielded to other jobs.
    pub(super) fn set_recipients(&mut self, slot: u32, recipients: Recipients, is_deferred: bool) {
        self.update_recipient_counts(slot, u64::saturating_sub);
        if is_deferred {
            self.slab[slot].turn = self.slab[slot].turn.without_guess_flag();
        }
        self.slab.set_recipients(slot, recipients);
        self.update_recipient_counts(slot, u64::saturating_add);
    }

    pub(super) fn remove(&mut self, slot: u32) {
        self.update_recipient_counts(slot, u64::saturating_sub);
        if let Some(destination) = self.destinations.get_mut(self.slab[slot].destination) {
            destination.leave_lane(&mut self.slab, slot);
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

    /// Puts a job on hold until it is released. A running job finishes its attempt first. Returns
    /// `false` if the job does not exist or is already held.
    pub fn hold(&mut self, id: I, destination: &Destination) -> bool {
        let Some(slot) = self.find(id, destination) else { return false };
        match self.slab[slot].place.lane() {
            Lane::Running => self.slab[slot].place = LanePosition::new(Lane::RunningToHold, 0),
            Lane::RunningToHold | Lane::Held => return false,
            _ => self.set_lane(slot, Lane::Held),
        }
        true
    }

    /// Returns the IDs of the messages with an attempt in progress.
    pub fn running_ids(&self) -> HashSet<I> {
        self.running.iter().map(|slot| self.slab[*slot].id).collect()
    }

    /// Returns the IDs of the messages that have a job at a destination that `is_meant` accepts.
    pub(crate) fn ids_where(&self, is_meant: impl Fn(&Destination) -> bool) -> Vec<I> {
        let meant = self.numbers.iter().filter(|(to, _)| is_meant(to)).map(|(_, number)| *number);
        let meant = HashSet::<u32>::from_iter(meant);
        if meant.is_empty() {
            return Vec::new();
        }
        let jobs = self.slab.iter().filter(|(_, job)| meant.contains(&job.destination));
        jobs.map(|(_, job)| job.id).collect()
    }

    /// Returns the recipients of the job that delivers message `id` to `destination`, if any.
    pub(crate) fn recipients(&self, id: I, destination: &Destination) -> Vec<u32> {
        let recipients = self.find(id, destination).map(|slot| self.slab.recipients(slot));
        recipients.map_or_else(Vec::new, |all| all.as_slice().to_vec())
    }

    /// Returns the messages that will probably be sent to a destination next: up to `count` from
    /// each lane.
    pub fn upcoming(&self, to: &Destination, now: Instant, count: usize) -> Vec<I> {
        let queue = self.numbers.get(to).and_then(|number| self.destinations.get(*number));
        let slots = queue.map(|queue| queue.upcoming(&self.slab, self.epoch.floor(now), count));
        slots.into_iter().flatten().map(|slot| self.slab[slot].id).collect()
    }

    /// Counts the messages that are queued for a destination, by the host that accepted them.
    pub fn count_by_origin(&self, wanted: &Destination) -> BTreeMap<HostId, u32> {
        let queues =
            self.matching_destinations(wanted).into_iter().filter_map(|n| self.destinations.get(n));
        let mut sums = BTreeMap::new();
        for (host, messages) in queues.flat_map(|queue| &queue.origins) {
            *sums.entry(*host).or_default() += messages;
        }
        sums
    }

    /// Counts the messages that wait and those that are held, at the destinations with some row
    /// numbers.
    pub(super) fn count_messages(&self, is_meant: impl Fn(u32) -> bool) -> (usize, usize) {
        let count = |lanes: &[Lane]| {
            let jobs = self.slab.iter().filter(|(_, job)| is_meant(job.destination));
            let jobs = jobs.filter(|(_, job)| lanes.contains(&job.place.lane()));
            HashSet::<I>::from_iter(jobs.map(|(_, job)| job.id)).len()
        };
        (count(&[Lane::Fresh, Lane::Backlog, Lane::Waiting]), count(&[Lane::Held]))
    }

    /// Counts the jobs that repeat a message within a group of destinations, such as the routes of
    /// a domain. `group_of` names the group of each destination that has one.
    pub(crate) fn count_repeats<'a>(
        &'a self,
        group_of: impl Fn(&'a Destination) -> Option<&'a str>,
    ) -> HashMap<Destination, Repeats> {
        let mut groups = HashMap::<&str, Vec<(u32, &Destination)>>::new();
        for (to, number) in &self.numbers {
            let Some(group) = group_of(to) else { continue };
            groups.entry(group).or_default().push((*number, to));
        }
        // Most groups have one destination, and their jobs need not be read.
        let mut split = HashMap::new();
        for (group, members) in groups.into_iter().filter(|(_, members)| members.len() > 1) {
            split.extend(members.into_iter().map(|(number, to)| (number, (group, to))));
        }
        let (mut seen, mut counts) = (HashSet::new(), HashMap::<_, Repeats>::new());
        if split.is_empty() {
            return counts;
        }
        for (_, job) in self.slab.iter() {
            let Some((group, to)) = split.get(&job.destination) else { continue };
            if !seen.insert((job.id, *group)) {
                let repeats = counts.entry((*to).clone()).or_default();
                repeats.messages += 1;
                repeats.held += u32::from(job.place.lane() == Lane::Held);
            }
        }
        counts
    }

    /// Returns the row numbers of the destinations that match `wanted`. A wildcard matches all of
    /// its subdomains, and a name without an owner matches all owners.
    pub(super) fn matching_destinations(&self, wanted: &Destination) -> BTreeSet<u32> {
        match wanted.is_pattern() {
            true => {
                self.numbers.iter().filter(|(to, _)| wanted.includes(to)).map(|(_, n)| *n).collect()
            }
            false => self.numbers.get(wanted).copied().into_iter().collect(),
        }
    }

    /// Lists the first `limit` jobs whose message ID is greater than `after`, in order of ID. If
    /// `destination` is `None`, all destinations are included.
    pub fn list(
        &self,
        destination: Option<&Destination>,
        after: Option<I>,
        limit: usize,
    ) -> Vec<JobSummary<I>> {
        let numbers = destination.map(|wanted| self.matching_destinations(wanted));
        if numbers.as_ref().is_some_and(BTreeSet::is_empty) {
            return Vec::new();
        }
        // A heap keeps the `limit` lowest IDs, to avoid sorting all jobs.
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

    /// Returns the state of the job that delivers message `id` to `destination`.
    pub fn state(&self, id: I, destination: &Destination) -> Option<JobState> {
        self.summary(self.find(id, destination)?).map(|summary| summary.state)
    }

    fn summary(&self, slot: u32) -> Option<JobSummary<I>> {
        let job = &self.slab[slot];
        let queue = self.destinations.get(job.destination)?;
        let state = match job.place.lane() {
            Lane::Fresh | Lane::Backlog => JobState::Due,
            Lane::Waiting => JobState::Waiting(self.epoch.instant(job.due_at)),
            Lane::Held => JobState::Held,
            Lane::Running | Lane::RunningToHold | Lane::Vacant => JobState::Running,
        };
        Some(JobSummary { id: job.id, destination: queue.destination.clone(), state })
    }

    /// Returns the bytes of memory that the jobs use, excluding unused capacity.
    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        let heaps: usize = self.destinations.iter().map(DestinationQueue::bytes).sum();
        self.slab.bytes() + self.index.bytes() + heaps
    }
}
