//! An attempt to deliver a message, and its result for each recipient.

mod form;
mod message;
mod progress;
mod send;

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Cause, Failure, Reply, Response, Stage};
use mxfleet_base::system::clock::{micros, wall_us};
use mxfleet_base::telemetry::delivery_log::{Delays, Encryption};
use mxfleet_spool::{EntryId, Queued, RecipientOutcome};
use mxfleet_state::domains::Period;

use crate::verdict::{DeferralScope, FailureContext, Verdict, judge};

pub use form::MessageForm;
pub use message::LoadedMessage;
pub use progress::{NextStep, Progress};
pub(crate) use send::pipeline_envelope;
pub use send::{ReturnPaths, send};

/// An attempt to deliver a message to the recipients at one destination.
#[derive(Clone)]
pub struct Attempt {
    /// The queue ID of the message.
    pub id: EntryId,
    pub message: Arc<LoadedMessage>,
    /// The server, as `name[ip]:port`; `None` if none was reached.
    pub relay: Option<Arc<str>>,
    /// How the connection was encrypted; `None` if no server has answered for a recipient.
    pub encryption: Option<Arc<Encryption>>,
    /// The customer's domain whose route was used, if the mail came from a client.
    pub domain: Option<Period>,
    /// Whether the server sends DSNs itself (RFC 3461).
    pub offers_dsn: bool,
    /// How long each step of the attempt took.
    pub delays: Delays,
    /// When the attempt ended, in Unix microseconds.
    pub at_us: u64,
}

impl Attempt {
    /// Creates an attempt in which no server was contacted, for a message of this age.
    pub(crate) fn without_server(id: EntryId, message: Arc<LoadedMessage>, age: Duration) -> Self {
        let delays = Delays { due_us: micros(age), ..Delays::default() };
        Self {
            id,
            message,
            relay: None,
            encryption: None,
            domain: None,
            offers_dsn: false,
            delays,
            at_us: wall_us(),
        }
    }
}

/// The result of an attempt for one recipient.
#[derive(Debug, Clone)]
pub struct RecipientResult {
    /// The recipient's index in the envelope.
    pub recipient: u32,
    /// Whether the recipient is delivered, deferred or failed, with the reply or the reason.
    pub verdict: Verdict,
    /// Why the sender receives no bounce, if delivery failed.
    pub no_bounce: Option<&'static str>,
}

impl RecipientResult {
    /// Creates a result whose bounce, if one is due, is not suppressed.
    pub fn new(recipient: u32, verdict: Verdict) -> Self {
        Self { recipient, verdict, no_bounce: None }
    }

    /// Returns the final outcome for the recipient; `None` if there will be another attempt.
    pub fn outcome(&self) -> Option<RecipientOutcome> {
        match (&self.verdict, self.no_bounce) {
            (Verdict::Delivered { .. }, _) => Some(RecipientOutcome::Delivered),
            (Verdict::Fail { .. }, None) => Some(RecipientOutcome::Failed),
            (Verdict::Fail { .. }, Some(_)) => Some(RecipientOutcome::Suppressed),
            (Verdict::Retry { .. }, _) => None,
        }
    }

    /// Returns whether the server accepted the message for this recipient.
    pub fn is_delivered(&self) -> bool {
        matches!(self.verdict, Verdict::Delivered { .. })
    }

    /// Returns whether the server received the whole message, but did not confirm it.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.verdict.scope() == Some(DeferralScope::Unconfirmed)
    }

    /// Returns whether the server deferred this recipient at RCPT, and may accept others.
    fn is_deferred(&self) -> bool {
        self.verdict.failure().is_some_and(|failure| {
            let is_transient = failure.reply.as_ref().is_some_and(Reply::is_transient);
            failure.stage == Stage::Rcpt && is_transient && !failure.ends_connection()
        })
    }

    /// Returns whether the server closed the connection. It may accept other recipients on a new
    /// connection.
    fn is_hang_up(&self) -> bool {
        self.verdict.failure().is_some_and(Failure::ends_connection)
    }

    /// Returns whether the other recipients must wait for the next attempt, because the server has
    /// timed out and could do so for each of them.
    fn stops_others(&self) -> bool {
        self.verdict.failure().is_some_and(|failure| failure.cause == Cause::Timeout)
    }
}

