//! Limits the connections to a server, and probes it when it fails.
//!
//! The window is the number of connections that a server may have. As in Postfix, it starts small
//! and grows by one with each result while it is fully used. When the server refuses a connection
//! while others work, the window shrinks to those that work, and does not grow again for a minute.
//!
//! A few messages may hang for minutes where others would not. So the window also grows when all
//! connections have been busy for seconds without a result. New mail may get such an extra
//! connection even in the minute after a refusal, since the remaining connections may all be in a
//! tarpit for junk.
//!
//! When no connection works, messages wait and one connection at a time probes the server, after
//! pauses that double. New mail shortens the pause, since Postfix would try it at once. The first
//! greeting ends the probing, and the window starts small again.

use std::time::Duration;

use mxfleet_base::smtp::{Failure, Reply, Stage};

use super::retry;
use super::terms::ConnectionLimit;
use super::time::ScheduleTime;

/// The number of failures after which a server is dead. Its mail may then expire without an
/// attempt.
const DEAD_AFTER_FAILURES: u32 = 3;

/// How often a server that greets with 4xx is probed during the first pause, which all counts as one
/// failure. The server may only be full with the connections of the fleet's other hosts.
const FULL_SERVER_PROBES: u32 = 4;

/// How long the window does not grow after the server has refused a connection.
const GROWTH_PAUSE: Duration = Duration::from_mins(1);

/// If no connection to a server has had a result for this time, the server gets an extra
/// connection.
const RESULT_TIMEOUT: Duration = Duration::from_secs(3);

/// After this time without a result, further connections try the next server first.
const HANG_TIMEOUT: Duration = Duration::from_secs(10);

/// If a server has greeted no waiting connection for this time, further connections try the next
/// server first.
const GREETING_TIMEOUT: Duration = Duration::from_secs(3);

/// The initial concurrency window and the pauses between probes, which apply to all servers.
#[derive(Debug, Clone, Copy)]
pub(super) struct WindowBounds {
    pub(super) window_start: u32,
    pub(super) probe_pause_min: Duration,
    pub(super) probe_pause_max: Duration,
}

/// The adaptive limit on the connections to one server, and that server's recent failures.
#[derive(Debug)]
pub(super) struct ConcurrencyWindow {
    /// The number of allowed connections, before `limit` is applied.
    window: u32,
    /// The window of a server that is new, or has recovered.
    window_start: u32,
    /// Before this time, results do not make the window grow.
    growth_at: ScheduleTime,
    /// When the server last refused a connection while others worked, unless mail has arrived
    /// since.
    refused_at: Option<ScheduleTime>,
    /// The configured maximum of connections from this host to the server.
    limit: ConnectionLimit,
    /// The number of current connections, whether opening, busy or closing.
    pub(super) connections: u32,
    /// From this time on, one more connection than the window allows may be started.
    extra_at: ScheduleTime,
    /// When a connection to the server last had a result.
    answered_at: ScheduleTime,
    /// Whether an extra connection was started since the last result, because the others seem to
    /// hang.
    is_stuck: bool,
    /// Since when connections have waited for the server's greeting without any receiving it.
    ungreeted_since: Option<ScheduleTime>,
    failing: Option<FailureStreak>,
}

/// The failures of a server since its last success.
#[derive(Debug)]
pub(super) struct FailureStreak {
    /// The number of consecutive failures. Connections that fail together count as one.
    count: u32,
    pub(super) since: ScheduleTime,
    /// The time of the last failure.
    pub(super) last_at: ScheduleTime,
    pub(super) probe_at: ScheduleTime,
    /// The current pause between two probes, from which `probe_at` was computed.
    pause: Duration,
    /// The serial number of the connection that is probing the server.
    prober: Option<u64>,
    /// The serial number of the newest connection at the time of the last failure.
    last_serial: u64,
    pub(super) error: Failure,
}

impl FailureStreak {
    pub(super) fn is_dead(&self) -> bool {
        self.count >= DEAD_AFTER_FAILURES
    }

    pub(super) fn is_being_probed(&self) -> bool {
        self.prober.is_some()
    }

    fn may_probe(&self, now: ScheduleTime) -> bool {
        self.prober.is_none() && now >= self.probe_at
    }
}

impl ConcurrencyWindow {
    pub(super) fn new(bounds: &WindowBounds, limit: ConnectionLimit) -> Self {
        let window = bounds.window_start.max(1);
        Self {
            window,
            window_start: window,
            growth_at: ScheduleTime::EPOCH,
            limit,
            connections: 0,
            extra_at: ScheduleTime::EPOCH,
            refused_at: None,
            answered_at: ScheduleTime::EPOCH,
            is_stuck: false,
            ungreeted_since: None,
            failing: None,
        }
    }

