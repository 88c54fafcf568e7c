//! Selects queued messages by their envelope.

use std::net::IpAddr;

use ipnet::IpNet;
use mxfleet_base::smtp::{Address, AddressSearch, Destination, Envelope, Recipient};
use mxfleet_spool::Message;
use mxfleet_state::State;

/// Conditions that a queued message must all meet to be selected. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Matcher {
    /// Selects messages with a pending recipient at this destination.
    pub destination: Option<Destination>,
    /// Selects messages whose envelope sender (MAIL FROM) matches.
    pub from: Option<AddressSearch>,
    /// Selects messages with a pending recipient whose address matches.
    pub to: Option<AddressSearch>,
    /// Selects messages with a pending recipient in a domain that has no destination of its own:
    /// an alias, or a subdomain of a wildcard.
    pub domain: Option<AddressSearch>,
    /// Selects messages that came from a client in this network.
    pub client: Option<IpNet>,
}

impl Matcher {
    /// Returns whether there are conditions other than the destination, for which envelopes must be
    /// read from the spool.
    pub fn needs_envelope(&self) -> bool {
        self.from.is_some() || self.to.is_some() || self.domain.is_some() || self.client.is_some()
    }

    /// Returns whether the sender, the client and at least one pending recipient of `message` meet
    /// the conditions.
    pub fn matches(&self, state: &State, message: &Message) -> bool {
        let Envelope { mail_from, origin, recipients, .. } = &*message.envelope;
        let mut waiting =
            recipients.iter().zip(&message.states).filter(|(_, it)| it.outcome.is_none());
        self.includes_origin(mail_from.as_ref(), origin.ip)
            && waiting.any(|(to, _)| self.includes(state, &message.envelope, to))
    }

    pub(crate) fn includes_origin(&self, sender: Option<&Address>, client: Option<IpAddr>) -> bool {
        self.from.as_ref().is_none_or(|from| from.finds_address(sender))
            && self.client.is_none_or(|network| client.is_some_and(|ip| network.contains(&ip)))
    }

    /// Returns whether a recipient meets the conditions on address and destination. Its original
    /// address in an alias domain counts too.
    pub fn includes(&self, state: &State, envelope: &Envelope, to: &Recipient) -> bool {
        self.includes_recipient(to, || envelope.routed(state, to))
    }

    pub(crate) fn includes_recipient(
        &self,
        to: &Recipient,
        destination: impl Fn() -> Destination,
    ) -> bool {
        let is_meant = |wanted: &AddressSearch| {
            let given = to.original.as_deref();
            wanted.finds_address(Some(&to.address))
                || given.is_some() && wanted.finds_address(given)
        };
        self.to.iter().chain(&self.domain).all(is_meant)
            && self.destination.as_ref().is_none_or(|it| it.includes(&destination()))
    }
}
