//! Why a route yields no server, and what that means for the mail.

use mxfleet_base::resolver::LookupError;
use mxfleet_base::smtp::{Cause, Enhanced, Failure, Stage};

/// Why the route of a domain yields no server to try.
///
/// Mail to customers is kept as long as the problem can be repaired. If a zone or a configured
/// domain has disappeared, we retry until `queue.lifetime` is over, where other relays would return
/// the message at once (RFC 5321 section 5.1 allows both).
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteFailure {
    /// The domain belongs to no customer any more.
    #[error("domain {0} belongs to no customer")]
    NotServed(String),
    /// The domain now belongs to another customer than the one that the mail was queued for.
    #[error("this mail waits, because it was queued for an earlier owner of {0}")]
    EarlierOwner(String),
    /// A subdomain of a wildcard with the route `mx` is not in DNS. Anybody can make one up.
    #[error("the domain {0} has neither MX records nor an address")]
    NoSubdomain(String),
    /// The domain accepts no mail (RFC 7505).
    #[error("the domain does not accept mail (null MX)")]
    NullMx,
    /// The best MX record points to this fleet. The records can be repaired.
    #[error("no MX record is preferred to those that point to this relay (mail loop)")]
    LoopsBack,
    /// All servers of a fixed route belong to the fleet. The configuration can be repaired.
    #[error("the route of {0} points back to this relay (mail loop)")]
    RouteLoopsBack(String),
    /// The DNS lookup failed.
    #[error(transparent)]
    Dns(#[from] LookupError),
    /// No server has a usable address.
    #[error("{0} has no usable address")]
    NoAddress(String),
    /// DNS has only addresses outside the public Internet. They are not named, because a customer
    /// could look up our internal names that way.
    #[error("{0} has no public address, and this relay may not deliver into its network")]
    NotPublic(String),
    /// The host is limited to one version of IP, and the server has only the other.
    #[error("{0} has no address of the IP version that this relay uses")]
    OtherProtocol(String),
}

impl RouteFailure {
    /// Returns the enhanced status code for the recipients. 5.x.x is permanent.
    pub fn dsn(&self) -> Enhanced {
        match self {
            // RFC 7505 section 4 defines this code for a null MX.
            Self::NullMx => Enhanced(5, 1, 10),
            Self::NoSubdomain(_) => Enhanced(5, 1, 2),
            Self::LoopsBack | Self::RouteLoopsBack(_) => Enhanced::LOOP,
            Self::Dns(_) => Enhanced(4, 4, 3),
            Self::NotServed(_)
            | Self::EarlierOwner(_)
            | Self::NoAddress(_)
            | Self::OtherProtocol(_)
            | Self::NotPublic(_) => Enhanced(4, 4, 4),
        }
    }

    /// Returns the option of this host that rules out the server's addresses, if any does.
    fn option(&self) -> Option<&'static str> {
        match self {
            Self::NotPublic(_) => Some("delivery.allowed_networks"),
            Self::OtherProtocol(_) => Some("delivery.inet_protocols"),
            Self::NotServed(_)
            | Self::EarlierOwner(_)
            | Self::NoSubdomain(_)
            | Self::NullMx
            | Self::LoopsBack
            | Self::RouteLoopsBack(_)
            | Self::Dns(_)
            | Self::NoAddress(_) => None,
        }
    }

    /// Describes the failure with the option to change. `Display` is for customers and senders.
    pub fn for_operators(&self) -> String {
        self.option().map_or_else(|| self.to_string(), |option| format!("{self} ({option})"))
    }

    /// Returns whether the route leads to a server that this host refuses to use.
    pub fn is_forbidden(&self) -> bool {
        self.is_loop() || self.option().is_some()
    }

    /// Returns whether the mail would come back to the fleet.
    pub(crate) fn is_loop(&self) -> bool {
        self.dsn() == Enhanced::LOOP
    }
}

impl From<&RouteFailure> for Failure {
    fn from(failure: &RouteFailure) -> Self {
        let cause = match failure.option() {
            Some(_) => Cause::Forbidden,
            None if failure.is_loop() => Cause::Loop,
            None => Cause::Route,
        };
        Self::new(Stage::Queue, cause, failure.dsn(), failure.to_string())
    }
}