    /// Creates a window without a limit, in which this number of connections is already open.
    pub(super) fn with_connections(bounds: &WindowBounds, connections: u32) -> Self {
        let concurrency = Self::new(bounds, ConnectionLimit::Default(u32::MAX));
        Self { connections, window: concurrency.window.max(connections), ..concurrency }
    }

    pub(super) fn failing(&self) -> Option<&FailureStreak> {
        self.failing.as_ref()
    }

    pub(super) fn is_dead(&self) -> bool {
        self.failing().is_some_and(FailureStreak::is_dead)
    }

    /// Returns whether a connection other than the probe is open, which may yet succeed.
    pub(super) fn is_in_use(&self) -> bool {
        self.connections > u32::from(self.failing().is_some_and(FailureStreak::is_being_probed))
    }

    /// Returns how many connections are allowed now, provided that the server works.
    pub(super) fn window(&self) -> u32 {
        self.window.min(self.limit())
    }

    /// Returns the most connections that are allowed, regardless of the window.
    pub(super) fn limit(&self) -> u32 {
        self.limit.connections()
    }

    pub(super) fn set_limit(&mut self, limit: ConnectionLimit) {
        self.limit = limit;
    }

    /// Adds the limit of another destination that uses this server. The strictest limit applies.
    pub(super) fn add_limit(&mut self, limit: ConnectionLimit) {
        self.limit = self.limit.min(limit);
    }

    pub(super) fn may_open(&self, now: ScheduleTime) -> bool {
        match &self.failing {
            Some(failing) => self.connections < self.limit() && failing.may_probe(now),
            None => self.connections < self.window(),
        }
    }

    /// Returns when an extra connection may be started although the window is full, because the
    /// others may hang. If the limit is reached, the extra connection can only go to another
    /// server.
    pub(super) fn extra_connection_at(&self) -> Option<ScheduleTime> {
        let is_possible = self.failing.is_none() && self.connections > 0;
        let paused_until = self.refused_at.map(|_| self.growth_at);
        is_possible.then(|| paused_until.map_or(self.extra_at, |at| at.max(self.extra_at)))
    }

    /// Returns whether connections seem to hang, so that another server is the better choice. This
    /// is never so for a failing server, about which probes decide.
    pub(super) fn hangs(&self, now: ScheduleTime) -> bool {
        let is_late = |since| now - since >= GREETING_TIMEOUT;
        let is_ungreeted = self.ungreeted_since.is_some_and(is_late);
        let is_full = self.is_stuck || self.connections >= self.window();
        let is_possible = self.connections > 0 && self.failing.is_none();
        is_possible && (is_ungreeted || (is_full && now - self.answered_at >= HANG_TIMEOUT))
    }

    /// Counts a new connection. While the server fails, that connection is the probe.
    pub(super) fn open(&mut self, serial: u64, now: ScheduleTime) {
        if self.connections == 0 {
            self.record_answer(now); // what hung before is over
        }
        let is_extra = self.connections >= self.window();
        self.connections += 1;
        if let Some(failing) = &mut self.failing {
            failing.prober = Some(serial);
        } else if is_extra {
            self.window = self.window.max(self.connections);
            self.extra_at = now + RESULT_TIMEOUT;
            self.is_stuck = true;
        }
    }

    /// Notes that a connection is about to be opened, and will wait for the server's greeting.
    pub(super) fn await_greeting(&mut self, now: ScheduleTime) {
        self.ungreeted_since.get_or_insert(now);
    }

    /// Notes that a connection no longer waits for its greeting, and returns whether the server has
    /// thereby recovered. A greeting is enough, because the result of a probe may take minutes if
    /// its message is junk.
    pub(super) fn record_greeting(&mut self, serial: u64, is_up: bool, now: ScheduleTime) -> bool {
        self.ungreeted_since = None;
        let is_probe = self.failing().is_some_and(|failing| failing.prober == Some(serial));
        is_up && is_probe && self.record_success(serial, now)
    }

    /// Notes that a transaction or a connection has ended with a result, so the server does not
    /// hang.
    pub(super) fn record_answer(&mut self, now: ScheduleTime) {
        (self.answered_at, self.extra_at) = (now, now + RESULT_TIMEOUT);
        self.is_stuck = false;
        self.ungreeted_since = None;
    }

