//! Asks milters about each recipient and about the message, as Postfix and Sendmail do.
//!
//! The dialog begins at the first recipient that our own checks accept, because most transactions
//! have none, and only the recipient's domain decides whether mail is filtered.

mod answer;
mod dialog;
mod opening;
mod packet;
mod pool;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use mxfleet_base::smtp::{Enhanced, Recipient, Reply};
use mxfleet_state::State;

pub(super) use self::answer::Modifications;
use self::answer::Stop;
use self::dialog::Dialog;
pub use self::opening::ConnectionInfo;
use self::opening::MacroContext;
pub(super) use self::opening::SessionInfo;
pub(super) use self::pool::Milter;
use self::pool::Ticket;
use super::breaker::{CheckResult, Failure};
use super::envelope;
use super::error::FilterError;
use super::text::Text;

/// The state of one milter during one SMTP transaction.
pub(super) struct Session {
    milter: Arc<Milter>,
    /// The handle of the idle milter connection that has seen all recipients so far.
    ticket: Option<Ticket>,
    /// Whether a recipient has been accepted, which a new milter connection would not know about.
    has_recipients: bool,
    /// What the milter has decided about the whole transaction.
    verdict: Option<Verdict>,
    /// Whether the current request has reached the milter.
    is_reached: bool,
}

/// A milter's final decision about a recipient or a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Verdict {
    Accept,
    /// The milter rejects or defers with this reply.
    Refuse(Reply),
}

/// A complete message with everything that a milter needs to check it.
pub(super) struct Request<'a, 't> {
    pub(super) state: &'a State,
    pub(super) opening: &'a SessionInfo,
    /// The message's queue ID, which the milter gets as the macro `i`.
    pub(super) id: &'a str,
    /// The recipients that were accepted at RCPT.
    pub(super) recipients: &'a [Recipient],
    pub(super) text: &'a mut Text<'t>,
    /// Receives the changes that the milter makes to the message.
    pub(super) ending: &'a mut Modifications,
}

/// Checks that the milter at `address` accepts a connection and negotiates.
pub(super) async fn test(address: &str) -> Result<(), FilterError> {
    Dialog::open(address).await.map(drop)
}

/// Parses a milter's end-of-message answer from bytes in memory, for fuzzing.
pub(super) fn read_answer(mut packets: &[u8], ending: &mut Modifications) -> Option<Verdict> {
    verdict(answer::read(&mut packets, Some(ending), false).now_or_never()?.map(drop)).ok()
}

impl Session {
    pub(super) fn new(milter: Arc<Milter>) -> Self {
        Self { milter, ticket: None, has_recipients: false, verdict: None, is_reached: false }
    }

    /// Asks the milter about a recipient. A verdict about the client or the sender applies to every
    /// recipient.
    pub(super) async fn check_recipient(
        &mut self,
        opening: &SessionInfo,
        to: &Recipient,
        within: Duration,
    ) -> Result<Verdict, Failure> {
        if let Some(verdict) = &self.verdict {
            return Ok(verdict.clone());
        }
        let milter = Arc::clone(&self.milter);
        // If the milter is not asked, the dialog misses a recipient and must not be used again.
        let ticket = self.ticket.take();
        let ask = self.ask_recipient(ticket, opening, to);
        let result = milter.breaker.run(within, || milter.test(), ask).await;
        self.has_recipients |= matches!(result, Ok(Verdict::Accept) | Err(Failure::Down));
        self.record_result(result)
    }

    /// Asks the milter about the complete message, unless it has already decided the transaction.
    pub(super) async fn check_message(
        &mut self,
        request: Request<'_, '_>,
        within: Duration,
    ) -> Result<Verdict, Failure> {
        let milter = Arc::clone(&self.milter);
        let result = match self.verdict.clone() {
            Some(verdict) => Ok(verdict),
            None => {
                let ask = self.ask_message(request);
                milter.breaker.run(within, || milter.test(), ask).await
            }
        };
        if result == Ok(Verdict::Accept) {
            milter.breaker.count(CheckResult::Accept);
        }
        self.record_result(result)
    }

