//! Gives the status of any domain of the fleet. This module does no I/O.

use std::collections::{BTreeSet, HashSet};

use mxfleet_state::State;
use mxfleet_state::customers::CustomerStatus;
use mxfleet_state::domains::{Domain, domain_of_route};
use mxfleet_state::incidents::Incident;
use mxfleet_state::names::MxStatus;
use mxfleet_util::AgreedTime;

use crate::components::health::{Delivery, Health};

/// Gives the health of any domain in a few lookups.
pub(super) struct DomainHealthIndex<'a> {
    state: &'a State,
    now: AgreedTime,
    deferred: BTreeSet<&'a str>,
}

impl<'a> DomainHealthIndex<'a> {
    /// Builds the index. `deferred` names the domains to which some host can deliver no mail.
    pub(super) fn new(
        state: &'a State,
        now: AgreedTime,
        deferred: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        Self { state, now, deferred: deferred.into_iter().collect() }
    }

    /// Returns the health of `domain`, considering both delivery and the MX records that the last
    /// survey found.
    pub(super) fn health_of(&self, domain: &Domain) -> Health {
        self.delivery_health_of(domain)
            .min(Health::from_mx_status(self.state.names().mx_status(&domain.name)))
    }

    /// Returns the health of delivery to `domain`, ignoring its MX records. An alias domain has the
    /// health of its target.
    pub(super) fn delivery_health_of(&self, domain: &Domain) -> Health {
        let name = domain.target_name();
        let customer = self.state.customers().get(&domain.customer);
        Health::of_delivery(Delivery {
            incident: self.incident(domain).map(|incident| incident.kind),
            is_in_maintenance: self.state.incidents().maintenance_until(name, self.now).is_some(),
            is_deferred: self.deferred.contains(name),
            is_suspended: customer.is_some_and(|row| row.status == CustomerStatus::Suspended),
        })
    }

    /// Returns the domains whose mail is delayed unexpectedly. Their alias domains are not
    /// included.
    pub(super) fn delayed_domains(&self) -> impl Iterator<Item = &'a Domain> {
        let names: BTreeSet<_> = self
            .state
            .incidents()
            .domains()
            .map(domain_of_route)
            .chain(self.deferred.clone())
            .collect();
        let rows = names.into_iter().filter_map(|name| self.state.domains().get(name));
        rows.filter(|domain| self.delivery_health_of(domain) <= Health::Deferred)
    }

    /// Returns the IDs of the customers with a domain whose health is [`Health::Deferred`] or worse.
    pub(super) fn customers_with_problems(&self) -> HashSet<&'a str> {
        let dead = self.state.names().domains_with(MxStatus::Dead).into_iter();
        let dead = dead.filter_map(|name| self.state.domains().get(name));
        self.delayed_domains().chain(dead).map(|domain| domain.customer.as_str()).collect()
    }

    /// Returns the open incident that gives `domain` the status [`Health::Failing`], if there is
    /// one.
    pub(super) fn incident(&self, domain: &Domain) -> Option<Incident<'a>> {
        self.incidents(domain).into_iter().min_by_key(|incident| incident.kind)
    }

    /// Returns the open incidents of both routes of `domain`.
    pub(super) fn incidents(&self, domain: &Domain) -> Vec<Incident<'a>> {
        self.state.incidents().of_routes(domain, self.now)
    }
}
