//! Tries again in other ways if a server does not work as it announces.

use mxfleet_cluster::Extension::{Dsn, Pipelining, StartTls};
use mxfleet_cluster::TlsPolicy;

use super::Connection;
use crate::base::smtp::{Answer, Enhanced, Reply, Response, Stage};
use crate::base::system::clock;
use crate::delivery::client::Text;
use crate::delivery::client::commands::{self, Request};
use crate::delivery::client::connect::IGNORE;
use crate::delivery::client::dialog::{Before, Ending};
use crate::delivery::client::workarounds::{
    Tried, Workarounds, is_about_parameters, needs_tls, suggest,
};

/// The most attempts to send one message in other ways.
const TRIES_MAX: u32 = 4;
/// Follows the description of a connection that broke during or after the text, if TLS may be the
/// cause. The description is stored with the message, for the next attempt.
const OVER_TLS: &str = " over TLS";

/// Whether the text of an earlier result shows that TLS may have prevented the delivery.
pub fn broke_over_tls(result: &str) -> bool {
    !result.starts_with(|c: char| c.is_ascii_digit())
        && result.contains(&format!("{OVER_TLS} (at "))
}

/// What was tried for one message.
#[derive(Default)]
struct Tries {
    count: u32,
    /// The last suggestion. The server may have made the client fall back from it.
    suggested: Option<Workarounds>,
    /// The messages that the server accepted on the last connection, if it may limit them.
    transactions: Option<u32>,
}

impl Connection {
    /// Run a transaction. Without a text it is a callout. If the server may accept the message in
    /// another way, and cannot have received the text, try that at once.
    pub(super) async fn transact(
        &mut self,
        request: Request<'_>,
        mut text: Option<Text>,
    ) -> Vec<Response> {
        let (is_callout, count) = (text.is_none(), request.recipients.len());
        let mut tries = Tries::default();
        loop {
            tries.count += 1;
            if let Err(response) = self.introduce(&request.envelope.origin).await {
                (self.closed, self.before) = (true, Before::Kept);
                return vec![response; count];
            }
            let mut responses = self.attempt(request, is_callout, &mut text).await;
            let was_sent = !is_callout && text.is_none();
            if was_sent {
                self.postpone_rejected_parameters(request, &mut responses);
                self.suspect_tls(&mut responses);
            } else if tries.count < TRIES_MAX
                && self.try_again(request, &mut responses, &mut tries).await
            {
                continue;
            }
            self.learn(&responses, tries.transactions);
            if self.ending == Ending::ClosedAt(0) {
                // The cause may be this recipient, which must not stop the mail for the others.
                responses.iter_mut().skip(1).for_each(|other| other.answer = Answer::NotTried);
            }
            return match &self.no_tls {
                Some(why) => responses.into_iter().map(|one| over_tls(one, why)).collect(),
                None => responses,
            };
        }
    }

    /// Open a new connection if the server may accept the message in another way.
    async fn try_again(
        &mut self,
        request: Request<'_>,
        responses: &mut [Response],
        tries: &mut Tries,
    ) -> bool {
        tries.transactions = None;
        if let Ending::ClosedAt(accepted @ 1..) = self.ending {
            // Some servers hang up at one recipient too many. The others follow in the next
            // transaction.
            let asked = self.capabilities.recipients_max.unwrap_or(usize::MAX);
            let half = asked.min(request.recipients.len()) / 2;
            let is_open = self.reopen(self.workarounds).await;
            self.capabilities.recipients_max = Some(half.clamp(1, accepted));
            return is_open;
        }
        let suggested = self.suggestion(request, responses);
        let next = match suggested.filter(|_| suggested != tries.suggested) {
            Some(next) => *tries.suggested.insert(next),
            None if self.may_be_worn(responses) => {
                tries.transactions = Some(self.transactions - 1);
                self.workarounds
            }
            None => return false,
        };
        let is_open = self.reopen(next).await;
        if !is_open {
            responses.iter_mut().for_each(defer);
        }
        is_open
    }

