//! A connection that delivers one message after the other.

mod ahead;
mod exchange;
mod introduce;
mod retry;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::{Address, Envelope, Failure, Response};
use mxfleet_base::telemetry::delivery_log::Encryption;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::TlsPolicy;

use self::ahead::SendAhead;
use super::capabilities::Capabilities;
use super::commands::Request;
use super::connect::{NO_OBSERVER, Opened};
use super::dialog::{EndState, StartState, Transaction};
use super::introduce::{ForwardedClient, require_xclient};
use super::wire::Wire;
use super::{Client, Hop, OutgoingMessage, Text};
use crate::health::Workarounds;
use crate::verdict::HopRole;

/// An open connection to one server.
#[derive(Debug)]
pub struct Connection {
    wire: Wire,
    client: Client,
    hop: Hop,
    capabilities: Capabilities,
    limits: Arc<Limits>,
    workarounds: Workarounds,
    /// Whether the workarounds are new, and not yet proven to help.
    is_trial: bool,
    before: StartState,
    ahead: SendAhead,
    transactions: u32,
    /// The number of commands that the server has rejected or deferred on this connection.
    refusals: usize,
    closed: bool,
    /// Whether the server has accepted a message on this connection.
    has_delivered: bool,
    /// How the last transaction ended.
    ending: EndState,
    /// The original client that the server sees on this connection, through XCLIENT or the PROXY
    /// protocol.
    introduced: Option<ForwardedClient>,
    has_sent_xclient: bool,
    encryption: Arc<Encryption>,
    /// Why the connection is not encrypted although the server offers TLS.
    no_tls: Option<String>,
    /// A buffer for commands, kept to avoid allocations.
    out: Vec<u8>,
    _counted: ConnectionGaugeGuard,
}

impl Client {
    /// Connects to a hop, with the workarounds that its server needs.
    ///
    /// # Errors
    ///
    /// Fails if the server cannot be reached, rejects the greeting or the login, is a host of the
    /// fleet, or lacks the TLS or XCLIENT that the hop requires. The failure applies to every
    /// recipient of the message.
    pub async fn connect(&self, hop: &Hop) -> Result<Connection, Failure> {
        self.health.load_workarounds().await;
        let verified = self.login_for(hop).map(|_| Hop { tls: TlsPolicy::Require, ..hop.clone() });
        let hop = verified.as_ref().unwrap_or(hop);
        let opening = self.open_with_fallbacks(hop, self.known_workarounds(hop), None, NO_OBSERVER);
        let connection = Connection::new(self.clone(), hop.clone(), opening.await?);
        if hop.smtp.xclient
            && let Err(failure) = require_xclient(connection.capabilities.xclient.as_deref())
        {
            connection.quit().await;
            return Err(failure);
        }
        Ok(connection)
    }
}

impl Connection {
    /// Returns the server at the other end of the connection.
    pub fn hop(&self) -> &Hop {
        &self.hop
    }

    pub(super) fn new(client: Client, hop: Hop, opened: Opened) -> Self {
        let Opened { wire, capabilities, workarounds, is_trial, no_tls } = opened;
        Self {
            encryption: Arc::new(client.tls.describe(wire.socket(), &hop)),
            wire,
            limits: Arc::clone(&client.limits),
            client,
            hop,
            capabilities,
            workarounds,
            is_trial,
            before: StartState::Fresh,
            ahead: SendAhead::default(),
            transactions: 0,
            refusals: 0,
            closed: false,
            has_delivered: false,
            ending: EndState::Clean,
            introduced: None,
            has_sent_xclient: false,
            no_tls,
            out: Vec::new(),
            _counted: ConnectionGaugeGuard::new(),
        }
    }

    /// Delivers one message, and returns a response for each recipient, in the order of the
    /// request. `NotTried` recipients were not sent to the server, or only on a connection that it
    /// had closed. They can go into another transaction at once, on another connection if this one
    /// is no longer usable.
    pub async fn deliver(&mut self, outgoing: OutgoingMessage<'_>) -> Vec<Response> {
        let OutgoingMessage { envelope, recipients, bytes, text, broke_over_tls } = outgoing;
        let (request, mut text) = (Request { envelope, recipients, bytes }, Some(text));
        // The future of `try_plaintext` is boxed, because it is large and rarely needed.
        if broke_over_tls
            && let Some(responses) = Box::pin(self.try_plaintext(request, &mut text)).await
        {
            return responses;
        }
        self.transact(request, text).await
    }

    /// Asks whether the server accepts mail for a recipient, with `MAIL FROM:<>` and RCPT TO.
    /// `NotTried` has the same meaning as in [`Connection::deliver`].
    pub async fn verify(&mut self, recipient: &Address) -> Response {
        self.verify_from(None, recipient).await
    }

