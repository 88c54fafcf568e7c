//! Detects cloned hosts, and admits only one process for each host.
//!
//! A copy of a host's disk has its key, so the key does not distinguish a clone from the original.
//! Each process has a random ID, and a node keeps connections with one process of each host. When a
//! second process connects, the host has either restarted or been cloned. It was cloned only if
//! both processes answer at the same time, or take turns. The older process then stays, so all
//! nodes make the same choice.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use mxfleet_state::HostId;
use parking_lot::Mutex;
use quinn::{Connection, VarInt};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::timers;

/// How long a process may take to prove that it is alive. A host that is killed, and restarts at
/// another address before its old connections time out, waits this long.
const LIVENESS_TIMEOUT: Duration = timers::ANSWER_TIMEOUT;
/// The close code of connections with a process that has ended.
const ENDED: VarInt = VarInt::from_u32(0);

/// An mxfleet process on another host, and this node's connections with it.
#[derive(Debug, Clone)]
pub(super) struct Process {
    pub(super) id: u128,
    /// When the peer process started, in milliseconds after the local process, by the monotonic
    /// clocks of both.
    pub(super) started_ms: i128,
    pub(super) address: SocketAddr,
    /// The ID of a younger process of the same host that this process has replaced.
    pub(super) displaced: Option<u128>,
    /// The incoming and outgoing connections with the process.
    pub(super) connections: Vec<Connection>,
}

/// The decision about a peer process that has connected.
#[derive(Debug)]
pub(super) enum AdmissionDecision {
    /// The new process is admitted as the process of its host.
    Yes,
    /// The new process is admitted, and replaces the given process, which is its clone.
    InPlaceOf(Process),
    /// The new process is refused as a clone of the process at this address.
    CloneOf(SocketAddr),
    /// The new process has ended since its greeting.
    Ended,
}

/// The admitted process of each other host.
#[derive(Debug, Default)]
pub(super) struct Processes(Mutex<BTreeMap<HostId, Process>>);

impl Processes {
    /// Decides whether `new` is the legitimate process of the host `node`, or a clone.
    pub(super) async fn admit(&self, node: HostId, new: &Process) -> AdmissionDecision {
        loop {
            let Some(known) = self.add(node, new) else { return AdmissionDecision::Yes };
            // A replaced process that comes back is a clone: two machines with the same address
            // never answer at the same time, but take turns.
            if known.displaced == Some(new.id) {
                return AdmissionDecision::CloneOf(known.address);
            }
            let is_younger = new.started_ms > known.started_ms;
            // Two processes cannot bind the same port, so a restart at the same address needs no
            // liveness check of the old process.
            let runs = !(is_younger && new.address == known.address) && known.is_alive().await;
            if (runs || !is_younger) && !new.is_alive().await {
                return AdmissionDecision::Ended;
            }
            if runs && is_younger {
                return AdmissionDecision::CloneOf(known.address);
            }
            // A third process of the host may have connected meanwhile, in which case the decision
            // is made again.
            let Some(former) = self.replace(node, known.id, new) else { continue };
            if runs {
                return AdmissionDecision::InPlaceOf(former);
            }
            former.close(ENDED, "another process of this host has connected");
            return AdmissionDecision::Yes;
        }
    }

    /// Returns the hosts with which this node has an open connection.
    pub(super) fn connected(&self) -> Vec<HostId> {
        let is_connected = |process: &Process| process.connections.iter().any(is_open);
        self.0.lock().iter().filter(|(_, known)| is_connected(known)).map(|(id, _)| *id).collect()
    }

    /// Returns the bytes received on the open connections with the hosts that `is_meant` selects.
    pub(super) fn received_bytes(&self, is_meant: impl Fn(HostId) -> bool) -> u64 {
        let all = self.0.lock();
        let meant = all.iter().filter(|(id, _)| is_meant(**id));
        let open = meant.flat_map(|(_, known)| &known.connections).filter(|one| is_open(one));
        open.map(|connection| connection.stats().udp_rx.bytes).sum()
    }

    /// Records the connections of `new`. If the host `node` already has a different process,
    /// returns that process instead.
    fn add(&self, node: HostId, new: &Process) -> Option<Process> {
        let mut all = self.0.lock();
        // Closed connections keep their buffers, and a removed host never connects again.
        all.values_mut().for_each(|known| known.connections.retain(is_open));
        let known = all.entry(node).or_insert_with(|| Process { connections: vec![], ..*new });
        if known.id != new.id {
            return Some(known.clone());
        }
        known.address = new.address;
        known.connections.extend(new.connections.iter().cloned());
        None
    }

    /// Replaces the process `id` with `new`, and returns the old process. Returns `None` if `id` is
    /// no longer the process of the host.
    fn replace(&self, node: HostId, id: u128, new: &Process) -> Option<Process> {
        let mut all = self.0.lock();
        let known = all.get_mut(&node).filter(|known| known.id == id)?;
        let displaced = (new.started_ms < known.started_ms).then_some(id);
        Some(std::mem::replace(known, Process { displaced, ..new.clone() }))
    }
}

impl Process {
    pub(super) fn close(&self, code: VarInt, why: &str) {
        self.connections.iter().for_each(|connection| connection.close(code, why.as_bytes()));
    }

    /// Returns whether the process is alive, which it proves by acknowledging a new stream. No
    /// other process has the keys of its connections.
    async fn is_alive(&self) -> bool {
        let mut proofs = JoinSet::new();
        for connection in self.connections.clone() {
            proofs.spawn(timeout(LIVENESS_TIMEOUT, async move {
                let mut stream = connection.open_uni().await.ok()?;
                stream.finish().ok()?;
                stream.stopped().await.ok()
            }));
        }
        while let Some(proof) = proofs.join_next().await {
            if matches!(proof, Ok(Ok(Some(_)))) {
                return true;
            }
        }
        false
    }
}

fn is_open(connection: &Connection) -> bool {
    connection.close_reason().is_none()
}
