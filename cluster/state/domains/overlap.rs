//! Keeps a customer from capturing another customer's mail by adding an overlapping domain.
//!
//! An exact name wins over a wildcard, and MX records only show that a domain uses the fleet, not
//! whose it is. So a name that overlaps another customer's needs a stronger [`Claim`].

use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;

use super::ownership::matching_names;
use super::{Claim, Domain, Domains, wildcard_parent};
use crate::{CommandError, OwnerId, State};

/// How long a domain stays reserved after its owner has given it up, because its MX records may
/// still bring that owner's mail here.
const RESERVED_FOR: Duration = days(90);

impl Domains {
    /// Returns a description of how `name` would overlap the domains of other owners, or `None` if
    /// it would not.
    pub fn overlap(&self, name: &str, owner: OwnerId) -> Option<String> {
        let parent = wildcard_parent(name);
        let above = self.wildcard_over(parent.unwrap_or(name)).filter(|row| row.owner != owner);
        if let Some(Domain { name: wildcard, customer, .. }) = above {
            return Some(format!("{name} is below {wildcard} of customer {customer}"));
        }
        let is_foreign =
            |other: String| other != name && self.get(&other).is_some_and(|row| row.owner != owner);
        let covers_others = self.subdomains.below(parent?).any(is_foreign);
        covers_others.then(|| format!("{name} covers domains of other customers"))
    }

    /// Returns the names that overlap `name` and were given up within the last 90 days before
    /// `now`, each with its former owner.
    pub fn given_up<'a>(
        &'a self,
        name: &'a str,
        now: UnixTime,
    ) -> impl Iterator<Item = (String, OwnerId)> {
        let below = wildcard_parent(name).into_iter().flat_map(|it| self.former.names.below(it));
        matching_names(name).chain(below).flat_map(move |other| {
            let recent =
                self.former.of(&other).iter().filter(move |(_, at)| *at + RESERVED_FOR >= now);
            recent.map(move |(owner, _)| (other.clone(), *owner))
        })
    }
}

impl State {
    /// Checks that `claim` entitles a customer to a domain name that it does not have yet.
    ///
    /// # Errors
    /// Fails if the name overlaps another customer's or was recently given up, and `claim` is too
    /// weak for that. The message names the TXT record that would prove ownership.
    pub fn check_claim(
        &self,
        name: &str,
        customer: &str,
        claim: Claim,
    ) -> Result<(), CommandError> {
        let (domains, owner) = (&self.domains, self.customers.owner(customer));
        // The reservation applies only to free names, not to an existing domain that moves to
        // another customer.
        let is_reserved = || {
            domains.get(name).is_none()
                && domains.given_up(name, self.clock).any(|(_, former)| former != owner)
        };
        let objection = match claim {
            Claim::Override | Claim::TxtRecord => None,
            Claim::Order if is_reserved() => {
                Some(format!("another customer had mail for {name} within the last 90 days"))
            }
            Claim::Order | Claim::Admin => domains.overlap(name, owner),
        };
        let Some(objection) = objection else { return Ok(()) };
        Err(CommandError::conflict(format!(
            "{objection}. To prove that it belongs to {customer}, publish `{}`. An admin can also \
             give it to {customer} with --allow-overlap (in a file: allow_overlap = true)",
            Proof::new(name, customer)
        )))
    }
}

/// The TXT record that proves that a domain is a customer's.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proof {
    pub name: String,
    /// The text of the record. It names the customer, so that a leftover record does not count for
    /// the next customer.
    pub text: String,
}

impl Proof {
    /// Returns the DNS name of the TXT record for `domain`. A wildcard uses its parent's record,
    /// because the owner of a domain controls its subdomains.
    pub fn name_for(domain: &str) -> String {
        format!("_mxfleet.{}", wildcard_parent(domain).unwrap_or(domain))
    }

    pub fn new(domain: &str, customer: &str) -> Self {
        Self { name: Self::name_for(domain), text: format!("customer={customer}") }
    }
}

/// Formats the record as a line of a zone file.
impl std::fmt::Display for Proof {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}. IN TXT \"{}\"", self.name, self.text)
    }
}
