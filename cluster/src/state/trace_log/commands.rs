//! What hosts report about the places of the trace.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Erasure;
use crate::state::text::clip;
use crate::state::{HostId, Outcome, State};

/// A reason fits into two lines of a terminal.
const REASON_BYTES_MAX: usize = 300;
/// Erasures that are remembered, 4 MB. A host that is down for more keeps the oldest addresses.
const ERASURES_MAX: usize = 100_000;

/// A change that concerns the trace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TraceLogCommand {
    /// A drained host reports whether others have its records. It is not retired before.
    Handover {
        /// The host's ID.
        id: HostId,
        /// What it waits for; `None` if nothing.
        waits_for: Option<String>,
    },
    /// All hosts must erase an address. The outcome is the number of this erasure.
    Erase {
        /// SHA-256 of [`State::mailbox_of`] the address.
        hash: [u8; 32],
    },
}

impl TraceLogCommand {
    pub(in crate::state) fn apply(&self, state: &mut State) -> Outcome {
        let trace_log = &mut state.trace_log;
        match self {
            Self::Handover { id, waits_for } => {
                let handovers = Arc::make_mut(&mut trace_log.handovers);
                match waits_for.as_deref().filter(|_| state.hosts.get(*id).is_some()) {
                    Some(what) => handovers.insert(*id, clip(what, REASON_BYTES_MAX).to_string()),
                    None => handovers.remove(id),
                };
                Ok(1)
            }
            Self::Erase { hash } => {
                trace_log.last_erasure += 1;
                let erasures = Arc::make_mut(&mut trace_log.erasures);
                let erasure = Erasure { hash: *hash, at: state.request_time };
                erasures.insert(trace_log.last_erasure, erasure);
                if erasures.len() > ERASURES_MAX {
                    erasures.pop_first();
                }
                Ok(trace_log.last_erasure)
            }
        }
    }
}
