//! Failures in a row, and whom they concerned.

use mxfleet_base::smtp::Failure;
use mxfleet_cluster::{ProblemKind, ServerProblem};

/// No rule needs more different senders or recipients.
const WITNESSES_MAX: usize = 5;

/// Failures without a success in between. One sender or recipient may be the reason for all of
/// them, so only different ones count.
#[derive(Debug, Clone)]
pub(super) struct Streak {
    /// The first failure: milliseconds since 1970, UTC.
    pub(super) since_ms: u64,
    pub(super) last_ms: u64,
    pub(super) last: Failure,
    witnesses: Vec<String>,
}

impl Streak {
    /// Continue a streak or begin one. A failure without a witness does not count.
    pub(super) fn extend(
        before: Option<Self>,
        witness: Option<&str>,
        failure: &Failure,
        now_ms: u64,
    ) -> Self {
        let (since_ms, mut witnesses) =
            before.map_or((now_ms, Vec::new()), |one| (one.since_ms, one.witnesses));
        let is_new = |new: &&str| !witnesses.iter().any(|known| known == new);
        if let Some(new) = witness.filter(is_new).filter(|_| witnesses.len() < WITNESSES_MAX) {
            witnesses.push(new.to_owned());
        }
        Self { since_ms, last_ms: now_ms, last: failure.clone(), witnesses }
    }

    /// The number of different senders or recipients.
    pub(super) fn count(&self) -> usize {
        self.witnesses.len()
    }

    /// The same after a failure for this one.
    pub(super) fn count_with(&self, witness: &str) -> usize {
        self.count() + usize::from(!self.witnesses.iter().any(|known| known == witness))
    }

    pub(super) fn problem(&self, kind: ProblemKind) -> ServerProblem {
        ServerProblem { kind, since_ms: self.since_ms, reply: self.last.to_string() }
    }
}
