//! A domain as the replicated state stores it, and the validation of its values.

use serde::{Deserialize, Serialize};

use super::{DomainOptions, MtaStsMode, SenderRules, senders};
use crate::{CommandError, OwnerId, Route, is_host_name};

/// The prefix of the name of a wildcard domain.
pub(super) const WILDCARD_PREFIX: &str = "*.";

/// Returns `acme.test` for the wildcard `*.acme.test`, or `None` if `name` is not a wildcard.
pub fn wildcard_parent(name: &str) -> Option<&str> {
    name.strip_prefix(WILDCARD_PREFIX)
}

/// A domain for which the fleet relays mail, with its customer, route and options.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Domain {
    /// The domain name in lowercase A-labels, without a trailing dot. With the prefix `*.`, it
    /// matches all subdomains.
    pub name: String,
    /// The ID of the customer that owns the domain.
    pub customer: String,
    /// The route to the servers that receive the domain's mail.
    pub route: Route,
    pub options: DomainOptions,
    /// Senders and clients that are allowed or blocked.
    pub senders: SenderRules,
    /// The owner ID of the domain's customer, which the state machine sets. Together with the
    /// domain name, it identifies a period of ownership.
    pub owner: OwnerId,
    /// The grounds on which the customer got the domain.
    pub claim: Claim,
    /// Whether an admin has handed over the mail that was queued for earlier owners.
    pub inherits_mail: bool,
}

/// The grounds on which a customer gets a domain, which decide whether it may overlap the domains
/// of other customers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Claim {
    /// A provisioning system requests the domain, so anybody may have ordered it. The name must not
    /// overlap a domain that another customer has, or has given up recently.
    Order,
    /// An admin requests the domain. The name must not overlap a domain of another customer.
    #[default]
    Admin,
    /// An admin has allowed the domain to overlap a domain of another customer.
    Override,
    /// A TXT record in the domain names the customer.
    TxtRecord,
}

impl Domain {
    /// Creates a domain with default options and no sender rules.
    pub fn new(name: &str, customer: &str, route: Route) -> Self {
        let (options, senders, owner, claim, inherits_mail) = Default::default();
        let (name, customer) = (name.to_owned(), customer.to_owned());
        Self { name, customer, route, options, senders, owner, claim, inherits_mail }
    }

    /// Gives the domain to `customer`, and deletes the sender rules of the former customer. Does
    /// nothing if the customer is the same.
    pub fn transfer(&mut self, customer: &str, claim: Claim) {
        if self.customer != customer {
            customer.clone_into(&mut self.customer);
            (self.claim, self.inherits_mail) = (claim, false);
            self.senders.clear();
        }
    }

    /// Returns whether the domain receives mail that was queued while it belonged to `owner`.
    pub fn takes_mail_of(&self, owner: Option<OwnerId>) -> bool {
        owner == Some(self.owner) || self.inherits_mail
    }

    /// Validates the domain's own values. The fleet may still refuse the domain because of other
    /// rows.
    ///
    /// # Errors
    ///
    /// Fails if the name is not in lowercase A-label form, or if the route, an option or the sender
    /// rules are invalid. Also fails for an alias of a wildcard, and for a wildcard that covers a
    /// top-level domain, or has an MTA-STS policy or a second route.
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
        if parent.is_some() && self.options.second_route.is_some() {
            return Err(CommandError::invalid(format!(
                "{name} cannot have a second route, because mailboxes move in exactly one domain; \
                 add the subdomain that needs one with `mxfleet domain add`"
            )));
        }
        self.options.check()?;
        senders::check(&self.senders)
    }
}
