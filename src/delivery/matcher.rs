//! Selects queued messages by their envelope. Pure.

use std::net::IpAddr;

use ipnet::IpNet;
use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_base::smtp::{Address, Destination, Envelope, Recipient};
use mxfleet_spool::Message;

/// An address or a domain that an operator has named.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AddressPattern {
    /// The null reverse-path, written `<>`.
    Null,
    /// One address, in any spelling.
    Address(Address),
    /// All addresses in a domain, written with or without `@`.
    Domain(String),
}

impl AddressPattern {
    /// `None` if the text is neither an address nor a domain.
    pub fn parse(text: &str) -> Option<Self> {
        match text.strip_prefix('@').unwrap_or(text) {
            "<>" => Some(Self::Null),
            "" => None,
            address if address.contains('@') => Address::parse(text, true).ok().map(Self::Address),
            domain => domain_to_ascii(domain).ok().map(|domain| Self::Domain(domain.to_string())),
        }
    }

    fn matches(&self, address: Option<&Address>) -> bool {
        match (self, address) {
            (Self::Null, None) => true,
            (Self::Address(wanted), Some(address)) => wanted.is_same(address),
            (Self::Domain(wanted), Some(address)) => wanted == address.domain(),
            (Self::Null, Some(_)) | (Self::Address(_) | Self::Domain(_), None) => false,
        }
    }
}

/// Conditions that must all hold. The default selects everything.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Matcher {
    /// The destination of a recipient that has no result yet.
    pub destination: Option<Destination>,
    /// The address of MAIL FROM.
    pub from: Option<AddressPattern>,
    /// A recipient that has no result yet.
    pub to: Option<AddressPattern>,
    /// The network of the client.
    pub client: Option<IpNet>,
}

impl Matcher {
    /// Whether it has other conditions than the destination, for which messages must be read.
    pub fn needs_envelope(&self) -> bool {
        self.from.is_some() || self.to.is_some() || self.client.is_some()
    }

    /// Whether it selects a message.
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

    /// Whether a recipient of a selected message is meant, by its own address or the one in an
    /// alias domain.
    pub fn includes(&self, envelope: &Envelope, to: &Recipient) -> bool {
        self.includes_recipient(to, || envelope.destination(to))
    }

    pub(crate) fn includes_recipient(
        &self,
        to: &Recipient,
        destination: impl Fn() -> Destination,
    ) -> bool {
        let is_meant = |wanted: &AddressPattern| {
            wanted.matches(Some(&to.address)) || wanted.matches(Some(to.given()))
        };
        self.to.as_ref().is_none_or(is_meant)
            && self.destination.as_ref().is_none_or(|it| it.includes(&destination()))
    }
}
