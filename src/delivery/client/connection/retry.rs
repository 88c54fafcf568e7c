//! Retries a transaction with workarounds if a server does not work as it announces.

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Reply, Response, Stage};
use mxfleet_base::system::clock;
use mxfleet_state::TlsPolicy;
use mxfleet_state::domains::Extension::{Dsn, Pipelining, StartTls};

use super::Connection;
use crate::client::Text;
use crate::client::commands::{self, Request};
use crate::client::connect::NO_OBSERVER;
use crate::client::dialog::{EndState, StartState};
use crate::client::workarounds::{FailedTransaction, is_about_parameters, needs_tls, suggest};
use crate::health::Workarounds;

/// The most transactions in which one message is tried with different workarounds.
const TRIES_MAX: u32 = 4;

/// The retries and workarounds that were tried for one message.
#[derive(Default)]
struct Tries {
    count: u32,
    /// The workarounds that were last suggested. The connection may use others, if the server made
    /// the client fall back.
    suggested: Option<Workarounds>,
    /// The number of messages that the server took on the previous connection, if that may be its
    /// limit.
    transactions: Option<u32>,
}

impl Connection {
    /// Runs a transaction, which is a callout if there is no text. Retries at once if the server
    /// may accept the message with a workaround, and cannot have received the text.
    pub(super) async fn transact(
        &mut self,
        request: Request<'_>,
        mut text: Option<Text>,
    ) -> Vec<Response> {
        let (is_callout, count) = (text.is_none(), request.recipients.len());
        let mut tries = Tries::default();
        loop {
            tries.count += 1;
            if let Err(failure) = self.forward_client(&request.envelope.origin).await {
                (self.closed, self.before) = (true, StartState::Kept);
                return vec![Response::Failed(failure); count];
            }
            let mut responses = self.attempt(request, is_callout, &mut text).await;
            let was_sent = !is_callout && text.is_none();
            if was_sent {
                self.postpone_rejected_parameters(request, &mut responses);
                self.suspect_tls(&mut responses);
            } else if tries.count < TRIES_MAX
                && self.reconnect_for_retry(request, &mut responses, &mut tries).await
            {
                continue;
            }
            self.learn_workarounds(&responses, tries.transactions);
            if self.ending == EndState::ClosedAt(0) {
                // The server has hung up at the first recipient. That recipient may be the cause,
                // and must not stop the mail for the others.
                responses.iter_mut().skip(1).for_each(|other| *other = Response::NotTried);
            }
            if let Some(why) = &self.no_tls {
                failures(&mut responses).for_each(|failure| defer_if_tls_needed(failure, why));
            }
            return responses;
        }
    }

    /// Opens a new connection if the server may accept the message there, perhaps with a
    /// workaround. Returns whether the transaction should be repeated.
    async fn reconnect_for_retry(
        &mut self,
        request: Request<'_>,
        responses: &mut [Response],
        tries: &mut Tries,
    ) -> bool {
        tries.transactions = None;
        if let EndState::ClosedAt(accepted @ 1..) = self.ending {
            // Some servers hang up at one recipient too many. The others follow in the next
            // transaction.
            let asked = self.capabilities.recipients_max.unwrap_or(usize::MAX);
            let half = asked.min(request.recipients.len()) / 2;
            let is_open = self.reopen(self.workarounds).await;
            self.capabilities.recipients_max = Some(half.clamp(1, accepted));
            return is_open;
        }
        let suggested = self.suggest_workarounds(request, responses);
        let next = match suggested.filter(|_| suggested != tries.suggested) {
            Some(next) => *tries.suggested.insert(next),
            None if self.may_be_at_message_limit(responses) => {
                tries.transactions = Some(self.transactions - 1);
                self.workarounds
            }
            None => return false,
        };
        let is_open = self.reopen(next).await;
        if !is_open {
            failures(responses).for_each(defer);
        }
        is_open
    }

    /// Returns whether a refusal may be about this connection instead of the message. Servers limit
    /// the messages on one connection, and reject the next message with various replies.
    fn may_be_at_message_limit(&self, responses: &[Response]) -> bool {
        let may_be = |failure: &Failure| match &failure.reply {
            Some(reply) if failure.stage == Stage::Rcpt => {
                reply.is_transient() && !is_about_mailbox(failure.stage, reply)
            }
            Some(reply) => reply.code >= 400,
            None => failure.cause.is_broken(),
        };
        match self.ending {
            EndState::Confused | EndState::OutOfStep => self.transactions > 1,
            _ => self.has_delivered && responses.iter().filter_map(Response::failure).any(may_be),
        }
    }

