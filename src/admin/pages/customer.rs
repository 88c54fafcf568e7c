//! The part of the replicated state that one customer may see.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_service::mx::advice::Adviser;
use mxfleet_state::customers::Customer;
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::{Incident, MaintenanceWindow, Outage};
use mxfleet_state::migrations::{Migration, MigrationStep, MxChangeNeed};
use mxfleet_state::mta_sts::MtaStsWait;
use mxfleet_state::recipients::RecipientList;
use mxfleet_state::reports::ReportsView;
use mxfleet_state::{OwnerId, State};
use mxfleet_util::{AgreedTime, UnixTime};

use super::PublicView;

/// What the pages of a customer are built from. Facts about a domain need its row, and only the
/// customer's own rows can be had here.
pub struct CustomerView {
    pub public: PublicView,
    pub now: AgreedTime,
    /// When the login link expires.
    pub link_ends_at: UnixTime,
    customer: Customer,
}

impl CustomerView {
    /// Returns the view of the login link with this `hash`, or `None` if the link is not valid.
    pub fn of_link(state: Arc<State>, hash: &[u8; 32], now: AgreedTime) -> Option<Self> {
        let (customer, link_ends_at) = state.links().customer(hash, now.time())?;
        Some(Self { customer: customer.clone(), link_ends_at, now, public: state.into() })
    }

    fn state(&self) -> &State {
        &self.public.0
    }

    pub fn customer(&self) -> &Customer {
        &self.customer
    }

    pub fn owner(&self) -> OwnerId {
        self.state().customers().owner(&self.customer.id)
    }

    pub fn reports(&self) -> ReportsView<'_> {
        self.state().reports(&self.customer.id)
    }

    pub fn domains(&self) -> impl Iterator<Item = &Domain> {
        self.state().domains().of_customer(&self.customer.id)
    }

    /// Returns the domain `name` if it belongs to the customer.
    pub fn domain(&self, name: &str) -> Option<&Domain> {
        self.state().domains().get(name).filter(|row| row.customer == self.customer.id)
    }

    /// Returns the customer's domain or wildcard that receives the mail to the domain `name`.
    pub fn row_of(&self, name: &str) -> Option<&Domain> {
        self.state().row_of(name).filter(|row| row.customer == self.customer.id)
    }

    /// Returns the open incidents of the domain's servers.
    pub fn incidents(&self, domain: &Domain) -> Vec<Incident<'_>> {
        self.state().incidents().of_routes(domain, self.now)
    }

    /// Returns the recipients that take the domain's second route, if any ever have.
    pub fn second_list(&self, domain: &Domain) -> Option<&RecipientList> {
        self.state().recipients().list(&self.state().domains().second_route(domain)?.name)
    }

    /// Returns the current or next maintenance of the domain's server.
    pub fn maintenance(&self, domain: &Domain) -> Option<MaintenanceWindow> {
        self.state().incidents().maintenance(domain.target_name())
    }

    /// Returns the outages of the domain's servers with their routes, newest first.
    pub fn outages<'a>(&'a self, domain: &'a Domain) -> Vec<(&'a Domain, &'a Outage)> {
        self.state().outages().of_routes(domain)
    }

    /// Returns how long mail for `domain` is queued, or mail for a domain without its own lifetime.
    pub fn queue_lifetime(&self, domain: Option<&Domain>) -> Duration {
        self.state().incidents().queue_lifetime(domain)
    }

    /// Returns the MX names that the customer should publish, in order of preference.
    pub fn advised_names(&self) -> Vec<String> {
        Adviser::for_customers(self.state()).names_of(&self.customer.id)
    }

    /// Returns why the customer must not change its MX records yet, if there is a reason.
    pub fn mta_sts_wait(&self) -> Option<MtaStsWait> {
        Some(self.state().mta_sts().wait_of_customer(&self.customer.id, self.now.time())?.0)
    }

    /// Returns the newest migration, the customer's progress in it, and what that requires.
    pub fn migration(&self) -> Option<(&Migration, &MigrationStep, MxChangeNeed)> {
        let (migrations, id) = (self.state().migrations(), &self.customer.id);
        Some((migrations.newest()?, migrations.step(id)?, migrations.mx_change_need(id)))
    }
}
