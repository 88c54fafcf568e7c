//! Passes the identity of the original client to the server, with XCLIENT or the PROXY protocol, if
//! the customer wants that.
//!
//! **Invariant:** a connection belongs to one original client. The PROXY header can be sent only at
//! the start of a connection, and after XCLIENT the server no longer trusts the connection.

use mxfleet_base::smtp::{Cause, Enhanced, Failure, Origin, Stage};

use super::Connection;
use crate::client::Client;
use crate::client::connect::NO_OBSERVER;
use crate::client::introduce::{ClientName, ForwardedClient, require_xclient};

impl Connection {
    /// Returns whether the server sees the original client of the last message instead of this
    /// host.
    pub(crate) fn has_forwarded_client(&self) -> bool {
        self.introduced.is_some()
    }

    /// Returns whether XCLIENT has tied the connection to a client other than that of `origin`.
    pub(crate) fn is_for_other_client(&self, origin: &Origin) -> bool {
        self.hop.smtp.xclient
            && self.has_forwarded_client()
            && self.introduced != ForwardedClient::of(origin, self.hop.smtp)
    }

    /// Passes the original client of a message to the server, on a new connection if necessary. An
    /// `Err` applies to all recipients of the message.
    pub(super) async fn forward_client(&mut self, origin: &Origin) -> Result<(), Failure> {
        if self.closed {
            return Ok(()); // nothing will be sent
        }
        let wanted = ForwardedClient::of(origin, self.hop.smtp);
        if self.introduced != wanted {
            let is_fresh = self.introduced.is_none() && !self.hop.smtp.proxy_protocol;
            self.introduced = wanted;
            if !is_fresh {
                self.send_quit().await;
                // The workarounds that the previous client needed are dropped, because they may
                // weaken the connection for this client.
                self.try_reopen(self.client.known_workarounds(&self.hop)).await?;
            }
        }
        match self.introduced.clone() {
            // The future of `send_xclient` is boxed, because it is large and rarely needed.
            Some(client) if self.hop.smtp.xclient && !self.has_sent_xclient => {
                Box::pin(self.send_xclient(&client)).await
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn send_xclient(&mut self, introduction: &ForwardedClient) -> Result<(), Failure> {
        let client = self.client.clone();
        let name = client.name_of(introduction).await;
        let attributes = require_xclient(self.capabilities.xclient.as_deref())?;
        let command = introduction.xclient(&name, attributes);
        // The connection counts as closed until XCLIENT has succeeded: after a failure, or if the
        // caller drops this future, it is unknown which client the server sees.
        self.closed = true;
        let reply =
            client.send_command(&mut self.wire, &command, Stage::Banner, NO_OBSERVER).await?;
        // `550 5.7.0` means that this host may not use XCLIENT (Postfix's XCLIENT_README). Any
        // other reply is the server's greeting for the original client.
        if (reply.code, reply.enhanced) == (550, Some(Enhanced(5, 7, 0))) {
            let text =
                format!("XCLIENT is required for this domain: the server refuses it: {reply}");
            return Err(Failure::new(Stage::Banner, Cause::Unsupported, Enhanced(4, 7, 0), text));
        }
        if !reply.is_positive() {
            return Err(Failure::from_reply(Stage::Banner, reply));
        }
        // XCLIENT has restarted the session, so EHLO must be sent again.
        let without = self.workarounds.without.union(self.hop.smtp.without);
        let greeted =
            client.greet(&mut self.wire, &introduction.helo(), without, NO_OBSERVER).await?;
        // The limit of recipients is preserved, because it may have been lowered for this message.
        let recipients_max = self.capabilities.recipients_max;
        self.capabilities = greeted.without(without);
        self.capabilities.recipients_max =
            recipients_max.into_iter().chain(self.capabilities.recipients_max).min();
        (self.closed, self.has_sent_xclient) = (false, true);
        Ok(())
    }
}

impl Client {
    /// Returns the hostname of an original client. If the client had no name at arrival, the lookup
    /// may have failed or been skipped, so the resolver is asked, which usually has the result
    /// cached.
    async fn name_of(&self, client: &ForwardedClient) -> ClientName {
        if let Some(name) = &client.name {
            return ClientName::Confirmed(name.clone());
        }
        let ip = client.ip;
        let Some(dns) = self.dns.clone().filter(|_| !ip.is_loopback()) else {
            return ClientName::Missing;
        };
        // A lookup that takes too long goes on, so that the next attempt finds its result.
        let lookup = tokio::spawn(async move { dns.confirmed_name(ip).await });
        match tokio::time::timeout(self.limits.authentication_timeout, lookup).await {
            Ok(Ok(Ok(name))) => name.map_or(ClientName::Missing, ClientName::Confirmed),
            Ok(Ok(Err(_)) | Err(_)) | Err(_) => ClientName::Unknown,
        }
    }
}
