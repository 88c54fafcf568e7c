//! The state under the queue manager's lock: the schedule, texts of new messages, idle connections.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_spool::{EntryId, Hold, Queued};
use tokio::sync::oneshot;

use crate::attempt::LoadedMessage;
use crate::schedule::{self, ConnectionAction, Permit, Schedule, Ticket};

/// A message to be delivered to the recipients at one destination.
pub(super) struct Job {
    pub(super) ticket: Ticket<EntryId>,
    /// The job's message, or `None` if it must still be read from the spool.
    pub(super) message: Option<Arc<LoadedMessage>>,
    /// When a connection received the job.
    pub(super) started: Instant,
}

/// What a connection does after it has finished a job.
pub(super) enum ConnectionStep {
    /// The connection delivers this job.
    Deliver(Job),
    /// The connection stays idle until a job arrives on this channel.
    Wait(oneshot::Receiver<Job>),
    /// The connection closes.
    Close,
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

    /// Whether connections may be opened and used.
    pub(super) is_running: bool,
    /// Whether crash recovery has finished, so that messages may be transferred.
    pub(super) is_recovered: bool,
    /// Messages that could not be read at startup.
    pub(super) unread: VecDeque<EntryId>,
    fresh: HashMap<EntryId, CachedMessage>,
    /// The arrival times and IDs of cached messages, oldest first. Most have since been delivered.
    fresh_since: VecDeque<(Instant, EntryId)>,
    /// The channel to each idle connection, by serial number. Dropping a sender closes its
    /// connection.
    idle: HashMap<u64, oneshot::Sender<Job>>,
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

            is_running: false,
            is_recovered: false,
            unread: VecDeque::new(),
            fresh: HashMap::new(),
            fresh_since: VecDeque::new(),
            idle: HashMap::new(),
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

    /// Passes due jobs to idle connections. Returns the new connections to open, each with its
    /// first job.
    pub(super) fn dispatch_due_jobs(&mut self, now: Instant) -> Vec<(Permit, Job)> {
        let mut opened = Vec::new();
        if !self.is_running {
            return opened;
        }
        while let Some(start) = self.schedule.next(now) {
            match start {
                ConnectionAction::Open(permit, ticket) => {
                    opened.push((permit, self.job(ticket, now)))
                }
                ConnectionAction::Resume(connection, ticket) => {
                    let job = self.job(ticket, now);
                    let returned = match self.idle.remove(&connection) {
                        Some(idle) => idle.send(job).err(),
                        None => Some(job),
                    };
                    if let Some(job) = returned {
                        self.give_back(job, now);
                    }
                }
                ConnectionAction::Close(connection) => drop(self.idle.remove(&connection)),
            }
        }
        if let Some(connection) = self.schedule.idle_to_close() {
            self.close_idle(connection);
        }
        opened
    }

    /// Decides what a connection does after a message. `sent` is the number of messages that the
    /// connection has sent, or `None` if it cannot send more.
    pub(super) fn next(
        &mut self,
        permit: &Permit,
        sent: Option<u32>,
        now: Instant,
    ) -> ConnectionStep {
        let ahead = self.ahead.get(&permit.serial());
        let is_held = ahead.is_some_and(|job| self.schedule.jobs.is_held(&job.ticket));
        let Some(sent) = sent.filter(|_| self.is_running && !is_held) else {
            self.release_next_job(permit, now);
            return ConnectionStep::Close;
        };
        if let Some(job) = self.ahead.remove(&permit.serial()) {
            return ConnectionStep::Deliver(Job { started: now, ..job });
        }
        match self.schedule.take_next(permit, sent, now) {
            schedule::AfterJob::Deliver(ticket) => ConnectionStep::Deliver(self.job(ticket, now)),
            schedule::AfterJob::Idle => {
                let (sender, job) = oneshot::channel();
                self.idle.insert(permit.serial(), sender);
                ConnectionStep::Wait(job)
            }
            schedule::AfterJob::Close => ConnectionStep::Close,
        }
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

    /// Closes an idle connection. Returns `false` if it has just received a job, or is already
    /// closing.
    pub(super) fn close_idle(&mut self, connection: u64) -> bool {
        let is_idle = self.idle.remove(&connection).is_some();
        if is_idle {
            self.schedule.stop_idling(connection);
        }
        is_idle
    }

    /// Closes all idle connections, and returns their number.
    pub(super) fn close_all_idle(&mut self) -> usize {
        let idle: Vec<u64> = self.idle.keys().copied().collect();
        idle.into_iter().filter(|connection| self.close_idle(*connection)).count()
    }

    #[cfg(feature = "testing")]
    pub(super) fn idle_connections(&self) -> usize {
        self.idle.len()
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
