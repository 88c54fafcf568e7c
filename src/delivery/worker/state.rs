//! The state under the queue manager's lock: the schedule, and the texts of new messages.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_spool::{EntryId, Hold, Message, Queued};

use super::gathered::Gathered;
use crate::attempt::LoadedMessage;
use crate::schedule::{JobState, Permit, Removal, Schedule, Ticket};

/// A message to be delivered to the recipients at one destination.
pub(super) struct Job {
    pub(super) ticket: Ticket<EntryId>,
    /// The job's message, or `None` if it must still be read from the spool.
    pub(super) message: Option<Arc<LoadedMessage>>,
    /// When a connection received the job.
    pub(super) started: Instant,
}

/// A new message whose text is kept in memory.
struct CachedMessage {
    message: Arc<LoadedMessage>,
    /// The number of the message's jobs that have not started yet.
    jobs: u32,
}

/// How long the text of a new message stays in memory. If its delivery has not started by then, the
/// destination is slow or fails.
const CACHE_LIFETIME: Duration = Duration::from_secs(5);

pub(super) struct QueueState {
    pub(super) schedule: Schedule<EntryId>,
    /// The failures that wait for their message's bounce. Their recipients are in no job.
    pub(super) gathered: BTreeMap<EntryId, Gathered>,
    /// Whether connections may be opened and used.
    pub(super) is_running: bool,
    /// Whether crash recovery has finished, so that messages may be transferred.
    pub(super) is_recovered: bool,
    /// Messages that could not be read at startup.
    pub(super) unread: VecDeque<EntryId>,
    /// The messages that were due for a delay warning when they were scheduled (`delays.rs`).
    pub(super) late_arrivals: HashSet<EntryId>,
    /// The messages that may have a job on the wrong route (`follow.rs`).
    pub(super) misrouted: BTreeSet<EntryId>,
    fresh: HashMap<EntryId, CachedMessage>,
    /// The arrival times and IDs of cached messages, oldest first. Most have since been delivered.
    fresh_since: VecDeque<(Instant, EntryId)>,
    /// The job that each busy connection has reserved to deliver next, by the connection's serial
    /// number.
    ahead: HashMap<u64, Job>,
    /// When the main loop will wake up.
    armed: Option<Instant>,
}

impl QueueState {
    pub(super) fn new(schedule: Schedule<EntryId>) -> Self {
        Self {
            schedule,
            gathered: BTreeMap::new(),
            is_running: false,
            is_recovered: false,
            unread: VecDeque::new(),
            late_arrivals: HashSet::new(),
            misrouted: BTreeSet::new(),
            fresh: HashMap::new(),
            fresh_since: VecDeque::new(),
            ahead: HashMap::new(),
            armed: None,
        }
    }

    /// Caches a new message in memory until all its `jobs` have started, unless all its
    /// destinations are failing.
    pub(super) fn cache_message(
        &mut self,
        queued: Queued,
        jobs: u32,
        destinations: &[(Destination, Vec<u32>)],
        now: Instant,
    ) {
        let Queued { id, bytes, envelope, text: Some(text), states, hold: Hold::No } = queued
        else {
            return;
        };
        let mut destinations = destinations.iter().map(|(destination, _)| destination);
        if jobs > 0 && !destinations.all(|found| self.schedule.last_error(found).is_some()) {
            let message = Arc::new(LoadedMessage::in_memory(envelope, states, bytes, text));
            self.fresh.insert(id, CachedMessage { message, jobs });
            self.fresh_since.push_back((now, id));
        }
    }

    /// Evicts the cached messages whose delivery has not started within `CACHE_LIFETIME`.
    pub(super) fn drop_stale(&mut self, now: Instant) {
        while let Some((since, id)) = self.fresh_since.front().copied() {
            if now.saturating_duration_since(since) < CACHE_LIFETIME {
                break;
            }
            self.fresh_since.pop_front();
            self.fresh.remove(&id);
        }
        self.fresh_since.shrink_to(2 * self.fresh_since.len());
    }

    /// Evicts a message from the in-memory cache.
    pub(super) fn evict_cached(&mut self, id: EntryId) {
        self.fresh.remove(&id);
    }

