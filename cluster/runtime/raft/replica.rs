//! Tracks whether this host's state has diverged from the fleet's.
//!
//! Raft assumes that disks keep what they have confirmed, and that all hosts apply a command in the
//! same way. A reverted disk or a bug breaks that. A host that is found to differ applies nothing
//! more, until a snapshot of the leader has replaced its state (`housekeeping/comparison`).

use std::sync::Arc;
use std::time::Duration;

use mxfleet_state::State;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::raft::LogId;

/// How long a replaced state is reported, so that operators see it.
const REPORTED_FOR: Duration = Duration::from_hours(1);

/// Whether a host's state still differs from the fleet's, or was recently replaced for that reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Difference {
    /// The host's state differs now.
    Differs,
    /// The host's state differed, and was replaced with the leader's within the last hour.
    Replaced,
}

/// What comparisons need to know about this host's state: its last applied entry, and whether it
/// differs from the fleet's.
#[derive(Debug, Default)]
pub(crate) struct Replica(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    applied: Option<LogId>,
    differs: bool,
    replaced: Option<Instant>,
    /// The callers that wait for the state, each with the log index that it wants.
    waiting: Vec<(u64, oneshot::Sender<Arc<State>>)>,
}

impl Replica {
    /// Records that the entry `id` was applied, and sends the resulting `state` to the callers that
    /// wait for it.
    pub(super) fn record_applied(&self, id: Option<LogId>, state: &State) {
        let mut inner = self.0.lock();
        inner.applied = id;
        let index = state.applied_index();
        let due = inner.waiting.extract_if(.., |(at, to)| *at <= index || to.is_closed());
        for (_, to) in due.filter(|(at, _)| *at == index) {
            let _ = to.send(Arc::new(state.clone())); // it may have given up
        }
    }

    /// Records that the leader's snapshot up to the entry `id` has replaced the state.
    pub(super) fn record_installed(&self, id: Option<LogId>) {
        let mut inner = self.0.lock();
        inner.applied = id;
        if std::mem::take(&mut inner.differs) {
            inner.replaced = Some(Instant::now());
            tracing::warn!("the state of this host was replaced with that of the leader");
        }
    }

    /// Returns a channel that receives the state once the entry at `index` is applied. The channel
    /// closes if that index is skipped or past.
    pub(super) fn subscribe_at(&self, index: u64) -> oneshot::Receiver<Arc<State>> {
        let (to, state) = oneshot::channel();
        self.0.lock().waiting.push((index, to));
        state
    }

    /// Returns whether a log that contains `entries` must lack the last entry that this host has
    /// applied.
    pub(crate) fn is_contradicted_by(&self, entries: &[LogId]) -> bool {
        self.0.lock().is_contradicted_by(entries)
    }

    /// Marks this host as differing if the leader's `entries` contradict its last applied entry.
    /// Returns whether they do.
    pub(crate) fn compare_log(&self, entries: &[LogId]) -> bool {
        let mut inner = self.0.lock();
        let is_contradicted = inner.is_contradicted_by(entries);
        if is_contradicted && !std::mem::replace(&mut inner.differs, true) {
            tracing::error!(
                applied_index = inner.applied.map(|id| id.index),
                "this host has applied changes that the leader's log lacks: the disks of other \
                 hosts went back in time. These changes are lost; its state will be replaced"
            );
        }
        is_contradicted
    }

    /// Marks this host as differing, after the leader has found that its state digest does not
    /// match.
    pub(crate) fn stop_applying(&self) {
        if !std::mem::replace(&mut self.0.lock().differs, true) {
            tracing::error!(
                "the state of this host differs from the leader's; it will be replaced"
            );
        }
    }

    /// Clears the mark that this host differs, because a leader must always apply its log. The next
    /// comparison checks its state again.
    pub(crate) fn resume(&self) {
        self.0.lock().differs = false;
    }

    pub(crate) fn difference(&self) -> Option<Difference> {
        let inner = self.0.lock();
        let is_recent = inner.replaced.is_some_and(|at| at.elapsed() < REPORTED_FOR);
        inner.differs.then_some(Difference::Differs).or(is_recent.then_some(Difference::Replaced))
    }

    pub(crate) fn differs(&self) -> bool {
        self.0.lock().differs
    }
}

impl Inner {
    fn is_contradicted_by(&self, entries: &[LogId]) -> bool {
        self.applied.is_some_and(|applied| entries.iter().any(|id| contradict(*id, applied)))
    }
}

/// Returns whether no log can contain both entries. IDs are ordered by term, and terms never
/// decrease within a log.
fn contradict(one: LogId, other: LogId) -> bool {
    one.index.cmp(&other.index) != one.cmp(&other)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::raft::log_id;

    #[test]
    fn entries_contradict_each_other_if_a_term_would_decrease_or_an_index_has_two() {
        let applied = log_id(5, 1, 10);
        for (term, index) in [(4, 9), (5, 9), (5, 10), (5, 11), (6, 11)] {
            assert!(!contradict(log_id(term, 1, index), applied), "{term} {index}");
        }
        for (term, index) in [(6, 9), (4, 10), (6, 10), (4, 11)] {
            assert!(contradict(log_id(term, 1, index), applied), "{term} {index}");
        }
    }

    #[test]
    fn the_state_at_an_index_is_kept_only_for_those_who_ask_in_time() {
        let (replica, mut state) = (Replica::default(), State::default());
        let [mut passed, mut now, mut later] = [4, 5, 6].map(|index| replica.subscribe_at(index));
        state.skip_to(5);
        replica.record_applied(Some(log_id(1, 1, 5)), &state);
        assert_eq!(passed.try_recv().unwrap_err(), oneshot::error::TryRecvError::Closed);
        assert_eq!(now.try_recv().unwrap().applied_index(), 5);
        assert_eq!(later.try_recv().unwrap_err(), oneshot::error::TryRecvError::Empty);
    }
}
