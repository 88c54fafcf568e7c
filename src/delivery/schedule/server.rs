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
    /// The number of destinations that are routed to this server.
    pub(super) destinations: usize,
    /// The destinations that have due jobs for this server, in round-robin order.
    pub(super) waiting: VecDeque<u32>,
    /// The serial numbers of the idle connections, oldest first.
    pub(super) idle: Vec<u64>,
    /// The idle connections that have been asked to close and are still open.
    pub(super) closing: Vec<u64>,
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
            destinations: 0,
            waiting: VecDeque::new(),
            idle: Vec::new(),
            closing: Vec::new(),
            doubtful: BTreeSet::new(),
            is_ready: false,
            alarm_at: ScheduleTime::MAX,
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.concurrency.failing().is_some()
    }

    /// Returns an idle connection to close, if more connections are open than allowed.
    pub(super) fn excess_connection(&self) -> Option<u64> {
        let open = (self.concurrency.connections as usize).saturating_sub(self.closing.len());
        self.idle.first().copied().filter(|_| open > self.concurrency.limit() as usize)
    }

    /// Returns an idle connection that can be closed to make room for a waiting destination.
    pub(super) fn evictable_connection(&self) -> Option<u64> {
        let is_needed = self.waiting.len() > self.closing.len() && !self.is_failing();
        self.idle.first().copied().filter(|_| is_needed)
    }

    /// Returns whether a new connection to the server may be opened now.
    pub(super) fn may_open(&self, now: ScheduleTime) -> bool {
        self.concurrency.may_open(now) || self.extra_connection_at().is_some_and(|at| at <= now)
    }

    /// Returns when an extra connection may be opened although the concurrency window is full.
    /// Returns `None` while a connection is idle, because closing it makes room.
    fn extra_connection_at(&self) -> Option<ScheduleTime> {
        self.concurrency.extra_connection_at().filter(|_| self.idle.is_empty())
    }

    /// Returns whether a connection to the server should be opened or closed now.
    pub(super) fn has_work(&self, now: ScheduleTime) -> bool {
        let can_start = self.may_open(now) || self.evictable_connection().is_some();
        (!self.waiting.is_empty() && can_start) || self.excess_connection().is_some()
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
            None => self.extra_connection_at(),
        }
    }

    fn is_unused(&self) -> bool {
        self.destinations == 0 && self.concurrency.connections == 0
    }
}
