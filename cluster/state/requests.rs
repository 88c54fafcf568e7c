//! Applied requests, so that a retry gets the same answer and changes nothing.

use std::io;

use serde::{Deserialize, Serialize};

use crate::collections::{Ring, Sharded, VersionedRow, hash};
use crate::parts::{Purpose, Reader, Writer};
use crate::table::Table;
use crate::{Command, CommandError, CommandResult, Request};

/// How many request IDs are remembered: enough for half a minute at the highest rate measured.
const REQUESTS_MAX: usize = 65_536;

/// The newest request IDs, with their outcomes.
#[derive(Debug, Clone, Default)]
pub(super) struct Requests {
    outcomes: Sharded<u128, Decided>,
    order: Ring<u128, REQUESTS_MAX>,
}

impl Table for Requests {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        let is_for_digest = out.purpose == Purpose::Digest;
        let applied = |row: &VersionedRow<u128, Decided>| {
            let mut decided = row.value.clone();
            if is_for_digest && let Err(reason) = &mut decided.outcome {
                *reason = CommandError::invalid("");
            }
            AppliedRequest { id: row.key, index: row.version, decided }
        };
        // The chunks are kept, so that all hosts forget the same requests at the same time.
        out.rows(self.order.chunks().map(|chunk| {
            chunk.iter().filter_map(|id| self.outcomes.get(id)).map(applied).collect::<Vec<_>>()
        }))
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|chunk: Vec<AppliedRequest>| {
            self.order.push_chunk(chunk.iter().map(|row| row.id).collect());
            for row in chunk {
                self.outcomes.put(row.id, row.index, row.decided);
            }
        })
    }
}

/// The outcome of a request, and the [`digest`] of its command.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Decided {
    digest: u64,
    outcome: CommandResult,
}

/// An applied request in a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct AppliedRequest {
    id: u128,
    index: u64,
    decided: Decided,
}

impl Requests {
    /// Returns the outcome of the request with this ID, if it is still remembered.
    pub(super) fn outcome(&self, id: u128) -> Option<&CommandResult> {
        self.outcomes.get(&id).map(|row| &row.value.outcome)
    }

    /// Returns the original outcome if `request` is a retry, an error if its ID was used for
    /// another command, and `None` if it is new.
    pub(super) fn answer_retry(&self, request: &Request) -> Option<CommandResult> {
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
    pub(super) fn record(&mut self, request: &Request, index: u64, outcome: &CommandResult) {
        let (id, digest) = (request.id, digest(&request.command));
        self.outcomes.put(id, index, Decided { digest, outcome: outcome.clone() });
        if let Some(dropped) = self.order.push(id) {
            for id in dropped.iter() {
                self.outcomes.remove(id);
            }
        }
    }
}

/// Returns a hash that distinguishes `command` from other commands. It excludes values that differ
/// in a retry, such as a time relative to now, or the hosts chosen for MX names. The nodes' own
/// requests have unique IDs, so their hash is 0.
fn digest(command: &Command) -> u64 {
    let command = &*command.by_anyone();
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
