//! Decides whether generated mail may use a domain's route. Anybody may be able to order any
//! domain, and must not thereby receive mail from this relay that a sender who follows DNS would
//! deliver elsewhere.
//!
//! DNS is asked for each connection, through the cache. So there is no state that could be out of
//! date, no quorum is needed, and domains without generated mail cost nothing.

use std::net::SocketAddr;

use mxfleet_state::domains::{Domain, Proof};
use mxfleet_state::{State, domain_of};

use super::{Lookup, RouteFailure, Router, plan};

/// The evidence that a domain belongs to its customer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ownership {
    /// An MX record of any preference leads to the fleet. The record does not show which customer
    /// owns the domain.
    Mx,
    /// A TXT record names the customer.
    Txt,
    /// The configuration trusts all domains, or the domain is made up for a test.
    Assumed,
    /// Nothing shows that the domain belongs to the customer.
    Unverified,
}

impl Router {
    /// Sets whether DNS must verify a domain before generated mail uses its route. The default is
    /// `true`.
    #[must_use]
    pub fn with_verification(self, verifies: bool) -> Self {
        Self { verifies, ..self }
    }

    /// Looks up in DNS whether a domain uses the fleet or belongs to its customer.
    ///
    /// # Errors
    ///
    /// Returns [`RouteFailure::Dns`] if a lookup fails and no other record verifies the domain. The
    /// ownership is then unknown, not disproved.
    pub async fn ownership(&self, domain: &Domain) -> Result<Ownership, RouteFailure> {
        self.ownership_of(domain, &domain.name).await
    }

    /// Looks up the ownership of one `name` that the row `domain` matches. The MX records of a
    /// wildcard do not count for a subdomain that has its own.
    pub(super) async fn ownership_of(
        &self,
        domain: &Domain,
        name: &str,
    ) -> Result<Ownership, RouteFailure> {
        if !self.verifies {
            return Ok(Ownership::Assumed);
        }
        let state = self.view.state();
        let by_mx = self.ownership_by_mx(domain, name, &state).await;
        if by_mx == Ok(Ownership::Mx) {
            return by_mx;
        }
        let is_proven = self.is_published(&Proof::new(&domain.name, &domain.customer)).await?;
        if is_proven { Ok(Ownership::Txt) } else { by_mx }
    }

    /// Returns whether the TXT record `proof` exists in DNS.
    ///
    /// # Errors
    ///
    /// Returns [`RouteFailure::Dns`] if the TXT lookup fails, so that the answer is unknown.
    pub async fn is_published(&self, proof: &Proof) -> Result<bool, RouteFailure> {
        Ok(self.dns.txt_records(&proof.name).await?.iter().any(|text| text.trim() == proof.text))
    }

    async fn ownership_by_mx(
        &self,
        domain: &Domain,
        name: &str,
        fleet: &State,
    ) -> Result<Ownership, RouteFailure> {
        let (records, us) = (self.dns.mx_records(name).await?, self.us(fleet));
        let has_records = !records.is_empty();
        let Ok(mut exchangers) = plan::exchangers(name, records, self.mx_port) else {
            return Ok(Ownership::Unverified); // a null MX
        };
        if has_records && exchangers.iter().any(|exchanger| us.is_named(&exchanger.host)) {
            return Ok(Ownership::Mx);
        }
        plan::sort(&mut exchangers, 0);
        exchangers.truncate(2 * self.bounds.targets_max);
        let (mut is_absent, mut failure) = (!has_records, None);
        for located in self.locate(exchangers, Lookup::Dns).await {
            // A loopback address does not count: parked domains point to one, and it leads every
            // sender to itself.
            let is_ours = |ip| {
                us.own.may_be_a_server(ip) && us.is_reached_by(SocketAddr::new(ip, self.mx_port))
            };
            is_absent &= located.addresses.as_ref().is_ok_and(Vec::is_empty);
            match located.addresses {
                Ok(all) if all.iter().copied().any(is_ours) => return Ok(Ownership::Mx),
                Err(error @ RouteFailure::Dns(_)) => failure = Some(error),
                Ok(_) | Err(_) => {}
            }
        }
        if is_absent && is_trial_domain(domain, name, fleet) {
            return Ok(Ownership::Assumed);
        }
        failure.map_or(Ok(Ownership::Unverified), Err)
    }
}

/// Returns whether a domain without DNS records exists only to try the fleet out: nobody can
/// register it (RFC 6761 section 6.2), and no operator and no other customer has an address in it.
fn is_trial_domain(domain: &Domain, name: &str, fleet: &State) -> bool {
    if !domain.name.ends_with(".test") {
        return false;
    }
    let others = fleet.customers().iter().filter(|customer| customer.id != domain.customer);
    let contacts = others.flat_map(|customer| &customer.contacts).map(String::as_str);
    let mut addresses = contacts.chain(fleet.settings().operators());
    !addresses.any(|address| domain_of(address).eq_ignore_ascii_case(name))
}