    /// Removes all jobs of a message, and returns their recipients. Gathered failures are forgotten,
    /// and their recipients count as untried. Returns `None` if an attempt or a report is running.
    pub(super) fn remove_message(&mut self, message: &Message, now: Instant) -> Option<Vec<u32>> {
        let (id, destinations) = (message.id, message.envelope.possible_destinations());
        let is_running =
            |to: &Destination| self.schedule.jobs.state(id, to) == Some(JobState::Running);
        if destinations.iter().any(is_running)
            || self.gathered.get(&id).is_some_and(Gathered::is_busy)
        {
            return None;
        }
        self.evict_cached(id);
        let mut removed =
            Vec::from_iter(self.gathered.remove(&id).iter().flat_map(Gathered::recipients));
        for destination in &destinations {
            if let Removal::Removed(recipients) = self.schedule.remove(id, destination, now) {
                removed.extend_from_slice(recipients.as_slice());
            }
        }
        Some(removed)
    }

    /// Creates the job for a ticket, with its message if that is cached in memory.
    pub(super) fn job(&mut self, ticket: Ticket<EntryId>, now: Instant) -> Job {
        let message = match self.fresh.get_mut(&ticket.id) {
            Some(fresh) if fresh.jobs > 1 => {
                fresh.jobs -= 1;
                Some(Arc::clone(&fresh.message))
            }
            Some(_) => self.fresh.remove(&ticket.id).map(|fresh| fresh.message),
            None => None,
        };
        Job { ticket, message, started: now }
    }

    /// Returns a job to the schedule without an attempt, so that another connection can take it.
    pub(super) fn give_back(&mut self, job: Job, now: Instant) {
        let id = job.ticket.id;
        if let Some(message) = job.message.filter(|message| message.is_in_memory()) {
            let fresh = self.fresh.entry(id).or_insert(CachedMessage { message, jobs: 0 });
            fresh.jobs += 1;
            self.fresh_since.push_back((now, id));
        }
        self.schedule.give_back(job.ticket, now);
    }

    /// Returns the new connections to open, each with its first job.
    pub(super) fn dispatch_due_jobs(&mut self, now: Instant) -> Vec<(Permit, Job)> {
        let mut opened = Vec::new();
        if !self.is_running {
            return opened;
        }
        while let Some((permit, ticket)) = self.schedule.next(now) {
            opened.push((permit, self.job(ticket, now)));
        }
        opened
    }

    /// Returns the next job of a connection, or `None` if it closes. `sent` is the number of
    /// messages that the connection has sent, or `None` if it cannot send more.
    pub(super) fn next(&mut self, permit: &Permit, sent: Option<u32>, now: Instant) -> Option<Job> {
        let ahead = self.ahead.get(&permit.serial());
        let is_held = ahead.is_some_and(|job| self.schedule.jobs.is_held(&job.ticket));
        let Some(sent) = sent.filter(|_| self.is_running && !is_held) else {
            self.release_next_job(permit, now);
            return None;
        };
        if let Some(job) = self.ahead.remove(&permit.serial()) {
            return Some(Job { started: now, ..job });
        }
        let ticket = self.schedule.take_next(permit, sent, now)?;
        Some(self.job(ticket, now))
    }

    /// Reserves `job` for a connection to deliver after its current job.
    pub(super) fn reserve_next_job(&mut self, permit: &Permit, job: Job) {
        self.ahead.insert(permit.serial(), job);
    }

    /// Returns the job that a connection has reserved, if any, to the schedule.
    pub(super) fn release_next_job(&mut self, permit: &Permit, now: Instant) {
        if let Some(job) = self.ahead.remove(&permit.serial()) {
            self.give_back(job, now);
        }
    }

    /// Returns when the main loop must wake up next, and records that its timer is set to that
    /// time.
    pub(super) fn arm_timer(&mut self) -> Option<Instant> {
        self.armed = self.schedule.next_wake();
        self.armed
    }

    /// Returns whether something is now due before the main loop's timer would fire.
    pub(super) fn must_rearm_timer(&self) -> bool {
        match (self.schedule.next_wake(), self.armed) {
            (Some(wake), Some(armed)) => wake < armed,
            (Some(_), None) => true,
            (None, _) => false,
        }
    }
}
