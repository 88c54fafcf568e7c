//! Failures in a row, and whom they concerned.

use mxfleet_base::smtp::{Enhanced, Failure, FailureKind, Stage};
use mxfleet_cluster::{ProblemKind, ServerProblem, UnixTime};

use crate::verdict::{Control, Verdict};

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
    /// Continue a streak or begin one.
    pub(super) fn extend(
        before: Option<Self>,
        witness: &str,
        failure: &Failure,
        now: UnixTime,
    ) -> Self {
        let (since, mut witnesses) =
            before.map_or((now, Vec::new()), |one| (one.since, one.witnesses));
        if witnesses.len() < WITNESSES_MAX && !witnesses.iter().any(|known| known == witness) {
            witnesses.push(witness.to_owned());
        }
        Self { since, last_at: now, last: failure.clone(), witnesses }
    }

    /// Whether the server has got beyond these failures, although it has accepted no message. A
    /// backup MX may get nothing but junk for days. `earlier`: how the last attempt has failed.
    pub(super) fn is_ended_by(
        &self,
        verdict: &Verdict,
        control: Option<Control>,
        earlier: Option<(FailureKind, Enhanced)>,
    ) -> bool {
        let failure = verdict.failure().filter(|failure| failure.stage >= Stage::Mail);
        match self.last.stage {
            Stage::Queue | Stage::Connect | Stage::Banner | Stage::Helo | Stage::StartTls => {
                failure.is_some()
            }
            Stage::Mail | Stage::Rcpt => match control {
                Some(control) => control == Control::Accepted,
                // A recipient that has failed in this way gets another reply now.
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

    /// Whether a failure is like the last one. The class is ignored, because the spool records a
    /// rejection that waits as 4.x.x.
    fn resembles(&self, kind: FailureKind, Enhanced(_, subject, detail): Enhanced) -> bool {
        (kind, subject, detail) == (self.last.kind(), self.last.status.1, self.last.status.2)
    }

    /// The number of different senders or recipients.
    pub(super) fn count(&self) -> usize {
        self.witnesses.len()
    }

    pub(super) fn problem(&self, kind: ProblemKind) -> ServerProblem {
        ServerProblem { kind, since: self.since, reply: self.last.to_string() }
    }
}
