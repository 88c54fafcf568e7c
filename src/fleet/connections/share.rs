//! Decides when this host asks for more connections to a server, and when it gives up some. This
//! module does no I/O.
//!
//! **Invariant:** before the host reports that it holds fewer connections, it has closed the others
//! and opens no more, until the report has been applied.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mxfleet_cluster::{ConnectionReport, ConnectionShare, HostId, State, UnixTime};
use mxfleet_delivery::schedule::ServerLoad;

/// A host asks for more connections after mail has waited for this time.
const ASK_MORE_AFTER: Duration = Duration::from_secs(1);
/// A host gives up connections that it has not needed for this time.
const UNNEEDED_FOR: Duration = Duration::from_secs(5);
/// The pause between two reports about a server, unless connections are given up.
const REPORT_PAUSE: Duration = Duration::from_secs(1);
/// How often a host with waiting mail and no connections repeats its report, because hosts may have
/// to take turns.
const REPEAT_PAUSE: Duration = Duration::from_secs(10);
/// All hosts repeat their reports after this time, because silent hosts lose their connections.
const RENEWAL_PAUSE: Duration = Duration::from_secs(45);

/// This host's demand for connections, for each server.
#[derive(Debug, Default)]
pub(super) struct HostShares(HashMap<SocketAddr, ConnectionDemand>);

/// The result of comparing this host's demand for connections with its shares.
#[derive(Debug, Default)]
pub(super) struct ShareUpdate {
    /// The reports to propose to the replicated state.
    pub(super) reports: Vec<ConnectionReport>,
    /// Whether a share has become smaller, so that the queue manager must apply the new limits.
    pub(super) is_lowered: bool,
}

/// The connections to one server that this host needs.
#[derive(Debug)]
struct ConnectionDemand {
    short_since: Option<Instant>,
    /// The highest number of connections that were needed since `peak_since`.
    peak: u32,
    peak_since: Instant,
    reported: Option<Instant>,
    pledge: Option<ConnectionCap>,
}

/// This host's promise to use at most `held` connections to a server, whatever its share is, until
/// the share has changed.
#[derive(Debug, Clone, Copy)]
struct ConnectionCap {
    held: u32,
    /// The Raft index of the last change of the share that is to be lowered.
    since: u64,
    /// Whether a report of the lower number may have been sent, and so may be applied at any time.
    is_reported: bool,
}

impl HostShares {
    /// Returns whether no host needs more than its equal share of any server.
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns how many connections this host may have to `server`.
    pub(super) fn allowed(
        &self,
        server: SocketAddr,
        share: &ConnectionShare,
        is_current: bool,
    ) -> u32 {
        let pledge = self.0.get(&server).and_then(|need| need.pledge);
        let pledge = pledge.filter(|pledge| pledge.since == share.current.since);
        let held = share.current.held.min(pledge.map_or(u32::MAX, |pledge| pledge.held));
        // A host without a quorum cannot ask for a connection, so it is always allowed at least
        // one.
        if is_current { held.min(share.target) } else { held.max(1) }
    }

    /// Compares the connections that the host needs with its shares, and returns what to report.
    pub(super) fn step(
        &mut self,
        view: &State,
        host: HostId,
        loads: &[ServerLoad],
        now: Instant,
    ) -> ShareUpdate {
        let mut step = ShareUpdate::default();
        let loads: HashMap<SocketAddr, &ServerLoad> =
            loads.iter().map(|load| (load.address, load)).collect();
        let short = loads.values().filter(|load| load.is_short).map(|load| load.address);
        let servers: BTreeSet<SocketAddr> = short.chain(view.connections().servers()).collect();
        self.0.retain(|server, need| servers.contains(server) || need.pledge.is_some());
        for server in servers {
            let load = loads.get(&server).copied();
            let limit = load.map_or(1, |load| load.limit);
            let share = view.connections().share(server, host, limit);
            let need = self.0.entry(server).or_insert_with(|| ConnectionDemand::new(now));
            need.observe(load, now);
            step.reports.extend(need.report(server, load, &share, now));
            step.is_lowered |= need.lower_to_target(&share);
        }
        step
    }
}

impl ConnectionDemand {
    fn new(now: Instant) -> Self {
        Self { short_since: None, peak: 0, peak_since: now, reported: None, pledge: None }
    }

    fn observe(&mut self, load: Option<&ServerLoad>, now: Instant) {
        let is_short = load.is_some_and(|load| load.is_short);
        self.short_since = is_short.then(|| self.short_since.unwrap_or(now));
        self.peak = self.peak.max(load.map_or(0, |load| load.needed));
    }

    /// Returns the number of connections to ask the fleet for.
    fn wanted(&mut self, load: Option<&ServerLoad>, share: &ConnectionShare, now: Instant) -> u32 {
        let current = share.current;
        let needed = load.map_or(0, |load| load.needed);
        let short_for = self.short_since.map(|since| now.saturating_duration_since(since));
        if short_for.is_some_and(|short| short >= ASK_MORE_AFTER || current.held == 0) {
            return needed.max(current.wanted);
        }
        if now.saturating_duration_since(self.peak_since) < UNNEEDED_FOR {
            return current.wanted;
        }
        let peak = std::mem::replace(&mut self.peak, needed);
        self.peak_since = now;
        // The equal share needs no report, unless another host would receive it.
        if peak <= share.equal && !share.others_wait { 0 } else { peak.min(current.wanted) }
    }

    fn report(
        &mut self,
        server: SocketAddr,
        load: Option<&ServerLoad>,
        share: &ConnectionShare,
        now: Instant,
    ) -> Option<ConnectionReport> {
        let current = share.current;
        let wanted = self.wanted(load, share, now);
        let limit = load.map_or(current.limit, |load| load.limit);
        let is_closed = |pledge: &&mut ConnectionCap| {
            pledge.since == current.since
                && load.is_none_or(|l| l.share <= pledge.held && l.connections <= pledge.held)
        };
        let pledge = self.pledge.as_mut().filter(is_closed);
        let since = self.reported.map(|reported| now.saturating_duration_since(reported));
        let may_report = since.is_none_or(|since| since >= REPORT_PAUSE);
        let is_changed = wanted != current.wanted || (wanted > 0 && limit != current.limit);
        let waits_for_turn = self.short_since.is_some()
            && current.held == 0
            && since.is_none_or(|since| since >= REPEAT_PAUSE);
        let gives_up = pledge.as_ref().is_some_and(|pledge| !pledge.is_reported || may_report);
        let must_renew =
            current.seen_at > UnixTime::EPOCH && since.is_none_or(|since| since >= RENEWAL_PAUSE);
        let must_report = gives_up || waits_for_turn || must_renew || (is_changed && may_report);
        if !must_report {
            return None;
        }
        let held = pledge.map_or(current.held, |pledge| {
            pledge.is_reported = true;
            pledge.held
        });
        self.reported = Some(now);
        Some(ConnectionReport { server, limit, wanted, held, since: current.since })
    }

    /// Promises to close the connections that another host should have. Returns whether the promise
    /// is new.
    fn lower_to_target(&mut self, share: &ConnectionShare) -> bool {
        let current = share.current;
        let is_due = |pledge: &ConnectionCap| pledge.since == current.since;
        match self.pledge.filter(is_due) {
            Some(pledge) if pledge.is_reported => false,
            Some(pledge) if pledge.held == share.target => false,
            _ if share.target >= current.held => {
                self.pledge = None;
                false
            }
            _ => {
                let (held, since) = (share.target, current.since);
                self.pledge = Some(ConnectionCap { held, since, is_reported: false });
                true
            }
        }
    }
}
