//! The state under the queue manager's lock: the schedule, texts of new messages, idle connections.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_spool::{EntryId, Hold, Queued};
use tokio::sync::oneshot;

use crate::attempt::LoadedMessage;
use crate::schedule::{self, Permit, Schedule, Start, Ticket};

/// A message to be delivered to the recipients at one destination.
pub(super) struct Job {
    pub(super) ticket: Ticket<EntryId>,
    /// The message, if it is in memory.
    pub(super) message: Option<Arc<LoadedMessage>>,
    /// When a connection received the job.
    pub(super) started: Instant,
}

/// What a connection does next.
pub(super) enum Next {
    /// Deliver this message.
    Deliver(Job),
    /// Wait for a message.
    Wait(oneshot::Receiver<Job>),
    /// Close the connection.
    Close,
}

/// A new message whose text is kept in memory.
struct Fresh {
    message: Arc<LoadedMessage>,
    /// Jobs that have not started.
    jobs: u32,
}

/// How long the text of a new message stays in memory. If its delivery has not started by then, the
/// destination is slow or fails.
const FRESH_FOR: Duration = Duration::from_secs(5);

pub(super) struct QueueState {
    pub(super) schedule: Schedule<EntryId>,

    /// Connections may be opened and used.
    pub(super) is_running: bool,
    /// Messages that a crash interrupted are complete, so that messages may be transferred.
    pub(super) is_recovered: bool,
    /// Messages that could not be read at startup.
    pub(super) unread: VecDeque<EntryId>,
    fresh: HashMap<EntryId, Fresh>,
    /// IDs of new messages by arrival. Most of them have been delivered since.
    fresh_since: VecDeque<(Instant, EntryId)>,
    /// Idle connections by number. Each waits for a message, and closes when its sender is dropped.
    idle: HashMap<u64, oneshot::Sender<Job>>,
    /// The jobs that busy connections deliver next, by number.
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

    /// Keep the text of a message until each of its `jobs` has started, unless all destinations
    /// fail.
    pub(super) fn keep_fresh(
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
        if jobs > 0 && !destinations.all(|found| self.schedule.error_of(found).is_some()) {
            let message = Arc::new(LoadedMessage::in_memory(envelope, states, bytes, text));
            self.fresh.insert(id, Fresh { message, jobs });
            self.fresh_since.push_back((now, id));
        }
    }

    /// Drop texts that were not needed in time.
    pub(super) fn drop_stale(&mut self, now: Instant) {
        while let Some((since, id)) = self.fresh_since.front().copied() {
            if now.saturating_duration_since(since) < FRESH_FOR {
                break;
            }
            self.fresh_since.pop_front();
            self.fresh.remove(&id);
        }
        self.fresh_since.shrink_to(2 * self.fresh_since.len());
    }

    /// Drop the text of a message from memory.
    pub(super) fn drop_fresh(&mut self, id: EntryId) {
        self.fresh.remove(&id);
    }

    /// The job of a ticket, with the message if it is in memory.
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

    /// Return a job without an attempt, for another connection.
    pub(super) fn give_back(&mut self, job: Job, now: Instant) {
        let id = job.ticket.id;
        if let Some(message) = job.message.filter(|message| message.is_in_memory()) {
            let fresh = self.fresh.entry(id).or_insert(Fresh { message, jobs: 0 });
            fresh.jobs += 1;
            self.fresh_since.push_back((now, id));
        }
        self.schedule.give_back(job.ticket, now);
    }

    /// Pass due messages to idle connections. Returns the connections to open, with their first
    /// message.
    pub(super) fn starts(&mut self, now: Instant) -> Vec<(Permit, Job)> {
        let mut opened = Vec::new();
        if !self.is_running {
            return opened;
        }
        while let Some(start) = self.schedule.next(now) {
            match start {
                Start::Open(permit, ticket) => opened.push((permit, self.job(ticket, now))),
                Start::Resume(connection, ticket) => {
                    let job = self.job(ticket, now);
                    let returned = match self.idle.remove(&connection) {
                        Some(idle) => idle.send(job).err(),
                        None => Some(job),
                    };
                    if let Some(job) = returned {
                        self.give_back(job, now);
                    }
                }
                Start::Close(connection) => drop(self.idle.remove(&connection)),
            }
        }
        if let Some(connection) = self.schedule.idle_in_the_way() {
            self.stop_waiting(connection);
        }
        opened
    }

    /// What a connection does after a message. `sent`: the number of messages it has sent, if it
    /// can send more.
    pub(super) fn next(&mut self, permit: &Permit, sent: Option<u32>, now: Instant) -> Next {
        let ahead = self.ahead.get(&permit.serial());
        let is_held = ahead.is_some_and(|job| self.schedule.jobs.is_held(&job.ticket));
        let Some(sent) = sent.filter(|_| self.is_running && !is_held) else {
            self.release_ahead(permit, now);
            return Next::Close;
        };
        if let Some(job) = self.ahead.remove(&permit.serial()) {
            return Next::Deliver(Job { started: now, ..job });
        }
        match self.schedule.take(permit, sent, now) {
            schedule::Next::Deliver(ticket) => Next::Deliver(self.job(ticket, now)),
            schedule::Next::Idle => {
                let (sender, job) = oneshot::channel();
                self.idle.insert(permit.serial(), sender);
                Next::Wait(job)
            }
            schedule::Next::Close => Next::Close,
        }
    }

    /// A connection delivers this job after its current one.
    pub(super) fn keep_ahead(&mut self, permit: &Permit, job: Job) {
        self.ahead.insert(permit.serial(), job);
    }

    /// Let another connection have that job.
    pub(super) fn release_ahead(&mut self, permit: &Permit, now: Instant) {
        if let Some(job) = self.ahead.remove(&permit.serial()) {
            self.give_back(job, now);
        }
    }

    /// Let an idle connection close. `false` if it has just received a job, or closes already.
    pub(super) fn stop_waiting(&mut self, connection: u64) -> bool {
        let is_idle = self.idle.remove(&connection).is_some();
        if is_idle {
            self.schedule.stop_idling(connection);
        }
        is_idle
    }

    /// Let all idle connections close. Returns their number.
    pub(super) fn dismiss_all(&mut self) -> usize {
        let idle: Vec<u64> = self.idle.keys().copied().collect();
        idle.into_iter().filter(|connection| self.stop_waiting(*connection)).count()
    }

    #[cfg(feature = "testing")]
    pub(super) fn idle_connections(&self) -> usize {
        self.idle.len()
    }

    /// When the main loop must wake up, which it will do.
    pub(super) fn arm(&mut self) -> Option<Instant> {
        self.armed = self.schedule.next_wake();
        self.armed
    }

    /// Whether the main loop would wake up too late.
    pub(super) fn must_arm(&self) -> bool {
        match (self.schedule.next_wake(), self.armed) {
            (Some(wake), Some(armed)) => wake < armed,
            (Some(_), None) => true,
            (None, _) => false,
        }
    }
}
