//! Applied requests, so that a retry gets the same answer and changes nothing.

use serde::{Deserialize, Serialize};

use super::collections::{Ring, Row, Sharded, hash};
use super::{Command, CommandError, Outcome, Request};

/// Request IDs that are kept: those of half a minute at the highest rate measured.
const REQUESTS_MAX: usize = 65_536;

/// The newest request IDs, with their outcomes.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests {
    outcomes: Sharded<u128, Decided>,
    order: Ring<u128, REQUESTS_MAX>,
}

/// The outcome of a request, and the [`digest`] of its command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Decided {
    digest: u64,
    outcome: Outcome,
}

/// An applied request in a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct AppliedRequest {
    id: u128,
    index: u64,
    decided: Decided,
}

impl AppliedRequest {
    /// Keep of a refusal only that it was one.
    pub(super) fn forget_reason(&mut self) {
        if let Err(reason) = &mut self.decided.outcome {
            *reason = CommandError::invalid("");
        }
    }
}

impl Requests {
    /// The outcome of the request with this ID.
    pub(super) fn outcome(&self, id: u128) -> Option<&Outcome> {
        self.outcomes.get(&id).map(|row| &row.value.outcome)
    }

    /// The answer to a request that was applied before: the same as then, or an error if its ID
    /// belongs to another change.
    pub(super) fn answer(&self, request: &Request) -> Option<Outcome> {
        let decided = &self.outcomes.get(&request.id)?.value;
        if decided.digest == digest(&request.command) {
            return Some(decided.outcome.clone());
        }
        Some(Err(CommandError::conflict(
            "this request ID was used for another change; repeat the command without --request-id, \
             or with a new ID",
        )))
    }

    /// Record a request for which [`Self::answer`] has none.
    pub(super) fn record(&mut self, request: &Request, index: u64, outcome: &Outcome) {
        let (id, digest) = (request.id, digest(&request.command));
        self.outcomes.put(id, index, Decided { digest, outcome: outcome.clone() });
        if let Some(dropped) = self.order.push(id) {
            for id in dropped.iter() {
                self.outcomes.remove(id);
            }
        }
    }

    /// Everything in chunks, the oldest first.
    pub(super) fn chunks(&self) -> impl Iterator<Item = Vec<AppliedRequest>> {
        self.order.chunks().map(|chunk| {
            let rows = chunk.iter().filter_map(|id| self.outcomes.get(id));
            let keep = |row: &Row<u128, Decided>| AppliedRequest {
                id: row.key,
                index: row.version,
                decided: row.value.clone(),
            };
            rows.map(keep).collect()
        })
    }

    pub(super) fn restore(&mut self, chunk: Vec<AppliedRequest>) {
        self.order.push_chunk(chunk.iter().map(|row| row.id).collect());
        for row in chunk {
            self.outcomes.put(row.id, row.index, row.decided);
        }
    }
}

/// Distinguishes a command from others. It excludes values that differ in a retry, such as a time
/// relative to now, or the hosts chosen for names. Requests of nodes have unique IDs, and 0 here.
fn digest(command: &Command) -> u64 {
    let Some(mut text) = command.summary() else { return 0 };
    match command {
        // All of their values come from the operator.
        Command::Customer(_) | Command::Domain(_) => {
            // Numbers and texts always serialize.
            text += &serde_json::to_string(command).unwrap_or_default();
        }
        Command::Notice(command) => text += command.text(),
        Command::Migration(command) => text += command.text(),
        _ => {}
    }
    hash(0, text.as_bytes())
}