    /// Asks whether the server accepts mail for `recipient` from `sender`, without sending a
    /// message.
    pub(super) async fn verify_from(
        &mut self,
        sender: Option<Address>,
        recipient: &Address,
    ) -> Response {
        let envelope = Envelope { mail_from: sender, ..Envelope::for_callout(recipient) };
        let request = Request { envelope: &envelope, recipients: &[0], bytes: 0 };

        self.transact(request, None).await.pop().unwrap_or(Response::NotTried)
    }

    async fn attempt(
        &mut self,
        request: Request<'_>,
        is_callout: bool,
        text: &mut Option<Text>,
    ) -> Vec<Response> {
        let (batch_max, before) = (self.limits.pipelined_commands_max, self.before);
        // The connection counts as closed until the transaction ends, because its state is unknown
        // if the caller drops this future.
        let was_closed = std::mem::replace(&mut self.closed, true);
        self.ending = EndState::Clean;
        let capabilities = self.capabilities.clone();
        let begun = match is_callout {
            false => Transaction::new(request, &capabilities, batch_max, before),
            true => Transaction::callout(request, &capabilities, batch_max, before),
        };
        match begun {
            Err(failure) => {
                self.closed = was_closed;
                vec![Response::Failed(failure); request.recipients.len()]
            }
            Ok(transaction) => {
                let mut transaction = self.limit_rejections(transaction);
                if before == StartState::Fresh {
                    self.wire.skip_lines();
                }
                let is_ahead = self.ahead.sent.is_some();
                if was_closed || !is_ahead && !self.wire.is_quiet() {
                    let (cause, why) = self.wire.unusable_reason();
                    transaction.fail(cause, &why);
                }
                self.run(transaction, text).await
            }
        }
    }

    /// Limits a transaction to the number of rejections that this connection may still have.
    fn limit_rejections<'a>(&self, transaction: Transaction<'a>) -> Transaction<'a> {
        let refusals_left = self.limits.rejections_per_connection_max.saturating_sub(self.refusals);
        transaction.with_rejection_limit(refusals_left.max(1), self.refusals > 0)
    }

    /// Returns whether another message can be sent: the connection is open and in sync, and below
    /// its limits of transactions and rejections.
    pub fn is_usable(&mut self) -> bool {
        let max = self.workarounds.transactions_max.or(self.capabilities.transactions_max);
        // Only the message for which encryption has failed does without it.
        let max = if self.workarounds == self.workarounds.lasting() { max } else { Some(1) };
        let worn = max.is_some_and(|max| self.transactions >= max)
            || self.refusals >= self.limits.rejections_per_connection_max;
        let is_ahead = self.ahead.sent.is_some();
        !self.closed
            && !worn
            && !self.wire.had_incomplete_reply()
            && (is_ahead || self.wire.is_quiet())
    }

    /// Returns the server as logs show it: `name[ip]:port`.
    pub fn relay(&self) -> String {
        self.hop.relay()
    }

    /// Returns how the connection is encrypted.
    pub(crate) fn encryption(&self) -> Arc<Encryption> {
        Arc::clone(&self.encryption)
    }

    /// Returns whether the server sends DSNs itself (RFC 3461). If not, a sender who asked for a
    /// DSN of success gets one from this relay ("relayed").
    pub fn offers_dsn(&self) -> bool {
        self.capabilities.dsn
    }

    /// Returns whether the server has declared that it takes 8-bit text (RFC 6152).
    pub(crate) fn offers_8bitmime(&self) -> bool {
        self.capabilities.eight_bit_mime
    }

    /// Returns whom the rejections on this connection concern.
    pub(crate) fn role(&self) -> HopRole {
        if self.hop.is_smarthost {
            HopRole::Smarthost
        } else if self.has_forwarded_client() {
            HopRole::SeesClient
        } else {
            HopRole::Server
        }
    }

    /// Sends QUIT and closes the connection, without waiting long. Returns whether the server
    /// confirmed QUIT.
    pub async fn quit(mut self) -> bool {
        let answered = self.send_quit().await;
        self.wire.close().await;
        answered
    }

    async fn send_quit(&mut self) -> bool {
        let mut answered = false;
        if !self.closed && self.ahead.sent.is_none() && self.wire.is_quiet() {
            let within = self.limits.last_reply_timeout;
            if self.wire.write(&b"QUIT\r\n"[..], within).await.is_ok() {
                let reply = self.wire.read_reply(within).await;
                answered = reply.is_ok_and(|reply| reply.is_positive());
            }
        }
        answered
    }
}

/// Counts one open connection in the gauge `delivery_connections` until it is dropped.
#[derive(Debug)]
struct ConnectionGaugeGuard(());

impl ConnectionGaugeGuard {
    fn new() -> Self {
        METRICS.delivery_connections.inc();
        Self(())
    }
}

impl Drop for ConnectionGaugeGuard {
    fn drop(&mut self) {
        METRICS.delivery_connections.dec();
    }
}
