//! Failures in a row, and whom they concerned.

use mxfleet_base::smtp::Failure;
use mxfleet_cluster::{ProblemKind, ServerProblem, UnixTime};

/// No rule needs more different senders or recipients.
const WITNESSES_MAX: usize = 5;

/// Failures without a success in between. One sender or recipient may be the reason for all of
/// them, so only different ones count.
#[derive(Debug, Clone)]
pub(super) struct Streak {
    /// The first failure.
    pub(super) since: UnixTime,
    pub(super) last_at: UnixTime,
    pub(super) last: Failure,
    witnesses: Vec<String>,
}

impl Streak {
    /// Continue a streak or begin one. A failure without a witness does not count.
    pub(super) fn extend(
        before: Option<Self>,
        witness: Option<&str>,
        failure: &Failure,
        now: UnixTime,
    ) -> Self {
        let (since, mut witnesses) =
            before.map_or((now, Vec::new()), |one| (one.since, one.witnesses));
        let is_new = |new: &&str| !witnesses.iter().any(|known| known == new);
        if let Some(new) = witness.filter(is_new).filter(|_| witnesses.len() < WITNESSES_MAX) {
            witnesses.push(new.to_owned());
        }
        Self { since, last_at: now, last: failure.clone(), witnesses }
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
        ServerProblem { kind, since: self.since, reply: self.last.to_string() }
    }
}
