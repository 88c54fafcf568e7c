//! The input and output types of the schedule.

use std::hash::Hash;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Destination;
use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

use super::{Flow, Recipients};

/// Limits of the schedule.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Total connections.
    pub connections_max: usize,
    /// Connections to a server of which nothing is known.
    pub window_start: u32,
    /// First pause before a failing server is probed. It doubles up to the next limit.
    pub probe_pause_min: Duration,
    /// Longest pause before a failing server is probed.
    pub probe_pause_max: Duration,
}

/// A message ID that is cheap to copy and ordered by the age of the message.
pub trait Id: Copy + Ord + Hash {
    /// The host that accepted the message.
    fn origin(self) -> HostId;
}

impl Id for EntryId {
    fn origin(self) -> HostId {
        self.node()
    }
}

/// The maximum number of connections to the server of a destination. A server of several
/// destinations has the lowest limit that one of them sets itself, or else the default. The order
/// of the variants makes that the minimum.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Limit {
    /// Set for the destination.
    Own(u32),
    /// The same for all that set none.
    Default(u32),
}

impl Limit {
    pub(super) fn connections(self) -> u32 {
        match self {
            Self::Own(connections) | Self::Default(connections) => connections.max(1),
        }
    }
}

/// When a new job is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// Now, because it was just accepted.
    Fresh,
    /// At this time, or now if that is past.
    At(Instant),
    /// When an operator releases it.
    Held,
}

/// A job to add.
#[derive(Debug)]
pub struct Arrival<'a, I> {
    /// The message.
    pub id: I,
    /// Where it is delivered.
    pub destination: &'a Destination,
    /// The recipients at this destination.
    pub recipients: Recipients,
    /// Size of the message.
    pub bytes: u64,
    /// The jobs that it shares its turns with.
    pub flow: Flow,
    /// SPF or DKIM confirms the message, and it is not marked as spam. `false` for a message that
    /// was found in the spool.
    pub is_reputable: bool,
    /// When the job is due.
    pub due: Due,
    /// Limits the connections.
    pub limit: Limit,
}

/// A running job. Return it with [`Schedule::finish`] or [`Schedule::give_back`].
#[derive(Debug)]
#[must_use = "a dropped ticket leaves its job running forever"]
pub struct Ticket<I> {
    pub(super) slot: u32,
    pub(super) is_reputable: bool,
    /// The message.
    pub id: I,
    /// The recipients at this destination.
    pub recipients: Recipients,
    /// Since when the job is due.
    pub due: Instant,
    /// It was deferred by [`DeferredBy::Server`].
    pub(crate) is_blocked: bool,
    /// Each mailbox needs a transaction of its own. The job keeps this for its next start.
    pub(crate) is_separate: bool,
}

/// What is left of a job after an attempt.
#[derive(Debug, Clone)]
pub struct Rest {
    /// The recipients that were deferred.
    pub recipients: Recipients,
    /// The next attempt.
    pub due: Instant,
    /// Why they were deferred.
    pub deferred_by: DeferredBy,
}

/// Why a message was deferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeferredBy {
    /// The message or its recipients: it keeps its retry time, whatever happens to others.
    Message,
    /// Perhaps the server: the message is due early if it accepts other mail.
    Server,
    /// The server may have the message already. Only its pause limits the duplicates.
    Unconfirmed,
}

/// Allows one connection. Return it with [`Schedule::closed`].
#[derive(Debug)]
#[must_use = "a dropped permit occupies a connection forever"]
pub struct Permit {
    pub(super) number: u32,
    pub(super) serial: u64,
    pub(super) destination: Destination,
}

impl Permit {
    /// The destination to connect to.
    pub fn destination(&self) -> &Destination {
        &self.destination
    }

    /// The number of the connection. It is never used again.
    pub fn serial(&self) -> u64 {
        self.serial
    }
}

/// Something to start.
#[derive(Debug)]
pub enum Start<I> {
    /// Open a connection for a job.
    Open(Permit, Ticket<I>),
    /// Pass a job to the idle connection with this number.
    Resume(u64, Ticket<I>),
    /// Close the idle connection with this number: another destination needs its place.
    Close(u64),
}

/// What a connection does after a job.
#[derive(Debug)]
pub enum Next<I> {
    /// Deliver another message.
    Deliver(Ticket<I>),
    /// Wait for another message.
    Idle,
    /// Close, so that other destinations get a connection.
    Close,
}

/// How a destination addresses its servers.
#[derive(Debug, Clone, Default)]
pub struct Addressing {
    /// Its own name for each server, as `name[ip]:port`. Other destinations may have other names,
    /// which its customer must not see.
    pub relays: Vec<(SocketAddr, String)>,
    /// Its connections begin with a header of the PROXY protocol.
    pub uses_proxy: bool,
}
