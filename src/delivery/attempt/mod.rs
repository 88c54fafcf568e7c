//! An attempt to deliver a message, and its result for each recipient.

mod form;
mod message;
mod progress;
mod send;

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Cause, Failure, Reply, Response, Stage};
use mxfleet_base::system::clock::micros;
use mxfleet_base::telemetry::delivery_log::Delays;
use mxfleet_spool::{EntryId, Outcome, Queued};

use crate::health::Standing;
use crate::verdict::{Control, FailureContext, Scope, Verdict, judge};

pub use form::Form;
pub use message::LoadedMessage;
pub use progress::{NextStep, Progress};
pub(crate) use send::plan;
pub use send::{ReturnPaths, send};

/// An attempt to deliver a message to the recipients at one destination.
#[derive(Clone)]
pub struct Attempt {
    /// The queue ID.
    pub id: EntryId,
    pub message: Arc<LoadedMessage>,
    /// The server, as `name[ip]:port`; `None` if none was reached.
    pub relay: Option<Arc<str>>,
    /// The customer's domain, if one of its servers was asked about mail from a client.
    pub domain: Option<Arc<str>>,
    /// The server sends DSNs itself (RFC 3461).
    pub offers_dsn: bool,
    /// The server is the smarthost.
    pub is_smarthost: bool,
    /// What was known about the server before it was asked. A delivery on another connection
    /// meanwhile may follow a repair that came too late for this attempt.
    pub(crate) standing: Standing,
    /// What the server did with the control envelope.
    pub control: Option<Control>,
    /// How long each step took.
    pub delays: Delays,
}

impl Attempt {
    /// A result without an attempt, for a message of this age.
    pub(crate) fn without_server(id: EntryId, message: Arc<LoadedMessage>, age: Duration) -> Self {
        let delays = Delays { due_us: micros(age), ..Delays::default() };
        Self {
            id,
            message,
            relay: None,
            domain: None,
            offers_dsn: false,
            is_smarthost: false,
            standing: Standing::default(),
            control: None,
            delays,
        }
    }
}

/// The result of an attempt for one recipient.
#[derive(Debug, Clone)]
pub struct RecipientResult {
    /// The recipient's index in the envelope.
    pub recipient: u32,
    /// What the reply means.
    pub verdict: Verdict,
    /// Why the sender receives no bounce, if delivery failed.
    pub no_bounce: Option<&'static str>,
}

impl RecipientResult {
    /// A result whose sender has not been notified.
    pub fn new(recipient: u32, verdict: Verdict) -> Self {
        Self { recipient, verdict, no_bounce: None }
    }

    /// The final outcome; `None` if there will be another attempt.
    pub fn outcome(&self) -> Option<Outcome> {
        match (&self.verdict, self.no_bounce) {
            (Verdict::Delivered { .. }, _) => Some(Outcome::Delivered),
            (Verdict::Fail { .. }, None) => Some(Outcome::Failed),
            (Verdict::Fail { .. }, Some(_)) => Some(Outcome::Suppressed),
            (Verdict::Retry { .. }, _) => None,
        }
    }

    /// The server accepted the message.
    pub fn is_delivered(&self) -> bool {
        matches!(self.verdict, Verdict::Delivered { .. })
    }

    /// The server received the message and did not confirm it.
    pub(crate) fn is_unconfirmed(&self) -> bool {
        self.verdict.scope() == Some(Scope::Unconfirmed)
    }

    /// The server deferred this recipient, and may accept others.
    fn is_deferred(&self) -> bool {
        self.verdict.failure().is_some_and(|failure| {
            let is_transient = failure.reply.as_ref().is_some_and(Reply::is_transient);
            failure.stage == Stage::Rcpt && is_transient && !failure.ends_connection()
        })
    }

    /// The server closed the connection, and may accept other recipients on a new one.
    fn is_hang_up(&self) -> bool {
        self.verdict.failure().is_some_and(Failure::ends_connection)
    }

    /// Whether the other recipients wait for the next attempt: the server turns this relay away, or
    /// each of them could take as long as this timeout.
    fn stops_others(&self, control: Option<Control>) -> bool {
        let is_timeout = self.verdict.failure().is_some_and(|it| it.cause == Cause::Timeout);
        is_timeout
            || (self.verdict.scope() == Some(Scope::Relay) && control == Some(Control::Refused))
    }
}

/// The results of an attempt so far.
#[derive(Default)]
pub struct AttemptResults {
    /// The recipients that a server was asked about.
    pub results: Vec<RecipientResult>,
    /// The others.
    pub untried: Vec<u32>,
    /// Untried recipients need not wait, even if none of `results` is final.
    pub has_progress: bool,
    /// The attempt was to go on, but got no connection. The schedule knows already that the server
    /// of the last transaction works.
    pub is_interrupted: bool,
    /// Each of the untried mailboxes needs a transaction of its own.
    pub is_separate: bool,
    /// Messages that a local delivery wrote, to be queued once the results are recorded.
    pub generated: Vec<Queued>,
}

impl AttemptResults {
    /// Judge the responses of one server, with the facts about each recipient.
    pub fn judge(
        responses: Vec<(u32, Response)>,
        facts: impl Fn(u32, &Failure) -> FailureContext,
    ) -> Self {
        let mut judged = Self::default();
        for (recipient, response) in responses {
            let verdict = match response {
                Response::Accepted { reply, .. } => Verdict::Delivered { reply },
                Response::Failed(failure) => {
                    let facts = facts(recipient, &failure);
                    judge(failure, &facts)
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

    /// The same verdict for all recipients.
    pub fn same(recipients: &[u32], verdict: &Verdict) -> Self {
        let result = |recipient: &u32| RecipientResult::new(*recipient, verdict.clone());
        Self { results: recipients.iter().map(result).collect(), ..Self::default() }
    }

    /// Add the deferrals of earlier transactions for recipients that have no result here.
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
            Response::reply(stage, Reply::plain(*code, "text"))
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