    /// Whether a refusal may be about this connection instead of the message. Servers limit the
    /// messages on one connection, and reject the next one with various replies.
    fn may_be_worn(&self, responses: &[Response]) -> bool {
        let may_be = |response: &Response| match &response.answer {
            Answer::Broken(_) => true,
            Answer::Reply(reply) if response.stage == Stage::Rcpt => {
                reply.is_transient() && !is_about_mailbox(response.stage, reply)
            }
            Answer::Reply(reply) => reply.code >= 400,
            Answer::Unclear(_) | Answer::Unsupported { .. } | Answer::NotTried => false,
        };
        match self.ending {
            Ending::Confused | Ending::OutOfStep => self.transactions > 1,
            _ => self.has_delivered && responses.iter().any(may_be),
        }
    }

    /// Other ways in which the server may accept the message.
    fn suggestion(&self, request: Request<'_>, responses: &[Response]) -> Option<Workarounds> {
        match self.ending {
            Ending::Confused if !self.workarounds.resets => {
                return Some(Workarounds { resets: true, ..self.workarounds });
            }
            // A late reply to the previous message cannot disturb the first one on a connection.
            Ending::OutOfStep if self.transactions <= 1 => {
                let next = Workarounds { waits: true, ..self.workarounds.without(Pipelining) };
                return (next != self.workarounds).then_some(next);
            }
            Ending::Confused | Ending::OutOfStep => return None,
            _ => {}
        }
        let response = responses.iter().find(|response| response.answer != Answer::NotTried)?;
        // The other recipients must not lose encryption because the server hangs up at one.
        let may_be_recipient = response.stage >= Stage::Rcpt && request.recipients.len() > 1;
        suggest(&Tried {
            response,
            parameters: commands::parameters(&request, &self.capabilities, response.stage),
            was_grouped: self.capabilities.pipelining,
            is_first: self.transactions <= 1,
            may_drop_tls: self.may_drop_tls() && !may_be_recipient,
            did_tls_fail: self.no_tls.is_some(),
            workarounds: self.workarounds,
        })
    }

    /// Whether the connection is encrypted, and need not be.
    fn may_drop_tls(&self) -> bool {
        self.wire.socket().tls_version().is_some() && self.hop.tls == TlsPolicy::Opportunistic
    }

    /// Mention TLS if the connection broke after the text had begun, for the next attempt.
    fn suspect_tls(&self, responses: &mut [Response]) {
        for response in responses.iter_mut().filter(|_| self.may_drop_tls()) {
            if let Answer::Broken(why) = &mut response.answer {
                why.push_str(OVER_TLS);
            }
        }
    }

