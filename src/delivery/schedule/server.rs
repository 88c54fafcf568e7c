//! A server that destinations lead to, and the destinations that wait for a connection to it.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

use super::concurrency::{ConcurrencyWindow, WindowBounds};
use super::terms::Limit;
use super::time::ScheduleTime;

/// What identifies a server. Generated mail has separate connections, so that it does not delay the
/// mail of customers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ServerKey {
    pub(super) address: SocketAddr,
    pub(super) is_generated: bool,
    /// A server greets either with the PROXY protocol or without it. The destinations that have
    /// this option wrong must not make it fail for the others.
    pub(super) uses_proxy: bool,
}

/// A server, or the unknown server of one destination.
#[derive(Debug)]
pub(super) struct Server {
    /// `None` until a connection has found the server of its destination.
    pub(super) key: Option<ServerKey>,
    pub(super) concurrency: ConcurrencyWindow,
    /// Number of destinations that lead here.
    pub(super) destinations: usize,
    /// Those with due jobs. They take turns.
    pub(super) waiting: VecDeque<u32>,
    /// Idle connections, oldest first.
    pub(super) idle: Vec<u64>,
    /// Idle connections that have to close and have not done so.
    pub(super) closing: Vec<u64>,
    /// The connections whose current job is not reputable.
    pub(super) doubtful: BTreeSet<u64>,
    /// It may get a new connection.
    pub(super) is_ready: bool,
    /// The time of its next alarm.
    pub(super) alarm_at: ScheduleTime,
}

impl Server {
    pub(super) fn new(key: Option<ServerKey>, bounds: &WindowBounds, limit: Limit) -> Self {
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

    /// Limit the connections to the share of this host. Generated mail is not limited fleet-wide.
    pub(super) fn update_share(&mut self, share: impl Fn(SocketAddr, u32) -> u32) {
        if let Some(key) = self.key.filter(|key| !key.is_generated) {
            self.concurrency.set_share(share(key.address, self.concurrency.limit()));
        }
    }

    /// An idle connection to close, if there are more than allowed.
    pub(super) fn excess(&self) -> Option<u64> {
        let open = (self.concurrency.connections as usize).saturating_sub(self.closing.len());
        self.idle.first().copied().filter(|_| open > self.concurrency.connections_max() as usize)
    }

    /// An idle connection to close if a destination waits and there is no place for another one.
    pub(super) fn in_the_way(&self) -> Option<u64> {
        let is_needed = self.waiting.len() > self.closing.len() && !self.is_failing();
        self.idle.first().copied().filter(|_| is_needed)
    }

    /// Whether a connection may be started.
    pub(super) fn may_open(&self, now: ScheduleTime) -> bool {
        self.concurrency.may_open(now) || self.extra_at().is_some_and(|at| at <= now)
    }

    /// When another connection may be started although the window is full: not while one is idle,
    /// which can make room.
    fn extra_at(&self) -> Option<ScheduleTime> {
        self.concurrency.extra_at().filter(|_| self.idle.is_empty())
    }

    /// Whether something can be done here.
    pub(super) fn has_work(&self, now: ScheduleTime) -> bool {
        let can_start = self.may_open(now) || self.in_the_way().is_some();
        (!self.waiting.is_empty() && can_start) || self.excess().is_some()
    }

    /// Whether nothing uses the server and nothing must be remembered about it.
    pub(super) fn is_obsolete(&self, now: ScheduleTime) -> bool {
        self.is_unused() && (self.key.is_none() || self.concurrency.remembered_until() <= now)
    }

    /// When the server must be updated if nothing changes before.
    pub(super) fn next_alarm(&self) -> Option<ScheduleTime> {
        if self.is_unused() {
            return Some(self.concurrency.remembered_until());
        }
        if self.waiting.is_empty() {
            return None;
        }
        match self.concurrency.failing() {
            Some(failing) => (!failing.is_being_probed()).then_some(failing.probe_at),
            None => self.extra_at(),
        }
    }

    fn is_unused(&self) -> bool {
        self.destinations == 0 && self.concurrency.connections == 0
    }
}
