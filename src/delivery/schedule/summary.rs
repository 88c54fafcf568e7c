//! The state of the schedule for operators and metrics.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Destination, Failure};

use super::obstacle::Obstacle;
use super::server::Server;
use super::{Id, Schedule};

/// The state of a destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DestinationSummary<I> {
    /// Where they are delivered.
    pub destination: Destination,
    /// Queued messages, including held and running ones.
    pub messages: usize,
    /// Their recipients at this destination.
    pub recipients: u64,
    /// Size of the messages.
    pub bytes: u64,
    /// Messages that are due.
    pub due: usize,
    /// Held messages.
    pub held: u32,
    /// Messages being delivered.
    pub running: u32,
    /// The oldest message that is neither held nor running.
    pub oldest: Option<I>,
    /// When the first waiting message is due.
    pub next_due: Option<Instant>,
    /// Connections now.
    pub connections: u32,
    /// The server that its mail goes to; `None` if that is not known yet, or there is none.
    pub server: Option<ServerSummary>,
    /// Since when due mail has not been attempted although no server fails. May be in the future.
    pub stuck_since: Option<Instant>,
    /// Set if it is suspended, or its server fails.
    pub failing: Option<FailingSummary>,
}

/// The state of a server, which several destinations may share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ServerSummary {
    /// An address that identifies it.
    pub address: SocketAddr,
    /// Connections of all destinations now.
    pub connections: u32,
    /// Connections that this host may have now.
    pub window: u32,
    /// The part of `limit` that this host may use.
    pub share: u32,
    /// The maximum number of connections of the whole fleet.
    pub limit: u32,
}

/// Numbers of destinations by state.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Census {
    /// Destinations that have jobs or connections.
    pub all: usize,
    /// Those that are suspended, or whose server fails.
    pub throttled: usize,
    /// Those of them that have failed several times.
    pub dead: usize,
    /// Those whose due mail is not attempted although no server fails.
    pub stalled: usize,
}

/// A destination that fails.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FailingSummary {
    /// Since when.
    pub since: Instant,
    /// When it failed last.
    pub last_at: Instant,
    /// Several probes failed.
    pub dead: bool,
    /// When the next probe is due.
    pub next_probe: Instant,
    /// The last failure.
    pub failure: Failure,
    /// The same for people, with the name of the server.
    pub error: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobState {
    /// It waits for a connection.
    Due,
    /// It waits until this time.
    Waiting(Instant),
    Held,
    /// It is being delivered.
    Running,
}

/// A job for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobSummary<I> {
    /// The message.
    pub id: I,
    /// Where it is delivered.
    pub destination: Destination,
    pub state: JobState,
}

/// Totals of a schedule.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    pub jobs: usize,
    /// Upper bound for the number of destinations.
    pub destinations: usize,
    /// Destinations that are dead: several probes have failed. One that is suspended while its
    /// server is dead, too, counts twice.
    pub dead: usize,
    pub connections: usize,
}

impl<I: Id> Schedule<I> {
    /// Totals.
    pub fn counts(&self) -> Counts {
        Counts {
            jobs: self.jobs.slab.len(),
            destinations: self.jobs.destinations.end() as usize,
            dead: self.servers.dead + self.dead.len(),
            connections: self.open.len(),
        }
    }

    /// The unknown recipients of a destination that wait for the first reply of their server, and
    /// whether its mail is being offered to a server that works.
    pub(crate) fn unknown_recipients(&self, destination: &Destination) -> (u64, bool) {
        let number = self.jobs.numbers.get(destination).copied();
        let queue = number.and_then(|at| Some((at, self.jobs.destinations.get(at)?)));
        queue.map_or((0, false), |(at, queue)| {
            (queue.guesses, queue.running > 0 && self.obstacle(at).is_none())
        })
    }

    /// The last error of a destination that fails.
    pub(crate) fn error_of(&self, destination: &Destination) -> Option<String> {
        let number = *self.jobs.numbers.get(destination)?;
        self.obstacle(number).map(|obstacle| obstacle.error())
    }

    /// When a dead destination, or its server, has failed last. One that only refuses further
    /// connections is not dead.
    pub fn last_failure(&self, destination: &Destination) -> Option<Instant> {
        let number = *self.jobs.numbers.get(destination)?;
        let Obstacle { failing, concurrency, .. } = self.obstacle(number)?;
        (failing.is_dead() && !concurrency.is_in_use()).then(|| self.epoch.instant(failing.last_at))
    }
}

/// Every destination of a schedule, in no order.
pub fn summary<I: Id>(schedule: &Schedule<I>) -> impl Iterator<Item = DestinationSummary<I>> + '_ {
    summary_of(schedule, |_| true)
}

/// The number of recipients at each destination, in no order. Much cheaper than [`summary`].
pub fn recipients<I: Id>(schedule: &Schedule<I>) -> impl Iterator<Item = (&Destination, u64)> {
    schedule.jobs.destinations.iter().map(|queue| (&queue.destination, queue.recipients))
}

/// The `count` wanted destinations with the most messages, and the number of further ones with mail.
pub(crate) fn largest<I: Id>(
    schedule: &Schedule<I>,
    is_wanted: impl Fn(&Destination) -> bool,
    count: usize,
) -> (HashSet<Destination>, usize) {
    let wanted = schedule.jobs.destinations.iter().filter(|queue| is_wanted(&queue.destination));
    let mut sizes: Vec<_> = wanted.map(|queue| (queue.messages(), &queue.destination)).collect();
    if count < sizes.len() {
        // The name breaks ties, so that hosts with the same queues choose the same ones.
        sizes.select_nth_unstable_by_key(count, |&(messages, to)| (Reverse(messages), to.domain()));
    }
    let omitted = sizes.iter().skip(count).filter(|(messages, _)| *messages > 0).count();
    (sizes.into_iter().take(count).map(|(_, to)| to.clone()).collect(), omitted)
}

/// The destinations with a delivery in progress, in no order.
pub(crate) fn running<I: Id>(schedule: &Schedule<I>) -> impl Iterator<Item = &Destination> {
    schedule.jobs.destinations.iter().filter(|it| it.running > 0).map(|it| &it.destination)
}

/// The wanted destinations of a schedule, in no order.
pub(crate) fn summary_of<I: Id>(
    schedule: &Schedule<I>,
    is_wanted: impl Fn(&Destination) -> bool,
) -> impl Iterator<Item = DestinationSummary<I>> {
    let Schedule { epoch, jobs, servers, .. } = schedule;
    jobs.destinations.iter().filter(move |queue| is_wanted(&queue.destination)).map(|queue| {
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
    })
}

/// Count the destinations of a schedule; those that are stuck for `stalled_after` have stalled.
pub(crate) fn census<I: Id>(
    schedule: &Schedule<I>,
    now: Instant,
    stalled_after: Duration,
) -> Census {
    let now = schedule.epoch.floor(now);
    let mut census = Census::default();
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
    let (concurrency, limit) = (&server.concurrency, server.concurrency.limit());
    Some(ServerSummary {
        address,
        connections: concurrency.connections,
        window: concurrency.window(),
        share: concurrency.share().min(limit),
        limit,
    })
}