    /// Returns other workarounds with which the server may accept the message.
    fn suggest_workarounds(
        &self,
        request: Request<'_>,
        responses: &[Response],
    ) -> Option<Workarounds> {
        match self.ending {
            EndState::Confused if !self.workarounds.resets => {
                return Some(Workarounds { resets: true, ..self.workarounds });
            }
            // Replies that are out of step in the first transaction need a workaround, because no
            // late reply to a previous message can be the cause.
            EndState::OutOfStep if self.transactions <= 1 => {
                let next = Workarounds { waits: true, ..self.workarounds.without(Pipelining) };
                return (next != self.workarounds).then_some(next);
            }
            EndState::Confused | EndState::OutOfStep => return None,
            _ => {}
        }
        let failure = responses.iter().find(|one| **one != Response::NotTried)?.failure()?;
        // The other recipients must not lose encryption because the server hangs up at one
        // recipient.
        let may_be_recipient = failure.stage >= Stage::Rcpt && request.recipients.len() > 1;
        suggest(&FailedTransaction {
            failure,
            parameters: commands::optional_parameters(&request, &self.capabilities, failure.stage),
            was_grouped: self.capabilities.pipelining,
            is_first: self.transactions <= 1,
            may_drop_tls: self.may_drop_tls() && !may_be_recipient,
            workarounds: self.workarounds,
        })
    }

    /// Returns whether the connection is encrypted although TLS is optional for this hop.
    fn may_drop_tls(&self) -> bool {
        let is_optional = self.hop.tls == TlsPolicy::Opportunistic && !self.hop.has_implicit_tls();
        is_optional && self.wire.socket().tls_version().is_some()
    }

    /// Notes for the next attempt that TLS may be why the connection broke after the text had
    /// begun.
    fn suspect_tls(&self, responses: &mut [Response]) {
        for failure in failures(responses) {
            let has_broken = matches!(failure.cause, Cause::Closed | Cause::Timeout);
            if has_broken && self.may_drop_tls() && self.ahead.sent.is_none() {
                failure.cause = Cause::BrokenOverTls;
            }
        }
    }

    /// Sends one message without TLS, if TLS is optional: see `suspect_tls`. Rejections before DATA
    /// do not count, because the server may require TLS. Returns `None` if the text was not sent;
    /// the connection is then encrypted again.
    pub(super) async fn try_plaintext(
        &mut self,
        request: Request<'_>,
        text: &mut Option<Text>,
    ) -> Option<Vec<Response>> {
        if !self.may_drop_tls() {
            return None;
        }
        let (usual, is_trial) = (self.workarounds, self.is_trial);
        if self.reopen(usual.without(StartTls)).await
            && self.forward_client(&request.envelope.origin).await.is_ok()
        {
            let mut responses = self.attempt(request, false, text).await;
            if text.is_none() {
                for response in &mut responses {
                    if response.failure().is_some_and(|failure| failure.stage < Stage::Data) {
                        *response = Response::NotTried;
                    }
                }
                return Some(responses);
            }
        }
        self.reopen(usual).await;
        self.is_trial = is_trial;
        None
    }

    /// Replaces the connection by a new one with the workarounds `next`. Returns whether that has
    /// succeeded.
    async fn reopen(&mut self, next: Workarounds) -> bool {
        self.try_reopen(next).await.is_ok()
    }

    /// Replaces the connection by a new one with the workarounds `next`. After an `Err`, the
    /// connection is closed.
    pub(super) async fn try_reopen(&mut self, next: Workarounds) -> Result<(), Failure> {
        tracing::debug!(server = %self.hop.name, workarounds = %next, "trying again");
        self.closed = true;
        self.wire.close().await;
        let loses_tls = next.disables(StartTls) && !self.workarounds.disables(StartTls);
        let is_new = next.lasting() != self.workarounds.lasting();
        let (client, hop) = (self.client.clone(), self.hop.clone());
        let (was_trial, no_tls) = (self.is_trial, self.no_tls.clone());
        let introduced = self.introduced.clone();
        let ip = introduced.as_ref().map(|introduced| introduced.ip);
        let opened = client.open_with_fallbacks(&hop, next, ip, NO_OBSERVER).await?;
        *self = Self { introduced, ..Self::new(client, hop, opened) };
        self.is_trial |= was_trial || is_new;
        if loses_tls {
            self.no_tls = Some("the session failed after the TLS handshake".to_owned());
        } else if next.disables(StartTls) && self.no_tls.is_none() {
            self.no_tls = no_tls;
        }
        Ok(())
    }