    /// Returns whether a connection that is already counted may try the server, which may have
    /// failed in the meantime. If a probe is due, this connection becomes the probe.
    pub(super) fn may_try(&mut self, serial: u64, now: ScheduleTime) -> bool {
        let is_allowed = self.connections <= self.limit();
        let Some(failing) = &mut self.failing else { return is_allowed };
        if failing.may_probe(now) {
            failing.prober = Some(serial);
        }
        failing.prober == Some(serial)
    }

    /// Stops counting a connection that goes to another server instead.
    pub(super) fn leave(&mut self, serial: u64) {
        self.connections -= 1;
        if let Some(failing) = self.failing.as_mut().filter(|f| f.prober == Some(serial)) {
            failing.prober = None;
        }
    }

    pub(super) fn close(&mut self, serial: u64, now: ScheduleTime) {
        self.connections -= 1;
        if let Some(failing) = self.failing.as_mut().filter(|f| f.prober == Some(serial)) {
            // The probe ended without a result.
            failing.prober = None;
            failing.probe_at = now + failing.pause;
        }
    }

    /// Records that the server works, and adapts the window. Returns whether the server was failing
    /// before.
    pub(super) fn record_success(&mut self, serial: u64, now: ScheduleTime) -> bool {
        self.record_answer(now);
        let failing = self.failing.take();
        match &failing {
            Some(failing) if serial > failing.last_serial => {
                self.window = self.window_start.max(self.connections);
                (self.growth_at, self.refused_at) = (now, None);
            }
            // A connection from before the failure works, so the server only refuses additional
            // connections.
            Some(failing) => {
                (self.growth_at, self.refused_at) = (now + GROWTH_PAUSE, Some(failing.last_at));
            }
            // A success while the window is not full does not prove that more connections would
            // work.
            None if self.connections < self.window || now < self.growth_at => {}
            None => self.window += u32::from(self.window < self.limit()),
        }
        failing.is_some()
    }

    /// Records that the connection `serial` failed because of the server, shrinks the window, and
    /// schedules the next probe.
    pub(super) fn record_failure(
        &mut self,
        serial: u64,
        newest_serial: u64,
        event: &ConnectionFailure<'_>,
    ) {
        let ConnectionFailure { bounds, error, now, entropy } = *event;
        self.record_answer(now);
        self.window = self.window.min(self.connections.saturating_sub(1)).max(1);
        if let Some(failing) = &self.failing
            && serial <= failing.last_serial
        {
            return; // it was open when the server failed: the same failure
        }
        let (before, since) = self.failing().map_or((0, now), |it| (it.count, it.since));
        let is_full = error.stage < Stage::Mail
            && error.reply.as_ref().is_some_and(Reply::is_transient)
            && now - since < bounds.probe_pause_min;
        let (count, least) = match is_full {
            true => (1, bounds.probe_pause_min / FULL_SERVER_PROBES),
            false => (before.saturating_add(1), bounds.probe_pause_min),
        };
        // The pause is capped by the duration of the failure, so that the early probes for new mail
        // do not make it grow faster.
        let most = bounds.probe_pause_max.min(now - since + bounds.probe_pause_min);
        let pause = retry::backoff(count, least, most, entropy);
        self.failing = Some(FailureStreak {
            count,
            since,
            last_at: now,
            probe_at: now + pause,
            pause,
            prober: None,
            last_serial: newest_serial,
            error: error.clone(),
        });
    }

    /// Shortens the pause before the next probe to the minimum if mail has arrived since the last
    /// failure.
    pub(super) fn hasten_probe(&mut self, arrived_at: ScheduleTime, bounds: &WindowBounds) {
        self.refused_at.take_if(|at| *at < arrived_at);
        if let Some(failing) = self.failing.as_mut().filter(|it| it.last_at < arrived_at) {
            failing.probe_at = failing.probe_at.min(failing.last_at + bounds.probe_pause_min);
        }
    }

    /// Makes the next probe of a failing server due at once.
    pub(super) fn probe_now(&mut self, now: ScheduleTime) {
        if let Some(failing) = &mut self.failing {
            failing.probe_at = failing.probe_at.min(now);
        }
    }

    /// Returns until when the failures must be remembered although no mail waits for the server.
    /// That is beyond the next probe, so that the pauses keep doubling.
    pub(super) fn remembered_until(&self) -> ScheduleTime {
        self.failing().map_or(self.growth_at, |f| f.probe_at + 2 * f.pause)
    }
}

/// The failure of a connection, with what is needed to schedule the next probe.
pub(super) struct ConnectionFailure<'a> {
    pub(super) bounds: &'a WindowBounds,
    pub(super) error: &'a Failure,
    pub(super) now: ScheduleTime,
    pub(super) entropy: u64,
}

#[cfg(test)]
mod tests;
