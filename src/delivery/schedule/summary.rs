//! The state of the schedule for operators and metrics.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Destination, Failure};

use super::destination::DestinationQueue;
use super::obstacle::Obstacle;
use super::server::Server;
use super::{Id, Schedule};

/// A snapshot of the queue and the connections of one destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DestinationSummary<I> {
    pub destination: Destination,
    /// The number of queued messages, including those that are held or being delivered.
    pub messages: usize,
    /// The number of recipients that the queued messages have at this destination.
    pub recipients: u64,
    /// The total size of the queued messages.
    pub bytes: u64,
    /// The number of messages that are due for an attempt.
    pub due: usize,
    /// The number of messages that are on hold.
    pub held: u32,
    /// The number of messages that are being delivered.
    pub running: u32,
    /// The oldest message that is neither held nor running.
    pub oldest: Option<I>,
    /// The earliest time at which a deferred message becomes due.
    pub next_due: Option<Instant>,
    /// The number of connections that the destination has now.
    pub connections: u32,
    /// The server that the destination's mail goes to, or `None` if no server is known.
    pub server: Option<ServerSummary>,
    /// The time since which due mail has had no attempt, although no server is failing. The time
    /// may be in the future.
    pub stuck_since: Option<Instant>,
    /// The details of the failure, if the destination is suspended or its server is failing.
    pub failing: Option<FailingSummary>,
}

/// The state of a server, which several destinations may share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerSummary {
    /// An address that identifies the server.
    pub address: SocketAddr,
    /// The number of connections that this host has to the server now, for all destinations.
    pub connections: u32,
    /// The concurrency window: how many connections this host may have to the server now.
    pub window: u32,
    /// The maximum number of connections from this host to the server.
    pub limit: u32,
}

/// The messages of a destination that another destination of its group counts, too.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Repeats {
    pub(crate) messages: usize,
    /// The number of those that are on hold.
    pub(crate) held: u32,
}

/// The number of destinations in each state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DestinationCounts {
    /// The number of destinations that have jobs or connections.
    pub all: usize,
    /// The number of destinations that are suspended, or whose server is failing.
    pub throttled: usize,
    /// The number of throttled destinations for which several probes have failed.
    pub dead: usize,
    /// The number of destinations whose due mail gets no attempt, although no server is failing.
    pub stalled: usize,
}

/// The failure of a destination that is suspended or whose server is failing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingSummary {
    /// The time at which the failures began.
    pub since: Instant,
    /// The time of the most recent failure.
    pub last_at: Instant,
    /// Whether several probes have failed.
    pub dead: bool,
    /// When the next probe is due.
    pub next_probe: Instant,
    /// The most recent failure of the destination or its server.
    pub failure: Failure,
    /// The most recent failure as readable text, with the name of the server.
    pub error: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobState {
    /// The job waits for a connection.
    Due,
    /// The job is deferred until this time.
    Waiting(Instant),
    Held,
    /// The job is being delivered.
    Running,
}

/// One job, as it is listed for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobSummary<I> {
    /// The ID of the job's message.
    pub id: I,
    pub destination: Destination,
    pub state: JobState,
}

/// The total numbers of jobs, destinations and connections in a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub jobs: usize,
    /// An upper bound for the number of destinations.
    pub destinations: usize,
    /// The number of destinations for which several probes have failed. A destination counts twice
    /// if both the destination itself and its server are dead.
    pub dead: usize,
    pub connections: usize,
}

impl<I: Id> Schedule<I> {
    /// Returns the total numbers of jobs, destinations and connections.
    pub fn counts(&self) -> Counts {
        Counts {
            jobs: self.jobs.slab.len(),
            destinations: self.jobs.destinations.end() as usize,
            dead: self.servers.dead + self.dead.len(),
            connections: self.open.len(),
        }
    }

    /// Returns how many unknown recipients of a destination still wait for their server's first
    /// reply, and whether the destination is delivering to a working server right now.
    pub(crate) fn unknown_recipients(&self, destination: &Destination) -> (u64, bool) {
        let number = self.jobs.numbers.get(destination).copied();
        let queue = number.and_then(|at| Some((at, self.jobs.destinations.get(at)?)));
        queue.map_or((0, false), |(at, queue)| {
            (queue.guesses, queue.running > 0 && self.obstacle(at).is_none())
        })
    }

    /// Returns the last error of a destination, if it is suspended or its server is failing.
    pub(crate) fn last_error(&self, destination: &Destination) -> Option<String> {
        let number = *self.jobs.numbers.get(destination)?;
        self.obstacle(number).map(|obstacle| obstacle.error())
    }

    /// Returns when a dead destination, or its dead server, last failed. A server that only refuses
    /// additional connections does not count as dead.
    pub fn last_failure(&self, destination: &Destination) -> Option<Instant> {
        let number = *self.jobs.numbers.get(destination)?;
        let Obstacle { failing, concurrency, .. } = self.obstacle(number)?;
        (failing.is_dead() && !concurrency.is_in_use()).then(|| self.epoch.instant(failing.last_at))
    }
}

