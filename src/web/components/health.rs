//! Computes the status of a domain, so that all pages show the same status. This module does no
//! I/O.

use std::collections::{BTreeSet, HashSet};

use maud::Markup;
use mxfleet_state::State;
use mxfleet_state::customers::CustomerStatus;
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::{Incident, ProblemKind};
use mxfleet_state::names::MxStatus;
use mxfleet_util::AgreedTime;

use super::layout::Level;
use super::parts::status;

/// The status of mail to a domain, ordered from worst to best. A customer has the worst status of
/// its domains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    /// The domain's server has an open incident.
    Failing(ProblemKind),
    /// None of the domain's MX records leads to a server.
    DeadMx,
    /// All mail to the domain is deferred, but no incident has been opened so far.
    Deferred,
    /// The domain's customer is suspended.
    Suspended,
    /// Mail waits until announced maintenance of the domain's server has ended.
    Maintenance,
    /// The domain's MX records need a change.
    WrongMx,
    /// The domain's MX records lead only to servers outside the fleet.
    OtherMx,
    /// The domain's MX records could not be looked up.
    UnknownMx,
    /// The domain has no known problem.
    Ok,
}

impl Health {
    pub(crate) fn from_mx_status(status: Option<MxStatus>) -> Self {
        match status {
            Some(MxStatus::Dead) => Self::DeadMx,
            Some(MxStatus::Wrong) => Self::WrongMx,
            Some(MxStatus::Elsewhere) => Self::OtherMx,
            Some(MxStatus::Unknown) => Self::UnknownMx,
            Some(MxStatus::Correct) | None => Self::Ok,
        }
    }

    pub(crate) fn level(self) -> Level {
        match self {
            Self::Failing(_) | Self::DeadMx => Level::Issue,
            Self::Deferred | Self::Suspended | Self::WrongMx | Self::OtherMx => Level::Reduced,
            Self::Maintenance | Self::UnknownMx => Level::Planned,
            Self::Ok => Level::Good,
        }
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Failing(ProblemKind::Down) => "server down",
            Self::Failing(ProblemKind::RejectsRelay) => "server rejects us",
            Self::Failing(ProblemKind::RejectsRecipients) => "server rejects good mail",
            Self::Failing(ProblemKind::Slow) => "server slow",
            Self::Failing(ProblemKind::Forbidden) => "address not allowed",
            Self::Failing(ProblemKind::Loop) => "mail loop",
            Self::Failing(ProblemKind::Incompatible) => "server incompatible",
            Self::Failing(ProblemKind::Certificate) => "certificate not valid",
            Self::Deferred => "mail deferred",
            Self::Suspended => "suspended",
            Self::Maintenance => "maintenance",
            Self::DeadMx => "no working MX",
            Self::WrongMx => "wrong MX records",
            Self::OtherMx => "MX points elsewhere",
            Self::UnknownMx => "MX not known",
            Self::Ok => "ok",
        }
    }

    pub(crate) fn status(self) -> Markup {
        status(self.level(), self.label())
    }
}

/// Gives the health of any domain in a few lookups.
pub(crate) struct DomainHealthIndex<'a> {
    state: &'a State,
    now: AgreedTime,
    deferred: BTreeSet<&'a str>,
}

impl<'a> DomainHealthIndex<'a> {
    /// Builds the index. `deferred` names the domains to which some host can deliver no mail. An
    /// incident opens only after `incident.after`, and until then such a domain must not look
    /// healthy.
    pub(crate) fn new(
        state: &'a State,
        now: AgreedTime,
        deferred: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        Self { state, now, deferred: deferred.into_iter().collect() }
    }

    /// Returns the health of `domain`, considering both delivery and the MX records that the last
    /// survey found.
    pub(crate) fn health_of(&self, domain: &Domain) -> Health {
        self.delivery_health_of(domain)
            .min(Health::from_mx_status(self.state.names().mx_status(&domain.name)))
    }

    /// Returns the health of delivery to `domain`, ignoring its MX records. An alias domain has the
    /// health of its target.
    pub(crate) fn delivery_health_of(&self, domain: &Domain) -> Health {
        let name = domain.alias_of().unwrap_or(&domain.name);
        let customer = || self.state.customers().get(&domain.customer);
        if let Some(incident) = self.incident(domain) {
            Health::Failing(incident.kind)
        } else if self.state.incidents().maintenance_until(name, self.now).is_some() {
            Health::Maintenance
        } else if self.deferred.contains(name) {
            Health::Deferred
        } else if customer().is_some_and(|row| row.status == CustomerStatus::Suspended) {
            Health::Suspended
        } else {
            Health::Ok
        }
    }

    /// Returns the domains whose mail is delayed unexpectedly. Their alias domains are not
    /// included.
    pub(crate) fn delayed_domains(&self) -> impl Iterator<Item = &'a Domain> {
        let names: BTreeSet<_> =
            self.state.incidents().domains().chain(self.deferred.clone()).collect();
        let rows = names.into_iter().filter_map(|name| self.state.domains().get(name));
        rows.filter(|domain| self.delivery_health_of(domain) <= Health::Deferred)
    }

    /// Returns the IDs of the customers with a domain whose health is [`Health::Deferred`] or worse.
    pub(crate) fn customers_with_problems(&self) -> HashSet<&'a str> {
        let dead = self.state.names().domains_with(MxStatus::Dead).into_iter();
        let dead = dead.filter_map(|name| self.state.domains().get(name));
        self.delayed_domains().chain(dead).map(|domain| domain.customer.as_str()).collect()
    }

    /// Returns the open incident that gives `domain` the status [`Health::Failing`], if there is
    /// one.
    pub(crate) fn incident(&self, domain: &Domain) -> Option<Incident<'a>> {
        self.state.incidents().of_domain(domain.alias_of().unwrap_or(&domain.name), self.now)
    }
}
