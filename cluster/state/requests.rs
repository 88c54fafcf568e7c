//! Applied requests, so that a retry gets the same answer and changes nothing.

use serde::{Deserialize, Serialize};

use crate::collections::{Ring, Row, Sharded, hash};
use crate::{Command, CommandError, Outcome, Request};

/// How many request IDs are remembered: enough for half a minute at the highest rate measured.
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
    /// Replaces the error of a refused request with an empty error, so that only the fact of the
    /// refusal remains.
    pub(super) fn forget_reason(&mut self) {
        if let Err(reason) = &mut self.decided.outcome {
            *reason = CommandError::invalid("");
        }
    }
}

impl Requests {
    /// Returns the outcome of the request with this ID, if it is still remembered.
    pub(super) fn outcome(&self, id: u128) -> Option<&Outcome> {
        self.outcomes.get(&id).map(|row| &row.value.outcome)
    }

    /// Returns the original outcome if `request` is a retry, an error if its ID was used for
    /// another command, and `None` if it is new.
    pub(super) fn answer_retry(&self, request: &Request) -> Option<Outcome> {
        let decided = &self.outcomes.get(&request.id)?.value;
        if decided.digest == digest(&request.command) {
            return Some(decided.outcome.clone());
        }
        Some(Err(CommandError::conflict(
            "this request ID was used for another change; repeat the command without --request-id, \
             or with a new ID",
        )))
    }

    /// Records the outcome of a new request, for which [`Self::answer_retry`] returned `None`.
    pub(super) fn record(&mut self, request: &Request, index: u64, outcome: &Outcome) {
        let (id, digest) = (request.id, digest(&request.command));
        self.outcomes.put(id, index, Decided { digest, outcome: outcome.clone() });
        if let Some(dropped) = self.order.push(id) {
            for id in dropped.iter() {
                self.outcomes.remove(id);
            }
        }
    }

    /// Returns the applied requests in chunks for a snapshot, oldest first.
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

/// Returns a hash that distinguishes `command` from other commands. It excludes values that differ
/// in a retry, such as a time relative to now, or the hosts chosen for MX names. The nodes' own
/// requests have unique IDs, so their hash is 0.
fn digest(command: &Command) -> u64 {
    let Some(mut text) = command.summary() else { return 0 };
    match command {
        // Customer and domain commands are hashed in full, because all of their values come from
        // the operator.
        Command::Customer(_) | Command::Domain(_) => {
            // Serializing cannot fail, because the command holds only numbers and strings.
            text += &serde_json::to_string(command).unwrap_or_default();
        }
        Command::Notice(command) => text += command.text(),
        Command::Migration(command) => text += command.text(),
        _ => {}
    }
    hash(0, text.as_bytes())
}