/// Returns a summary of every destination, in no particular order.
pub fn summary<I: Id>(schedule: &Schedule<I>) -> impl Iterator<Item = DestinationSummary<I>> + '_ {
    summary_where(schedule, |_| true)
}

/// Returns the number of recipients at each destination, in no particular order. This is much
/// cheaper than [`summary`].
pub fn recipients<I: Id>(schedule: &Schedule<I>) -> impl Iterator<Item = (&Destination, u64)> {
    schedule.jobs.destinations.iter().map(|queue| (&queue.destination, queue.recipients))
}

/// Returns the `count` destinations with the most messages among those that match `is_wanted`, and
/// how many other matching destinations have mail.
pub(crate) fn largest_destinations<I: Id>(
    schedule: &Schedule<I>,
    is_wanted: impl Fn(&Destination) -> bool,
    count: usize,
) -> (HashSet<Destination>, usize) {
    let wanted = schedule.jobs.destinations.iter().filter(|queue| is_wanted(&queue.destination));
    let mut sizes: Vec<_> = wanted.map(|queue| (queue.messages(), &queue.destination)).collect();
    if count < sizes.len() {
        // The domain name breaks ties, so that hosts with equal queues choose the same
        // destinations.
        sizes.select_nth_unstable_by_key(count, |&(messages, to)| (Reverse(messages), to.domain()));
    }
    let omitted = sizes.iter().skip(count).filter(|(messages, _)| *messages > 0).count();
    (sizes.into_iter().take(count).map(|(_, to)| to.clone()).collect(), omitted)
}

/// Returns the destination of each delivery in progress, in no particular order.
pub(crate) fn running_destinations<I: Id>(
    schedule: &Schedule<I>,
) -> impl Iterator<Item = &Destination> {
    let jobs = &schedule.jobs;
    let queues =
        jobs.running.iter().map(|slot| jobs.destinations.get(jobs.slab[*slot].destination));
    queues.flatten().map(|queue| &queue.destination)
}

/// Returns a summary of each destination that matches `is_wanted`, in no particular order.
pub(crate) fn summary_where<I: Id>(
    schedule: &Schedule<I>,
    is_wanted: impl Fn(&Destination) -> bool,
) -> impl Iterator<Item = DestinationSummary<I>> {
    let queues = schedule.jobs.destinations.iter();
    queues.filter(move |queue| is_wanted(&queue.destination)).map(|queue| describe(schedule, queue))
}

/// Returns a summary of each destination that `wanted` includes.
pub(crate) fn summary_of<I: Id>(
    schedule: &Schedule<I>,
    wanted: &Destination,
) -> impl Iterator<Item = DestinationSummary<I>> {
    let numbers = schedule.jobs.matching_destinations(wanted).into_iter();
    numbers.filter_map(|number| Some(describe(schedule, schedule.jobs.destinations.get(number)?)))
}

fn describe<I: Id>(schedule: &Schedule<I>, queue: &DestinationQueue) -> DestinationSummary<I> {
    let Schedule { epoch, jobs, servers, .. } = schedule;
    let server = servers.rows.get(queue.server);
    let obstacle = Obstacle::of(queue, &servers.rows);
    let stuck_since = queue.stuck_since(&jobs.slab).filter(|_| obstacle.is_none());
    DestinationSummary {
        destination: queue.destination.clone(),
        messages: queue.messages(),
        recipients: queue.recipients,
        bytes: queue.bytes,
        due: queue.due(),
        held: queue.held,
        running: queue.running,
        oldest: queue.oldest().map(|slot| jobs.slab[slot].id),
        next_due: queue.next_due(&jobs.slab).map(|ms| epoch.instant(ms)),
        connections: queue.connections,
        server: server.and_then(server_summary),
        stuck_since: stuck_since.map(|ms| epoch.instant(ms)),
        failing: obstacle.map(|obstacle| FailingSummary {
            since: epoch.instant(obstacle.failing.since),
            last_at: epoch.instant(obstacle.failing.last_at),
            dead: obstacle.failing.is_dead(),
            next_probe: epoch.instant(obstacle.failing.probe_at),
            failure: obstacle.failing.error.clone(),
            error: obstacle.error(),
        }),
    }
}

/// Counts the destinations by state. A destination is stalled if its due mail has had no attempt
/// for `stalled_after`.
pub(crate) fn count_destinations<I: Id>(
    schedule: &Schedule<I>,
    now: Instant,
    stalled_after: Duration,
) -> DestinationCounts {
    let now = schedule.epoch.floor(now);
    let mut census = DestinationCounts::default();
    for queue in schedule.jobs.destinations.iter() {
        census.all += 1;
        if let Some(obstacle) = Obstacle::of(queue, &schedule.servers.rows) {
            census.throttled += 1;
            census.dead += usize::from(obstacle.failing.is_dead());
        } else if let Some(since) = queue.stuck_since(&schedule.jobs.slab) {
            census.stalled += usize::from(now - since >= stalled_after);
        }
    }
    census
}

fn server_summary(server: &Server) -> Option<ServerSummary> {
    let address = server.key?.address;
    let concurrency = &server.concurrency;
    Some(ServerSummary {
        address,
        connections: concurrency.connections,
        window: concurrency.window(),
        limit: concurrency.limit(),
    })
}
