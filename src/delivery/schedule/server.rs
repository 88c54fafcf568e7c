//! A server that destinations lead to, and the destinations that wait for a connection to it.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use super::concurrency::{ConcurrencyWindow, WindowBounds};
use super::terms::ConnectionLimit;
use super::time::ScheduleTime;

/// The identity of a server in the schedule. Generated mail has separate connections, so that it
/// does not delay the mail of customers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ServerKey {
    pub(super) address: SocketAddr,
    pub(super) is_generated: bool,
    /// Whether connections use the PROXY protocol. A server greets only with it or only without it,
    /// and a destination with the wrong option must not make the server count as failing for other
    /// destinations.
    pub(super) uses_proxy: bool,
}

/// The connections to one server, and the destinations that wait for them. A destination whose
/// server is not known yet has a placeholder of its own.
#[derive(Debug)]
pub(super) struct Server {
    /// The identity of the server, or `None` until a connection has found the destination's server.
    pub(super) key: Option<ServerKey>,
    pub(super) concurrency: ConcurrencyWindow,
    /// The destinations that are routed to this server.
    pub(super) destinations: BTreeSet<u32>,
    /// The destinations that have due jobs for this server, in round-robin order.
    pub(super) waiting: VecDeque<u32>,
    /// The connections whose current job is not reputable.
    pub(super) doubtful: BTreeSet<u64>,
    /// Whether the server is in the list of servers that may get a new connection.
    pub(super) is_ready: bool,
    /// The time at which the schedule must next update this server.
    pub(super) alarm_at: ScheduleTime,
}

impl Server {
    pub(super) fn new(
        key: Option<ServerKey>,
        bounds: &WindowBounds,
        limit: ConnectionLimit,
    ) -> Self {
        Self {
            key,
            concurrency: ConcurrencyWindow::new(bounds, limit),
            destinations: BTreeSet::new(),
            waiting: VecDeque::new(),
            doubtful: BTreeSet::new(),
            is_ready: false,
            alarm_at: ScheduleTime::MAX,
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.concurrency.failing().is_some()
    }

    /// Returns whether a new connection to the server may be opened now.
    pub(super) fn may_open(&self, now: ScheduleTime) -> bool {
        self.concurrency.may_open(now)
            || self.concurrency.extra_connection_at().is_some_and(|at| at <= now)
    }

    /// Returns whether a connection to the server should be opened now.
    pub(super) fn has_work(&self, now: ScheduleTime) -> bool {
        !self.waiting.is_empty() && self.may_open(now)
    }

    /// Returns whether the server can be forgotten: nothing uses it, and its concurrency window
    /// need not be remembered.
    pub(super) fn is_obsolete(&self, now: ScheduleTime) -> bool {
        self.is_unused() && (self.key.is_none() || self.concurrency.remembered_until() <= now)
    }

    /// Returns when the schedule must update this server, if nothing changes before then.
    pub(super) fn next_alarm(&self) -> Option<ScheduleTime> {
        if self.is_unused() {
            return Some(self.concurrency.remembered_until());
        }
        if self.waiting.is_empty() {
            return None;
        }
        match self.concurrency.failing() {
            Some(failing) => (!failing.is_being_probed()).then_some(failing.probe_at),
            None => self.concurrency.extra_connection_at(),
        }
    }

    fn is_unused(&self) -> bool {
        self.destinations.is_empty() && self.concurrency.connections == 0
    }
}
