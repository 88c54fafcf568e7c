//! Commands that record handovers of trace logs, and erasures of addresses.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Erasure;
use crate::table::TableCommand;
use crate::text::clip;
use crate::{CommandResult, HostId, State};

/// The maximum length of the text that explains what a handover waits for.
const REASON_BYTES_MAX: usize = 300;
/// The most erasures that are remembered, which take 4 MB. A host that misses more while it is down
/// never erases the oldest of those addresses.
const ERASURES_MAX: usize = 100_000;

/// A command that records the handover of a trace log, or the erasure of an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TraceLogCommand {
    /// A drained host reports whether other hosts have all of its trace records. It is not retired
    /// until they do.
    Handover {
        /// The drained host.
        id: HostId,
        /// What the handover still waits for; `None` if it is complete.
        waits_for: Option<String>,
    },
    /// All hosts must erase an address from the trace. The outcome is the sequence number of this
    /// erasure.
    Erase {
        /// The SHA-256 hash of the address in the form that [`State::canonical_mailbox`] returns.
        hash: [u8; 32],
    },
}

impl TableCommand for TraceLogCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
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
