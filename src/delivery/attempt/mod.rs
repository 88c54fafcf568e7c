//! An attempt to deliver a message to one server, and what its replies mean for each recipient.

mod message;
mod progress;
mod send;

use std::sync::Arc;
use std::time::Duration;

use crate::base::smtp::{Cause, Failure, Response, Stage};
use crate::base::system::clock::micros;
use crate::base::telemetry::delivery_log::Delays;
use crate::delivery::verdict::{Reason, Scope, Verdict, about_client};
use crate::spool::{EntryId, Outcome, Queued};

pub use message::LoadedMessage;
pub use progress::{NextStep, Progress};
pub use send::{ReturnPaths, send, send_separately};

/// An attempt to deliver a message to the recipients at one destination.
#[derive(Clone)]
pub struct Attempt {
    /// The queue ID.
    pub id: EntryId,
    pub message: Arc<LoadedMessage>,
    /// The server, as `name[ip]:port`; `None` if none was reached.
    pub relay: Option<Arc<str>>,
    /// The server sends DSNs itself (RFC 3461).
    pub offers_dsn: bool,
    /// How long each step took.
    pub delays: Delays,
}

impl Attempt {
    /// A result without an attempt, for a message of this age.
    pub fn without_server(id: EntryId, message: Arc<LoadedMessage>, age: Duration) -> Self {
        let delays = Delays { due_us: micros(age), ..Delays::default() };
        Self { id, message, relay: None, offers_dsn: false, delays }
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
    /// The original client may be the reason, so the result shows nothing about the server.
    pub is_about_client: bool,
}

impl RecipientResult {
    /// A result whose sender has not been notified.
    pub fn new(recipient: u32, verdict: Verdict) -> Self {
        Self { recipient, verdict, no_bounce: None, is_about_client: false }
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
    pub fn is_unconfirmed(&self) -> bool {
        matches!(self.verdict, Verdict::Retry { scope: Scope::Unconfirmed, .. })
    }

    /// The server deferred this recipient, and may accept others.
    fn is_deferred(&self) -> bool {
        matches!(self.verdict, Verdict::Retry { scope: Scope::Recipient, .. })
    }

    /// The last attempt failed: there will not be another one.
    pub fn expire(&mut self) {
        if let Verdict::Retry { failure, .. } = &self.verdict {
            self.verdict = Verdict::Fail { reason: Reason::Expired, failure: failure.clone() };
        }
    }
}

/// The replies to one attempt.
pub struct AttemptResults {
    /// The recipients that the server replied to.
    pub results: Vec<RecipientResult>,
    /// Recipients that the server was not asked about.
    pub untried: Vec<u32>,
    /// Untried recipients need not wait, even if none of `results` is final.
    pub has_progress: bool,
    /// The attempt was to go on, but got no connection. What the replies show about their server
    /// has been recorded.
    pub is_interrupted: bool,
    /// Some reply shows that the server works. A deferral of the whole message does not: the cause
    /// may be the message or the server.
    pub shows_working_server: bool,
    /// The server closed the connection at a recipient, and may accept others on a new one.
    pub has_hung_up: bool,
    /// The reply of a server that rejects all mail for the domain: other messages for it wait.
    pub error: Option<Failure>,
    /// Messages that a local delivery wrote, to be queued once the results are recorded.
    pub generated: Vec<Queued>,
}

impl AttemptResults {
    /// No replies yet.
    pub fn none(recipients: &[u32]) -> Self {
        Self {
            results: Vec::new(),
            untried: recipients.to_vec(),
            has_progress: false,
            is_interrupted: false,
            shows_working_server: false,
            has_hung_up: false,
            error: None,
            generated: Vec::new(),
        }
    }

    /// The same verdict for all recipients.
    pub fn same(recipients: &[u32], verdict: &Verdict) -> Self {
        let result = |recipient: &u32| RecipientResult::new(*recipient, verdict.clone());
        Self { results: recipients.iter().map(result).collect(), ..Self::none(&[]) }
    }

