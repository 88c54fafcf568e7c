//! Tracks consecutive failures of a server, and which senders or recipients they concerned.

use mxfleet_base::smtp::{Enhanced, Failure, FailureKind, Stage};
use mxfleet_cluster::{ProblemKind, ServerProblem, UnixTime};

use crate::verdict::{ControlOutcome, Verdict};

/// The most different senders or recipients that a streak of failures remembers. No rule needs
/// more.
const DISTINCT_ADDRESSES_MAX: usize = 5;

/// Failures without a success in between. One sender or recipient may be the reason for all of
/// them, so only different ones count.
#[derive(Debug, Clone)]
pub(super) struct Streak {
    /// The time of the first failure in the streak.
    pub(super) since: UnixTime,
    pub(super) last_at: UnixTime,
    pub(super) last: Failure,
    witnesses: Vec<String>,
}

impl Streak {
    /// Adds a failure to the streak `before`, or begins a new streak. `witness` is the sender or
    /// recipient that the failure concerns.
    pub(super) fn extend(
        before: Option<Self>,
        witness: &str,
        failure: &Failure,
        now: UnixTime,
    ) -> Self {
        let (since, mut witnesses) =
            before.map_or((now, Vec::new()), |one| (one.since, one.witnesses));
        if witnesses.len() < DISTINCT_ADDRESSES_MAX
            && !witnesses.iter().any(|known| known == witness)
        {
            witnesses.push(witness.to_owned());
        }
        Self { since, last_at: now, last: failure.clone(), witnesses }
    }

    /// Returns whether a reply shows that these failures are over, although the server has accepted
    /// no message: a backup MX may get nothing but junk for days. `earlier` is how the recipient's
    /// previous attempt failed.
    pub(super) fn is_ended_by(
        &self,
        verdict: &Verdict,
        control: Option<ControlOutcome>,
        earlier: Option<(FailureKind, Enhanced)>,
    ) -> bool {
        let failure = verdict.failure().filter(|failure| failure.stage >= Stage::Mail);
        match self.last.stage {
            Stage::Queue | Stage::Connect | Stage::Banner | Stage::Helo | Stage::StartTls => {
                failure.is_some()
            }
            Stage::Mail | Stage::Rcpt => match control {
                Some(control) => control == ControlOutcome::Accepted,
                // The streak ends if a recipient that failed in the same way before gets a
                // different reply now.
                None => {
                    earlier.is_some_and(|(kind, status)| self.resembles(kind, status))
                        && failure.is_some_and(|new| {
                            new.reply.is_some() && !self.resembles(new.kind(), new.status)
                        })
                }
            },
            Stage::Data | Stage::FinalDot => false,
        }
    }

    /// Returns whether a failure is like the last failure of the streak. The class of the status is
    /// ignored, because the spool records a rejection that will be retried as 4.x.x.
    fn resembles(&self, kind: FailureKind, Enhanced(_, subject, detail): Enhanced) -> bool {
        (kind, subject, detail) == (self.last.kind(), self.last.status.1, self.last.status.2)
    }

    /// Returns the number of different senders or recipients that the failures concerned.
    pub(super) fn count(&self) -> usize {
        self.witnesses.len()
    }

    pub(super) fn problem(&self, kind: ProblemKind) -> ServerProblem {
        ServerProblem { kind, since: self.since, reply: self.last.to_string() }
    }
}
