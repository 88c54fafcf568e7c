//! What a login link shows and allows. This module does no I/O.

use std::ops::Deref;

use mxfleet_admin::access::Identity;
use mxfleet_admin::access::table::rule_of_page;
use mxfleet_admin::pages::CustomerView;
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::probe::ProbeCall;
use mxfleet_service::probe::Tool;
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::Cause;
use mxfleet_state::names::MxStatus;

use crate::components::health::{Delivery, Health};
use crate::components::queued::Queues;
use crate::components::{percent_encode, url};

/// A valid login link, with the view of its customer.
pub(super) struct Login {
    pub(super) view: CustomerView,
    pub(super) identity: Identity,
    /// The URL path of the customer's home page, which contains the link's secret.
    pub(super) path: String,
}

impl Deref for Login {
    type Target = CustomerView;

    fn deref(&self) -> &CustomerView {
        &self.view
    }
}

impl Login {
    /// Returns whether the link may use `permission`, so that a page can omit what would be
    /// refused.
    pub(super) fn has(&self, permission: Permission) -> bool {
        self.identity.has(permission)
    }

    /// Returns whether the link may test the servers of `domain`.
    pub(super) fn may_test(&self, domain: &str) -> bool {
        let test = ProbeCall { tool: Tool::Mx, domain: domain.to_owned() };
        self.identity.may(&rule_of_page(&PageCall::ProbeAsCustomer(test)))
    }

    /// Returns the URL path of the customer page for the domain `name`.
    pub(super) fn domain_path(&self, name: &str) -> String {
        format!("{}/domains/{}", self.path, percent_encode(name))
    }

    /// Returns the URL of the options of the domain `name`, or of all domains if that is empty.
    pub(super) fn options_path(&self, name: &str) -> String {
        url(&format!("{}/options", self.path), &[("domain", name)])
    }

    /// Returns the customer's domains that are not aliases, and so have their own options and
    /// server.
    pub(super) fn non_alias_domains(&self) -> impl Iterator<Item = &Domain> {
        self.domains().filter(|row| row.alias_of().is_none())
    }

    /// Returns the health of `domain` as its customer sees it, given the status of its MX `records`.
    /// An incident that our own hosts cause is shown as deferred mail, not as a fault of the
    /// customer's server.
    pub(super) fn health(
        &self,
        domain: &Domain,
        queues: &Queues,
        records: Option<MxStatus>,
    ) -> Health {
        let (queued, now) = (queues.domains.get(domain.target_name()), self.now.time());
        let delivery = match self.incidents(domain).into_iter().min_by_key(|incident| incident.kind)
        {
            Some(incident) if incident.cause == Cause::Host => Health::Deferred,
            incident => Health::of_delivery(Delivery {
                incident: incident.map(|incident| incident.kind),
                is_in_maintenance: self
                    .maintenance(domain)
                    .is_some_and(|window| (window.starts_at..window.ends_at).contains(&now)),
                is_deferred: queued.is_some_and(|it| it.is_deferred || it.error.is_some()),
                is_suspended: self.identity.is_suspended(),
            }),
        };
        delivery.min(Health::from_mx_status(records))
    }
}
