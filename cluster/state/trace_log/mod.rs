//! The replicated metadata that lets the trace outlive its host: which hosts keep the records of
//! each host, which hosts have left, and which addresses were erased. The trace records themselves
//! are stored elsewhere.

mod commands;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use commands::TraceLogCommand;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;
use serde::{Deserialize, Serialize};

use crate::hosts::{Host, HostState};
use crate::table::{Table, save_fields};
use crate::{HostId, State, settings};

/// The period during which a host served, and so wrote trace records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenure {
    pub id: HostId,
    /// The name of the host, which a later host may reuse.
    pub name: String,
    /// When the host joined the fleet.
    pub joined_at: UnixTime,
    /// When the host was retired or removed; `None` while it serves.
    pub left_at: Option<UnixTime>,
    /// Whether the host left service with an empty queue.
    pub is_drained: bool,
}

impl Tenure {
    fn of(host: &Host) -> Self {
        let (left_at, is_drained) = match host.state {
            HostState::Retired { at, empty, .. } => (Some(at), empty),
            HostState::InService | HostState::Draining(_) => (None, false),
        };
        let (id, name, joined_at) = (host.id, host.name.clone(), host.joined_at);
        Self { id, name, joined_at, left_at, is_drained }
    }
}

/// The hash of an address that was erased from the trace, kept so that a host that was down can
/// erase it later.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Erasure {
    hash: [u8; 32],
    at: UnixTime,
}

/// The replicated metadata of the trace logs: removed hosts, pending handovers and erased
/// addresses.
#[derive(Debug, Clone, Default)]
pub(super) struct TraceLog {
    /// The removed hosts whose trace records have not expired, each with the time of its removal.
    removed: Arc<BTreeMap<HostId, (Tenure, UnixTime)>>,
    /// For each drained host, what it waits for before other hosts have all of its trace records.
    handovers: Arc<BTreeMap<HostId, String>>,
    /// The erased addresses, keyed by sequence numbers that start at 1.
    erasures: Arc<BTreeMap<u64, Erasure>>,
    last_erasure: u64,
}

impl Table for TraceLog {
    save_fields!(removed, handovers, erasures, last_erasure);

    fn expire(state: &mut State) {
        // Trace records are deleted a whole day at a time, so they may be a day older than
        // `trace.retention`.
        let retention = state.settings.get(settings::trace::RETENTION) + DAY;
        let first_at = state.request_time - retention;
        let TraceLog { removed, erasures, .. } = &mut state.trace_log;
        if removed.values().any(|(_, at)| *at < first_at) {
            Arc::make_mut(removed).retain(|_, (_, at)| *at >= first_at);
        }
        while erasures.first_key_value().is_some_and(|(_, first)| first.at < first_at) {
            Arc::make_mut(erasures).pop_first();
        }
    }
}

/// A read-only view of which hosts keep trace records, and which addresses were erased.
#[derive(Debug, Clone, Copy)]
pub struct TraceLogView<'a> {
    state: &'a State,
}

impl<'a> TraceLogView<'a> {
    /// Returns the periods of service of all hosts that may have trace records: the members, and
    /// recently removed hosts.
    pub fn tenures(self) -> impl Iterator<Item = Tenure> + 'a {
        let removed = self.state.trace_log.removed.values().map(|(tenure, _)| tenure.clone());
        removed.chain(self.state.hosts.iter().map(Tenure::of))
    }

    /// Returns the other hosts that must keep the trace log of `origin`, so that two hosts in
    /// service have it. They follow `origin` in order of ID, and are in different failure zones if
    /// possible.
    pub fn replicas(self, origin: HostId) -> Vec<HostId> {
        let state = self.state;
        let serves = |host: &&Host| host.is_in_service() && state.losses.epoch(host.id).is_none();
        let mut chosen: Vec<&Host> = state.hosts.get(origin).filter(serves).into_iter().collect();
        while chosen.len() < 2 {
            let others = state.hosts.iter().filter(serves);
            let next = others.filter(|host| chosen.iter().all(|one| one.id != host.id));
            let next = next.min_by_key(|host| {
                let is_near = host.zone.is_some() && chosen.iter().any(|one| one.zone == host.zone);
                (is_near, host.id < origin, host.id)
            });
            let Some(next) = next else { break };
            chosen.push(next);
        }
        chosen.iter().map(|host| host.id).filter(|id| *id != origin).collect()
    }

    /// Returns what a drained host still waits for before other hosts have its trace records.
    pub fn pending_handover(self, host: HostId) -> Option<&'a str> {
        self.state.trace_log.handovers.get(&host).map(String::as_str)
    }

    /// Returns the sequence number of the last erasure of an address, or 0 if there was none.
    pub fn last_erasure(self) -> u64 {
        self.state.trace_log.last_erasure
    }

    /// Returns the hashes of the addresses that were erased after the erasure with this number.
    pub fn erased_after(self, number: u64) -> impl Iterator<Item = [u8; 32]> + 'a {
        let later = self.state.trace_log.erasures.range(number.saturating_add(1)..);
        later.map(|(_, erasure)| erasure.hash)
    }
}

impl State {
    /// Returns a view of which hosts keep trace records, and which addresses were erased.
    pub fn trace_log(&self) -> TraceLogView<'_> {
        TraceLogView { state: self }
    }

    /// Saves the periods of service of the hosts that are about to be removed, because their trace
    /// records outlive them.
    pub(super) fn save_tenures(&mut self, is_removed: impl Fn(HostId) -> bool) {
        for host in self.hosts.iter().filter(|host| is_removed(host.id)) {
            let mut tenure = Tenure::of(host);
            tenure.left_at.get_or_insert(self.clock);
            Arc::make_mut(&mut self.trace_log.removed).insert(host.id, (tenure, self.clock));
            Arc::make_mut(&mut self.trace_log.handovers).remove(&host.id);
        }
    }
}
