//! Who is charged for a resource.

use std::net::IpAddr;

use ipnet::IpNet;
use mxfleet_state::{OwnerId, State};

use super::Share;
use crate::smtp::{Envelope, Generated, GeneratedKind};
use crate::system::client_network::site_network;

/// Somebody who shares the resources of a host with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Party {
    /// A customer, with all mail that goes to its domains.
    Customer(OwnerId),
    /// The clients of one IPv4 /24 or IPv6 /48, until their mail is accepted.
    Network(IpNet),
    /// Mail to the role addresses of the fleet itself.
    RoleMail,
    /// Notifications, and mail for the operators, that go to the domain of no customer.
    Notifications,
    /// DSNs to the domain of no customer. Strangers choose how many there are, and where they go.
    Bounces,
}

/// Who has written a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Author {
    #[default]
    Client,
    /// The fleet has written a DSN.
    Reporter,
    /// The fleet has written a notification, or forwards mail to the operators.
    Fleet,
}

impl Author {
    /// Returns the author of a message. `generated` is the field of its envelope.
    pub fn new(is_generated: bool, generated: Option<&Generated>) -> Self {
        match generated.map(|generated| generated.kind) {
            _ if !is_generated => Self::Client,
            Some(GeneratedKind::Dsn(_)) => Self::Reporter,
            Some(GeneratedKind::OperatorCopy) | None => Self::Fleet,
        }
    }

    pub fn of(envelope: &Envelope) -> Self {
        Self::new(envelope.is_generated(), envelope.generated.as_ref())
    }
}

impl Party {
    pub fn of_client(ip: IpAddr) -> Self {
        Self::Network(site_network(ip))
    }

    /// Returns the party of queued mail by `author` to a domain that has this `owner`.
    pub fn of_mail(owner: Option<OwnerId>, author: Author) -> Self {
        match (owner, author) {
            (Some(owner), _) => Self::Customer(owner),
            (None, Author::Client) => Self::RoleMail,
            (None, Author::Fleet) => Self::Notifications,
            (None, Author::Reporter) => Self::Bounces,
        }
    }

    /// Returns the party that a message came from.
    pub fn of_origin(envelope: &Envelope) -> Self {
        let generated = || Self::of_mail(None, Author::of(envelope));
        envelope.origin.ip.map_or_else(generated, Self::of_client)
    }

    /// Returns this party's share of a resource of which customers get `usual`. What strangers
    /// cause yields to customers' mail.
    pub fn share(self, usual: Share) -> Share {
        match self {
            Self::Customer(_) | Self::RoleMail | Self::Notifications => usual,
            Self::Network(_) | Self::Bounces => usual.halved(),
        }
    }

    /// Returns the name of the party in metrics, logs and `doctor`.
    pub fn name(self, state: &State) -> String {
        match self {
            Self::Customer(owner) => match state.customers().id_of(owner) {
                Some(id) => format!("customer {id}"),
                None => "a removed customer".to_owned(),
            },
            Self::Network(network) => format!("network {network}"),
            Self::RoleMail => "role addresses".to_owned(),
            Self::Notifications => "notifications".to_owned(),
            Self::Bounces => "bounces".to_owned(),
        }
    }
}