    /// Consider the last attempt for each recipient.
    pub fn consider_last(&mut self, message: &LoadedMessage) {
        for result in self.results.iter_mut().filter(|result| result.is_unconfirmed()) {
            result.verdict = result.verdict.clone().after(message.last_failure(result.recipient));
        }
    }

    /// Add what earlier servers replied about recipients that have no result here. `earlier` has no
    /// final results.
    pub fn merge(&mut self, earlier: AttemptResults) {
        for earlier in earlier.results {
            let recipient = earlier.recipient;
            if let Some(result) = self.results.iter_mut().find(|r| r.recipient == recipient) {
                result.verdict = earlier.verdict.then(result.verdict.clone());
                result.is_about_client |= earlier.is_about_client;
            } else {
                self.untried.retain(|untried| *untried != recipient);
                self.results.push(earlier);
            }
        }
        self.has_progress |= earlier.has_progress;
    }

    /// Whether the server rejects this relay instead of the message.
    fn rejects_relay(&self) -> bool {
        self.results.iter().any(|result| {
            matches!(
                result.verdict,
                Verdict::Retry { scope: Scope::Relay | Scope::Authentication, .. }
            )
        })
    }

    /// A server that could not be reached may support what the others do not.
    pub fn with_unreachable_server(mut self, is_unreachable: bool) -> Self {
        for result in self.results.iter_mut().filter(|_| is_unreachable) {
            if let Verdict::Fail { reason: Reason::Unsupported, failure } = &result.verdict {
                result.verdict = Verdict::Retry { scope: Scope::Message, failure: failure.clone() };
            }
        }
        self
    }

    /// `is_introduced`: the server sees the original client.
    fn add(&mut self, recipient: u32, response: Response, is_introduced: bool) {
        let (verdict, is_about_client) = match response {
            Response::NotTried => return self.untried.push(recipient),
            Response::Accepted { reply, .. } => (Verdict::Delivered { reply }, false),
            Response::Failed(failure) => {
                match is_introduced.then(|| about_client(&failure)).flatten() {
                    Some(verdict) => (verdict, true),
                    None => (Verdict::from(failure), false),
                }
            }
        };
        self.shows_working_server |= is_about_client || shows_working_server(&verdict);
        // After a timeout the others wait for the next attempt, since each could take as long.
        self.has_hung_up |= verdict.failure().is_some_and(|failure| {
            failure.stage == Stage::Rcpt
                && failure.ends_connection()
                && failure.cause != Cause::Timeout
        });
        let result = RecipientResult::new(recipient, verdict);
        self.results.push(RecipientResult { is_about_client, ..result });
    }

    fn has_delivered(&self) -> bool {
        self.results.iter().any(RecipientResult::is_delivered)
    }
}

fn shows_working_server(verdict: &Verdict) -> bool {
    let is_unclear = match verdict {
        // A server that rejects one sender for SPF or DMARC accepts others.
        Verdict::Retry { scope, .. } => !matches!(scope, Scope::Recipient | Scope::Authentication),
        Verdict::Fail { reason, .. } => *reason == Reason::Unclear,
        Verdict::Delivered { .. } => false,
    };
    verdict.failure().is_none_or(|failure| failure.reply.is_some()) && !is_unclear
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::smtp::Reply;

    /// Rejections at RCPT, and positive replies to the final dot. `untried`: the recipients that
    /// the server was not asked about.
    pub(super) fn replies(codes: &[u16], untried: &[u32]) -> AttemptResults {
        let mut replies = AttemptResults::none(untried);
        for (recipient, code) in (0..).zip(codes) {
            let reply = Reply { code: *code, enhanced: None, lines: vec!["text".to_owned()] };
            let stage = if *code < 400 { Stage::FinalDot } else { Stage::Rcpt };
            replies.add(recipient, Response::reply(stage, reply), false);
        }
        replies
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