/// The results of an attempt so far.
#[derive(Default)]
pub struct AttemptResults {
    /// The results for the recipients that a server was asked about.
    pub results: Vec<RecipientResult>,
    /// The indexes in the envelope of the recipients that no server was asked about.
    pub untried: Vec<u32>,
    /// Whether the untried recipients can be tried without a wait, even if none of `results` is
    /// final.
    pub has_progress: bool,
    /// Whether the attempt should have continued, but got no new connection. The schedule knows
    /// already that the server of the last transaction works.
    pub is_interrupted: bool,
    /// Whether each of the untried mailboxes needs a transaction of its own.
    pub is_separate: bool,
    /// Messages that a local delivery wrote, to be queued once the results are recorded.
    pub generated: Vec<Queued>,
}

impl AttemptResults {
    /// Turns the responses of one server into verdicts. `facts` supplies the context for each
    /// failed recipient.
    pub fn judge(
        responses: Vec<(u32, Response)>,
        facts: impl Fn(u32, &Failure) -> FailureContext,
    ) -> Self {
        let mut judged = Self::default();
        // One reply may apply to a thousand recipients, so equal cases are judged only once.
        let mut precedents: Vec<(FailureContext, Failure, Verdict)> = Vec::new();
        for (recipient, response) in responses {
            let verdict = match response {
                Response::Accepted { reply, .. } => Verdict::Delivered { reply },
                Response::Failed(failure) => {
                    let facts = facts(recipient, &failure);
                    precedents.retain(|(_, known, _)| *known == failure);
                    match precedents.iter().find(|(known, ..)| *known == facts) {
                        Some((.., verdict)) => verdict.clone(),
                        None => {
                            let verdict = judge(failure.clone(), &facts);
                            precedents.push((facts, failure, verdict.clone()));
                            verdict
                        }
                    }
                }
                Response::NotTried => {
                    judged.untried.push(recipient);
                    continue;
                }
            };
            judged.results.push(RecipientResult::new(recipient, verdict));
        }
        judged
    }

    /// Creates results that give all `recipients` the same verdict.
    pub fn with_verdict(recipients: &[u32], verdict: &Verdict) -> Self {
        let result = |recipient: &u32| RecipientResult::new(*recipient, verdict.clone());
        Self { results: recipients.iter().map(result).collect(), ..Self::default() }
    }

    /// Adds the deferrals of earlier transactions for recipients that have no result in `self`.
    pub fn merge(&mut self, earlier: Self) {
        for earlier in earlier.results {
            if !self.results.iter().any(|result| result.recipient == earlier.recipient) {
                self.untried.retain(|untried| *untried != earlier.recipient);
                self.results.push(earlier);
            }
        }
        self.has_progress |= earlier.has_progress;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Rejections at RCPT, and positive replies to the final dot. `untried`: the recipients that
    /// the server was not asked about.
    pub(super) fn replies(codes: &[u16], untried: &[u32]) -> AttemptResults {
        let response = |code: &u16| {
            let stage = if *code < 400 { Stage::FinalDot } else { Stage::Rcpt };
            Response::from_reply(stage, Reply::plain(*code, "text"))
        };
        let untried = untried.iter().map(|recipient| (*recipient, Response::NotTried));
        AttemptResults::judge(
            (0..).zip(codes.iter().map(response)).chain(untried).collect(),
            |_, _| FailureContext::NONE,
        )
    }

    #[test]
    fn replies_of_earlier_servers_count_for_recipients_that_were_not_asked_again() {
        let mut last = replies(&[250], &[1, 2]);
        let mut earlier = replies(&[451, 450], &[2]);
        earlier.results.remove(0);
        last.merge(earlier);
        assert_eq!((last.results.len(), last.untried.as_slice()), (2, &[2][..]));
        assert_eq!(last.results[1].verdict.text(), "450 text");
    }
}
