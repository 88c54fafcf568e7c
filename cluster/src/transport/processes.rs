//! One process for each host.
//!
//! A copy of a host's disk has its key, so the key does not distinguish a clone from the original.
//! Each process has a random ID, and a node keeps connections with one process of each host. When
//! another one connects, the host has either restarted or been cloned. It is a clone only if both
//! answer at the same time, or take turns. Then the one that has run longer stays, on which all
//! nodes agree.

use crate::state::HostId;
use crate::timers;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use quinn::{Connection, VarInt};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a process may take to prove that it runs. A host that was killed and starts at another
/// address within the timeout of its connections waits this long.
const PROOF_TIMEOUT: Duration = timers::ANSWER;
/// The close code of connections with a process that has ended.
const ENDED: VarInt = VarInt::from_u32(0);

/// A process of a host.
#[derive(Debug, Clone)]
pub(super) struct Process {
    pub(super) id: u128,
    /// When it started: milliseconds after this process, by the monotonic clocks of both.
    pub(super) started_ms: i128,
    pub(super) address: SocketAddr,
    /// A younger process of its host, in whose place it was admitted.
    pub(super) displaced: Option<u128>,
    /// Connections in both directions.
    pub(super) connections: Vec<Connection>,
}

/// What becomes of a process that has connected.
#[derive(Debug)]
pub(super) enum Admitted {
    /// It is the process of its host.
    Yes,
    /// So it is, and this one is a clone of it.
    InPlaceOf(Process),
    /// It is a clone of the process at this address.
    CloneOf(SocketAddr),
    /// It has ended since its greeting.
    Ended,
}

/// The process of each other host.
#[derive(Debug, Default)]
pub(super) struct Processes(Mutex<BTreeMap<HostId, Process>>);

impl Processes {
    /// Decide whether `new` is the process of the host `node`.
    pub(super) async fn admit(&self, node: HostId, new: &Process) -> Admitted {
        loop {
            let Some(known) = self.add(node, new) else { return Admitted::Yes };
            // Two machines with the same address never answer at the same time, but take turns.
            if known.displaced == Some(new.id) {
                return Admitted::CloneOf(known.address);
            }
            let is_younger = new.started_ms > known.started_ms;
            // Two processes cannot have the same port, so the usual restart needs no proof.
            let runs = !(is_younger && new.address == known.address) && known.runs().await;
            if (runs || !is_younger) && !new.runs().await {
                return Admitted::Ended;
            }
            if runs && is_younger {
                return Admitted::CloneOf(known.address);
            }
            // A third process may have connected meanwhile.
            let Some(former) = self.replace(node, known.id, new) else { continue };
            if runs {
                return Admitted::InPlaceOf(former);
            }
            former.close(ENDED, "another process of this host has connected");
            return Admitted::Yes;
        }
    }

    /// The hosts with which there is a connection.
    pub(super) fn connected(&self) -> Vec<HostId> {
        let is_connected = |process: &Process| process.connections.iter().any(is_open);
        self.0.lock().iter().filter(|(_, known)| is_connected(known)).map(|(id, _)| *id).collect()
    }

    /// The bytes that have arrived from the hosts that are meant.
    pub(super) fn received_bytes(&self, is_meant: impl Fn(HostId) -> bool) -> u64 {
        let all = self.0.lock();
        let meant = all.iter().filter(|(id, _)| is_meant(**id));
        let open = meant.flat_map(|(_, known)| &known.connections).filter(|one| is_open(one));
        open.map(|connection| connection.stats().udp_rx.bytes).sum()
    }

    /// Record `new`, or return the other process that its host has.
    fn add(&self, node: HostId, new: &Process) -> Option<Process> {
        let mut all = self.0.lock();
        let known = all.entry(node).or_insert_with(|| Process { connections: vec![], ..*new });
        known.connections.retain(is_open);
        if known.id != new.id {
            return Some(known.clone());
        }
        known.address = new.address;
        known.connections.extend(new.connections.iter().cloned());
        None
    }

    /// Put `new` in place of the process `id`, if that is still the one of its host.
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

    /// Whether it acknowledges a new stream. No other process has the keys of its connections.
    async fn runs(&self) -> bool {
        let mut proofs = JoinSet::new();
        for connection in self.connections.clone() {
            proofs.spawn(timeout(PROOF_TIMEOUT, async move {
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
