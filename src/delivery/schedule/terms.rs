//! The input and output types of the schedule.

use std::hash::Hash;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mxfleet_base::share::Party;
use mxfleet_base::smtp::Destination;
use mxfleet_spool::EntryId;
use mxfleet_state::HostId;

use super::{Flow, Recipients};

/// The schedule's limits on connections and on the pauses between probes.
#[derive(Debug, Clone, Copy)]
pub struct ScheduleLimits {
    /// The maximum number of connections to all servers together.
    pub connections_max: usize,
    /// The initial concurrency window: the connections allowed to a server of which nothing is
    /// known.
    pub window_start: u32,
    /// The first pause before a failing server is probed. The pause doubles up to
    /// `probe_pause_max`.
    pub probe_pause_min: Duration,
    /// The longest pause before a failing server is probed.
    pub probe_pause_max: Duration,
}

/// A message ID that is cheap to copy and ordered by the age of the message.
pub trait Id: Copy + Ord + Hash {
    /// Returns the host that accepted the message.
    fn origin(self) -> HostId;
}

impl Id for EntryId {
    fn origin(self) -> HostId {
        self.node()
    }
}

/// The maximum number of connections to the server of a destination. A server that several
/// destinations share gets the lowest explicit limit, or else the default. `Own` sorts before
/// `Default`, so that `min` implements this rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ConnectionLimit {
    /// The destination has set this limit explicitly.
    Own(u32),
    /// The destination sets no limit, so this default applies.
    Default(u32),
}

impl ConnectionLimit {
    pub(super) fn connections(self) -> u32 {
        match self {
            Self::Own(connections) | Self::Default(connections) => connections.max(1),
        }
    }
}

/// When a new job is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// The job is due now, because its message was just accepted.
    Fresh,
    /// The job is due at this time, or now if the time has passed.
    At(Instant),
    /// The job is on hold until an operator releases it.
    Held,
}

/// A job to add to the schedule.
#[derive(Debug)]
pub struct NewJob<'a, I> {
    /// The ID of the job's message.
    pub id: I,
    pub destination: &'a Destination,
    /// The message's recipients at this destination.
    pub recipients: Recipients,
    /// The size of the message.
    pub bytes: u64,
    /// The job's flow, for fair queuing among the mailboxes of the destination.
    pub flow: Flow,
    /// Whether SPF or DKIM confirms the message and no filter has marked it as spam. Always `false`
    /// for a message that was recovered from the spool.
    pub is_reputable: bool,
    /// When the job is due.
    pub due: Due,
    /// The maximum number of connections to the destination's server.
    pub limit: ConnectionLimit,
    /// Who is charged for the connections that deliver the job.
    pub party: Party,
}

/// The handle of a running job. Return it with [`super::Schedule::finish`] or `give_back`.
#[derive(Debug)]
#[must_use = "a dropped ticket leaves its job running forever"]
pub struct Ticket<I> {
    pub(super) slot: u32,
    pub(super) is_reputable: bool,
    /// The ID of the job's message.
    pub id: I,
    pub destination: Destination,
    /// The message's recipients at the job's destination.
    pub recipients: Recipients,
    /// The time at which the job became due.
    pub due: Instant,
    /// Whether each mailbox needs an SMTP transaction of its own. The job keeps this flag for its
    /// next attempt.
    pub(crate) is_separate: bool,
}

/// The part of a job that remains to be delivered after an attempt.
#[derive(Debug, Clone)]
pub struct DeferredJob {
    /// The recipients that were deferred.
    pub recipients: Recipients,
    /// The time of the next attempt.
    pub due: Instant,
    /// The cause of the deferral, which determines whether the job may be retried early.
    pub deferred_by: DeferredBy,
}

/// Why a message was deferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeferredBy {
    /// The server does not have the message.
    Message,
    /// The server may already have the message. Only the pause between attempts limits the number
    /// of duplicates.
    Unconfirmed,
}

/// The permission to have one connection. Return it with [`super::Schedule::record_close`].
#[derive(Debug)]
#[must_use = "a dropped permit occupies a connection forever"]
pub struct Permit {
    pub(super) number: u32,
    pub(super) serial: u64,
    pub(super) destination: Destination,
    /// Who is charged for the connection.
    pub(super) party: Party,
}

impl Permit {
    /// Returns the destination to connect to.
    pub fn destination(&self) -> &Destination {
        &self.destination
    }

    /// Returns the serial number of the connection, which is never reused.
    pub fn serial(&self) -> u64 {
        self.serial
    }
}

/// A destination's names for its servers, and whether it uses the PROXY protocol with them.
#[derive(Debug, Clone, Default)]
pub struct Addressing {
    /// The destination's name for each server, as `name[ip]:port`. Other destinations may use other
    /// names, which this destination's customer must not see.
    pub relays: Vec<(SocketAddr, String)>,
    /// Whether the destination's connections begin with a PROXY protocol header.
    pub uses_proxy: bool,
}