    /// Asks the milter about a test message, even if the milter is suspended. The result is not
    /// counted.
    pub(super) async fn check_sample(
        mut self,
        request: Request<'_, '_>,
    ) -> Result<Verdict, FilterError> {
        self.ask_message(request).await
    }

    /// Counts a refusal in the metrics. If the milter went down after the request reached it,
    /// blames the message, which may have crashed the milter.
    fn record_result(&mut self, result: Result<Verdict, Failure>) -> Result<Verdict, Failure> {
        if let Ok(Verdict::Refuse(reply)) = &result {
            let result =
                if reply.is_transient() { CheckResult::Defer } else { CheckResult::Reject };
            self.milter.breaker.count(result);
        }
        match (result, std::mem::take(&mut self.is_reached)) {
            (Err(Failure::Down), true) => Err(Failure::Message("it stopped working")),
            (result, _) => result,
        }
    }

    async fn ask_recipient(
        &mut self,
        ticket: Option<Ticket>,
        opening: &SessionInfo,
        to: &Recipient,
    ) -> Result<Verdict, FilterError> {
        let milter = Arc::clone(&self.milter);
        let _turn = milter.acquire(opening.link.client.ip()).await;
        let (mut dialog, is_new) = self.connect(ticket).await?;
        if is_new && let Err(stop) = dialog.begin(opening).await {
            return Ok(self.verdict.insert(verdict(Err(stop))?).clone());
        }
        let answer = dialog.send_recipient(opening, to).await;
        if matches!(answer, Err(Stop::Accept)) {
            return Ok(self.verdict.insert(Verdict::Accept).clone());
        }
        let verdict = verdict(answer)?;
        // A new connection that missed earlier recipients is not kept. Replaying them at each RCPT
        // would take quadratic time.
        if !(is_new && self.has_recipients) {
            self.ticket = Some(milter.keep(dialog));
        }
        Ok(verdict)
    }

    async fn ask_message(&mut self, request: Request<'_, '_>) -> Result<Verdict, FilterError> {
        let Request { state, opening, id, recipients, text, ending } = request;
        let milter = Arc::clone(&self.milter);
        let _turn = milter.acquire(opening.link.client.ip()).await;
        let ticket = self.ticket.take();
        let (mut dialog, is_new) = self.connect(ticket).await?;
        if is_new && let Err(stop) = replay(&mut dialog, opening, recipients).await {
            return verdict(Err(stop));
        }
        let context = MacroContext { opening, recipient: None, id: Some(id) };
        let verdict = verdict(dialog.send_message(context, text, ending).await)?;
        if verdict == Verdict::Accept {
            envelope::check(&ending.changes.envelope, state)?;
        }
        Ok(verdict)
    }

    /// Returns the connection that `ticket` has kept, or opens one. The flag is `true` for a new
    /// connection.
    async fn connect(&mut self, ticket: Option<Ticket>) -> Result<(Dialog, bool), FilterError> {
        let found = match ticket.and_then(Ticket::redeem) {
            Some(dialog) => (dialog, false),
            None => (self.milter.open().await?, true),
        };
        self.is_reached = true;
        Ok(found)
    }
}

/// Replays a transaction whose recipients are already accepted on a new milter connection.
async fn replay(
    dialog: &mut Dialog,
    opening: &SessionInfo,
    recipients: &[Recipient],
) -> Result<(), Stop> {
    dialog.begin(opening).await?;
    for to in recipients {
        dialog.send_recipient(opening, to).await.map_err(|stop| match stop {
            // The message is deferred, because one reply must serve all recipients. At the next
            // attempt, each recipient gets its own reply.
            Stop::Refuse(_) if recipients.len() > 1 => {
                let why = "a filter no longer accepts one of the recipients, try again later";
                Stop::Refuse(Reply::new(451, Enhanced(4, 7, 1), why))
            }
            stop => stop,
        })?;
    }
    Ok(())
}

fn verdict(answer: Result<(), Stop>) -> Result<Verdict, FilterError> {
    match answer {
        Ok(()) | Err(Stop::Accept) => Ok(Verdict::Accept),
        Err(Stop::Refuse(reply)) => Ok(Verdict::Refuse(reply)),
        Err(Stop::Error(error)) => Err(error),
    }
}