    /// Gives the recipients that were rejected for their DSN parameters another transaction without
    /// parameters, after other recipients have received the message.
    fn postpone_rejected_parameters(&mut self, request: Request<'_>, responses: &mut [Response]) {
        if commands::optional_parameters(&request, &self.capabilities, Stage::Rcpt).is_empty() {
            return;
        }
        for response in responses {
            if let Response::Failed(Failure { stage: Stage::Rcpt, reply: Some(reply), .. }) =
                response
                && is_about_parameters(reply)
            {
                *response = Response::NotTried;
                self.capabilities.dsn = false;
                self.workarounds = self.workarounds.without(Dsn);
                self.is_trial = true;
            }
        }
    }

    /// Remembers new workarounds once the server replies to RCPT or later commands. `transactions`
    /// is the number of messages that the server took on the previous connection, if it refused
    /// this message there.
    fn learn_workarounds(&mut self, responses: &[Response], transactions: Option<u32>) {
        let is_delivered =
            |one: &Response| matches!(one, Response::Accepted { stage: Stage::FinalDot, .. });
        if responses.iter().any(is_delivered) {
            self.has_delivered = true;
            if transactions.is_some() {
                (self.workarounds.transactions_max, self.is_trial) = (transactions, true);
            }
        }
        let helped = |response: &Response| match response {
            Response::Accepted { .. } => true,
            Response::Failed(Failure { stage, reply: Some(reply), .. }) => {
                *stage >= Stage::Rcpt
                    && !matches!(reply.code, 421 | 500..=504 | 555)
                    && !needs_tls(reply)
            }
            Response::Failed(_) | Response::NotTried => false,
        };
        // Nothing is learned with XCLIENT or PROXY, because how the server treats one original
        // client shows nothing about others.
        if self.is_trial && !self.has_forwarded_client() && responses.iter().any(helped) {
            self.is_trial = false;
            let lasting = self.workarounds.lasting();
            if lasting == Workarounds::default() {
                return self.client.health.forget_workarounds(&self.hop.key());
            }
            self.client.health.learn(&self.hop.key(), lasting, clock::now());
            let relay = self.relay();
            tracing::info!(relay, "this server needs workarounds: {lasting}");
        }
    }
}

fn failures(responses: &mut [Response]) -> impl Iterator<Item = &mut Failure> {
    responses.iter_mut().filter_map(|response| match response {
        Response::Failed(failure) => Some(failure),
        Response::Accepted { .. } | Response::NotTried => None,
    })
}

/// Makes a rejection temporary, because the server may accept the message on a new connection,
/// which cannot be opened now.
fn defer(failure: &mut Failure) {
    let is_about_mailbox = |reply| is_about_mailbox(failure.stage, reply);
    if failure.status.0 == 5 && !failure.reply.as_ref().is_some_and(is_about_mailbox) {
        let why =
            format!("could not reconnect to try again; the first reply was: {}", failure.text);
        *failure = Failure::broken(failure.stage, Cause::Refused, why);
    }
}

/// Returns whether a reply to RCPT is about the address (X.1.X) or the mailbox (X.2.X).
fn is_about_mailbox(stage: Stage, reply: &Reply) -> bool {
    stage == Stage::Rcpt && matches!(reply.enhanced, Some(Enhanced(_, 1 | 2, _)))
}

/// Makes a rejection temporary if it results from TLS having failed for the reason `why`: the
/// server demands TLS, or lacks an extension that it may offer only with TLS.
fn defer_if_tls_needed(failure: &mut Failure, why: &str) {
    let (stage, cause) = match (&failure.reply, failure.cause, failure.status) {
        (Some(reply), _, _) if needs_tls(reply) => (Stage::StartTls, Cause::Tls),
        (None, Cause::Unsupported, Enhanced(5, 6, _)) => (failure.stage, Cause::Unsupported),
        _ => return,
    };
    let text = format!("{} (without encryption, because TLS failed: {why})", failure.text);
    *failure = Failure::new(stage, cause, Enhanced(4, 7, 5), text);
}
