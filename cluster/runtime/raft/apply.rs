//! Applies log entries, so that a command that panics leaves a good state behind.

use mxfleet_state::{CommandError, CommandResult, Request, State};
use mxfleet_util::codec::CodecError;
use mxfleet_util::panics;
use openraft::EntryPayload;

use crate::raft::halt::HaltReason;
use crate::raft::snapshot::FILE_BYTES_MAX;
use crate::raft::view::View;
use crate::raft::{Batch, Entry, LogId, Membership, Outcomes};

/// What becomes of a command that cannot be applied because of a bug.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OnFailure {
    /// Raft stops. If other hosts can apply the command, skipping it would make the states differ.
    #[default]
    Halt,
    /// The command is refused, and changes nothing.
    Skip,
}

/// The state and the Raft membership after all log entries applied so far.
#[derive(Clone)]
pub(super) struct AppliedState {
    pub(super) state: State,
    pub(super) last: Option<LogId>,
    pub(super) membership: Membership,
}

impl AppliedState {
    /// Applies `entries` and returns their outcomes. Once Raft is halted, the remaining entries get
    /// empty outcomes instead of an error, with which openraft would refuse to start.
    pub(super) fn apply(
        &mut self,
        entries: &[Entry],
        view: &View,
        rule: OnFailure,
    ) -> Vec<Outcomes> {
        // Copying the state for each command is slow, so that is done only in a second attempt
        // after a failure.
        let before = self.clone();
        let quickly = |state: &mut State, index, batch: &Batch| {
            let requests = read(batch, view).ok()?;
            let all = || requests.iter().map(|request| apply(state, index, request)).collect();
            panics::contain(all).ok()
        };
        let mut outcomes = self.apply_with(entries, view, quickly);
        if outcomes.len() < entries.len() {
            *self = before;
            outcomes = self.apply_with(entries, view, |state, index, batch| {
                apply_isolated(state, index, batch, view, rule)
                    .map_err(|why| view.halt.set(why))
                    .ok()
            });
        }
        outcomes.resize(entries.len(), Outcomes::default());
        outcomes
    }

    /// Applies entries, and stops at the first for which `commands` returns `None`.
    fn apply_with(
        &mut self,
        entries: &[Entry],
        view: &View,
        commands: impl Fn(&mut State, u64, &Batch) -> Option<Vec<CommandResult>>,
    ) -> Vec<Outcomes> {
        let apply = |Entry { log_id, payload }: &Entry| {
            let outcomes = match payload {
                _ if view.halt.is_set() => return None,
                EntryPayload::Blank => Vec::new(),
                EntryPayload::Membership(membership) => {
                    self.membership = Membership::new(Some(*log_id), membership.clone());
                    Vec::new()
                }
                EntryPayload::Normal(batch) => commands(&mut self.state, log_id.index, batch)?,
            };
            self.state.skip_to(log_id.index);
            self.last = Some(*log_id);
            view.replica.record_applied(self.last, &self.state);
            Some(Outcomes(outcomes))
        };
        entries.iter().map_while(apply).collect()
    }
}

fn read(batch: &Batch, view: &View) -> Result<Vec<Request>, CodecError> {
    let read = panics::contain(|| batch.read());
    let (requests, bytes) = read.map_err(|panic| CodecError::Body(panic.to_string()))??;
    // The size before compression is counted, because it decides how long a replay takes.
    view.saved.add_unsaved(bytes as u64);
    Ok(requests)
}

fn apply(state: &mut State, index: u64, request: &Request) -> CommandResult {
    let outcome = state.apply(index, request);
    panics::failpoint("apply", || request.command.summary().unwrap_or_default());
    outcome
}

/// Applies each command of an entry to its own copy of the state, so that a panic leaves no partial
/// change. After an error, `state` is unchanged.
fn apply_isolated(
    state: &mut State,
    index: u64,
    batch: &Batch,
    view: &View,
    rule: OnFailure,
) -> Result<Vec<CommandResult>, HaltReason> {
    let skip = |why: String| match rule {
        OnFailure::Halt => Err(HaltReason::Entry { index, why }),
        OnFailure::Skip => {
            tracing::error!(index, "skipping a command that cannot be applied: {why}");
            // This makes a snapshot due at once, so that no restart replays the skipped command.
            view.saved.add_unsaved(FILE_BYTES_MAX);
            Ok(CommandError::conflict(format!("the command was skipped: {why}")))
        }
    };
    let requests = match read(batch, view) {
        Ok(requests) => requests,
        Err(CodecError::Version(_) | CodecError::Format(_)) => {
            let (what, remedy) = (format!("log entry {index}"), state.hosts().upgrade_advice());
            return Err(HaltReason::TooOld { what, remedy });
        }
        Err(error) => return skip(error.to_string()).map(|_| Vec::new()),
    };
    let (mut good, mut outcomes) = (state.clone(), Vec::new());
    for request in &requests {
        let mut next = good.clone();
        outcomes.push(match panics::contain(|| apply(&mut next, index, request)) {
            Ok(outcome) => {
                good = next;
                outcome
            }
            Err(_) => Err(skip(format!("{} causes a panic", describe(request)))?),
        });
    }
    *state = good;
    Ok(outcomes)
}

/// Describes a request by its actor and the start of its audit log summary, which has no secrets.
fn describe(request: &Request) -> String {
    let actor = request.actor.escape_debug();
    match panics::contain(|| request.command.summary()) {
        Ok(Some(summary)) => {
            format!("`{:.200}` of {actor}", summary.replace(char::is_control, " "))
        }
        Ok(None) | Err(_) => format!("an automatic command of {actor}"),
    }
}
