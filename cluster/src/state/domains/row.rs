//! The row of a domain.

use serde::{Deserialize, Serialize};

use super::{DomainOptions, MtaStsMode, SenderRules, senders};
use crate::state::{CommandError, OwnerId, Route, is_host_name};

/// What the name of a wildcard begins with.
pub(super) const WILDCARD: &str = "*.";

/// The domain whose subdomains a wildcard matches; `None` if this is not the name of a wildcard.
pub fn wildcard_parent(name: &str) -> Option<&str> {
    name.strip_prefix(WILDCARD)
}

/// A domain of a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// Lowercase A-label without a trailing dot. With `*.` before it, it matches all subdomains.
    pub name: String,
    /// The ID of its customer.
    pub customer: String,
    /// Where its mail goes.
    pub route: Route,
    pub options: DomainOptions,
    /// Senders and clients that are allowed or blocked.
    pub senders: SenderRules,
    /// That of its customer; the state machine sets it. With the name, it identifies a period of
    /// ownership.
    pub owner: OwnerId,
    /// Why the customer got the name.
    pub claim: Claim,
    /// Whether an admin has handed over the mail that was queued for earlier owners.
    pub inherits_mail: bool,
}

/// Why a customer gets a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Claim {
    /// Provisioning asks for it, and so perhaps anybody. The name must neither overlap another
    /// customer's, nor one that another customer has given up lately.
    Order,
    /// An admin asks for it. The name must not overlap another customer's.
    #[default]
    Admin,
    /// An admin has allowed an overlap.
    Override,
    /// A TXT record in the domain names the customer.
    TxtRecord,
}

impl Domain {
    /// A domain whose options have their defaults.
    pub fn new(name: &str, customer: &str, route: Route) -> Self {
        let (options, senders, owner, claim, inherits_mail) = Default::default();
        let (name, customer) = (name.to_owned(), customer.to_owned());
        Self { name, customer, route, options, senders, owner, claim, inherits_mail }
    }

    /// Give it to a customer. What the former one has entered does not go with it.
    pub fn transfer(&mut self, customer: &str, claim: Claim) {
        if self.customer != customer {
            customer.clone_into(&mut self.customer);
            (self.claim, self.inherits_mail) = (claim, false);
            self.senders.clear();
        }
    }

    /// Whether it receives mail that was queued for its name and this owner.
    pub fn takes_mail_of(&self, owner: Option<OwnerId>) -> bool {
        owner == Some(self.owner) || self.inherits_mail
    }

    /// Whether its own values are valid. The fleet may still refuse it because of other rows.
    pub fn check(&self) -> Result<(), CommandError> {
        let name = &self.name;
        let parent = wildcard_parent(name);
        if !is_host_name(parent.unwrap_or(name)) || name.bytes().any(|b| b.is_ascii_uppercase()) {
            return Err(CommandError::invalid(format!(
                "{} is not a domain name in lowercase A-label form",
                name.escape_debug()
            )));
        }
        if parent.is_some_and(|parent| !parent.contains('.')) {
            return Err(CommandError::invalid(format!(
                "{name} would match a whole top-level domain; a wildcard has the form \
                 *.acme.example"
            )));
        }
        if self.alias_of().is_some_and(|target| wildcard_parent(target).is_some()) {
            return Err(CommandError::invalid(format!("{name} cannot be an alias of a wildcard")));
        }
        if !self.route.is_valid() {
            return Err(CommandError::invalid(format!("the route of {name} is not valid")));
        }
        if parent.is_some() && self.options.mta_sts != MtaStsMode::Off {
            return Err(CommandError::invalid(format!(
                "{name} cannot have an MTA-STS policy, because a policy is for exactly one domain; \
                 add the subdomains that need one with `mxfleet domain add`"
            )));
        }
        self.options.check()?;
        senders::check(&self.senders)
    }
}
