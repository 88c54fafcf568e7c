//! Selects queued messages by their envelope.

use std::net::IpAddr;

use ipnet::IpNet;
use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::smtp::{Address, Destination, Envelope, Recipient};
use mxfleet_spool::Message;

/// An address or a domain by which an operator selects messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressPattern {
    /// Matches the null reverse-path, written `<>`.
    Null,
    /// Matches one address, in any spelling.
    Address(Address),
    /// Matches all addresses in a domain, which is written with or without `@`.
    Domain(String),
}

impl AddressPattern {
    /// Parses `<>`, an address or a domain; `None` if the text is none of these.
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix('@').unwrap_or(text) {
            "<>" => Some(Self::Null),
            "" => None,
            address if address.contains('@') => Address::parse(text, true).ok().map(Self::Address),
            domain => domain_to_ascii(domain).ok().map(|domain| Self::Domain(domain.to_string())),
        }
    }

    /// Returns whether the pattern matches an address, or the null reverse-path if that is `None`.
    pub fn matches(&self, address: Option<&Address>) -> bool {
        match (self, address) {
            (Self::Null, None) => true,
            (Self::Address(wanted), Some(address)) => wanted.is_same_mailbox(address),
            (Self::Domain(wanted), Some(address)) => wanted == address.domain(),
            (Self::Null, Some(_)) | (Self::Address(_) | Self::Domain(_), None) => false,
        }
    }
}

/// Conditions that a queued message must all meet to be selected. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Matcher {
    /// Selects messages with a pending recipient at this destination.
    pub destination: Option<Destination>,
    /// Selects messages whose envelope sender (MAIL FROM) matches.
    pub from: Option<AddressPattern>,
    /// Selects messages with a pending recipient whose address matches.
    pub to: Option<AddressPattern>,
    /// Selects messages that came from a client in this network.
    pub client: Option<IpNet>,
}

impl Matcher {
    /// Returns whether there are conditions other than the destination, for which envelopes must be
    /// read from the spool.
    pub fn needs_envelope(&self) -> bool {
        self.from.is_some() || self.to.is_some() || self.client.is_some()
    }

    /// Returns whether the sender, the client and at least one pending recipient of `message` meet
    /// the conditions.
    pub fn matches(&self, message: &Message) -> bool {
        let Envelope { mail_from, origin, recipients, .. } = &*message.envelope;
        let mut waiting =
            recipients.iter().zip(&message.states).filter(|(_, state)| state.outcome.is_none());
        self.includes_origin(mail_from.as_ref(), origin.ip)
            && waiting.any(|(to, _)| self.includes(&message.envelope, to))
    }

    pub(crate) fn includes_origin(&self, sender: Option<&Address>, client: Option<IpAddr>) -> bool {
        self.from.as_ref().is_none_or(|from| from.matches(sender))
            && self.client.is_none_or(|network| client.is_some_and(|ip| network.contains(&ip)))
    }

    /// Returns whether a recipient meets the conditions on address and destination. Its original
    /// address in an alias domain counts too.
    pub fn includes(&self, envelope: &Envelope, to: &Recipient) -> bool {
        self.includes_recipient(to, || envelope.destination(to))
    }

    pub(crate) fn includes_recipient(
        &self,
        to: &Recipient,
        destination: impl Fn() -> Destination,
    ) -> bool {
        let is_meant = |wanted: &AddressPattern| {
            wanted.matches(Some(&to.address)) || wanted.matches(Some(to.given_address()))
        };
        self.to.as_ref().is_none_or(is_meant)
            && self.destination.as_ref().is_none_or(|it| it.includes(&destination()))
    }
}