    /// Send one message without TLS, if that is optional: see [`broke_over_tls`]. Rejections do not
    /// count, because the server may require TLS. `None` if the text was not sent, and the
    /// connection is encrypted again.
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
            && self.introduce(&request.envelope.origin).await.is_ok()
        {
            let mut responses = self.attempt(request, false, text).await;
            if text.is_none() {
                self.workarounds.transactions_max = Some(1); // other mail keeps its encryption
                let rejected = responses.iter_mut().filter(|response| response.stage < Stage::Data);
                rejected.for_each(|response| response.answer = Answer::NotTried);
                return Some(responses);
            }
        }
        self.reopen(usual).await;
        self.is_trial = is_trial;
        None
    }

    /// Replace the connection by a new one with other workarounds.
    async fn reopen(&mut self, next: Workarounds) -> bool {
        self.try_reopen(next).await.is_ok()
    }

    /// The same; an `Err` is the reason why there is no new connection.
    pub(super) async fn try_reopen(&mut self, next: Workarounds) -> Result<(), Response> {
        tracing::debug!(server = %self.hop.name, workarounds = %next, "trying again");
        self.closed = true;
        self.wire.close().await;
        let loses_tls = next.lacks(StartTls) && !self.workarounds.lacks(StartTls);
        let is_new = next != self.workarounds;
        let (client, hop) = (self.client.clone(), self.hop.clone());
        let (was_trial, no_tls) = (self.is_trial, self.no_tls.clone());
        let introduced = self.introduced.clone();
        let ip = introduced.as_ref().map(|introduced| introduced.ip);
        let opened = Box::pin(client.open_any(&hop, next, ip, IGNORE)).await.inspect_err(|_| {
            // The server may only have been restarted, which is no reason to do without TLS.
            if loses_tls {
                client.known.forget(&hop);
            }
        })?;
        *self = Self { introduced, ..Self::new(client, hop, opened) };
        // One lost connection is no reason to do without TLS for longer.
        self.is_trial |= !loses_tls && (was_trial || is_new);
        if loses_tls {
            self.no_tls = Some("the session failed after the TLS handshake".to_owned());
        } else if next.lacks(StartTls) && self.no_tls.is_none() {
            self.no_tls = no_tls;
        }
        Ok(())
    }

    /// Some recipients were rejected because of their DSN parameters, and others have received the
    /// message. The rejected ones get another transaction without parameters.
    fn postpone_rejected_parameters(&mut self, request: Request<'_>, responses: &mut [Response]) {
        if commands::parameters(&request, &self.capabilities, Stage::Rcpt).is_empty() {
            return;
        }
        for response in responses.iter_mut().filter(|response| response.stage == Stage::Rcpt) {
            if matches!(&response.answer, Answer::Reply(reply) if is_about_parameters(reply)) {
                response.answer = Answer::NotTried;
                self.capabilities.dsn = false;
                self.workarounds = self.workarounds.without(Dsn);
                self.is_trial = true;
            }
        }
    }

    /// Remember new workarounds once the server replies to RCPT or later commands. `transactions`:
    /// the number that it took on the last connection, if it refused this one there.
    fn learn(&mut self, responses: &[Response], transactions: Option<u32>) {
        let is_delivered = |response: &Response| match &response.answer {
            Answer::Reply(reply) => response.stage == Stage::FinalDot && reply.is_positive(),
            _ => false,
        };
        if responses.iter().any(is_delivered) {
            self.has_delivered = true;
            if transactions.is_some() {
                (self.workarounds.transactions_max, self.is_trial) = (transactions, true);
            }
        }
        let helped = |response: &Response| match &response.answer {
            Answer::Reply(reply) => {
                response.stage >= Stage::Rcpt
                    && !matches!(reply.code, 421 | 500..=504 | 555)
                    && !needs_tls(reply)
            }
            _ => false,
        };
        // How the server treats one client shows nothing about others.
        if self.is_trial && !self.is_introduced() && responses.iter().any(helped) {
            self.is_trial = false;
            if self.workarounds == Workarounds::default() {
                return self.client.known.forget(&self.hop);
            }
            self.client.known.learn(&self.hop, self.workarounds, clock::now());
            let relay = self.relay();
            tracing::info!(relay, "this server needs workarounds: {}", self.workarounds);
        }
    }
}

/// Make a rejection temporary: the server may accept the message on a new connection, and has
/// refused one for now.
fn defer(response: &mut Response) {
    let may_change = match &response.answer {
        Answer::Reply(reply) => reply.is_permanent() && !is_about_mailbox(response.stage, reply),
        Answer::Unsupported { enhanced, .. } => enhanced.0 == 5,
        Answer::Broken(_) | Answer::Unclear(_) | Answer::NotTried => false,
    };
    if may_change {
        let why =
            format!("could not reconnect to try again; the first reply was: {}", response.answer);
        response.answer = Answer::Broken(why);
    }
}

/// Whether a reply to RCPT is about the address (X.1.X) or the mailbox (X.2.X).
fn is_about_mailbox(stage: Stage, reply: &Reply) -> bool {
    stage == Stage::Rcpt && matches!(reply.enhanced, Some(Enhanced(_, 1 | 2, _)))
}

/// The response of a server that may require TLS, after TLS failed for `why`. A rejection for lack
/// of TLS, or of an extension that the server may offer only with TLS, is temporary: with TLS the
/// server accepts the message.
fn over_tls(response: Response, why: &str) -> Response {
    let (stage, words) = match &response.answer {
        Answer::Reply(reply) if needs_tls(reply) => (Stage::StartTls, reply.to_string()),
        Answer::Unsupported { enhanced: Enhanced(5, 6, _), text } => (response.stage, text.clone()),
        _ => return response,
    };
    let text = format!("{words} (without encryption, because TLS failed: {why})");
    Response::unsupported(stage, Enhanced(4, 7, 5), text)
}
