//! Queries about login links.

use std::time::Duration;

use mxfleet_util::UnixTime;

use super::LinkRequest;
use crate::State;
use crate::customers::Customer;
use crate::operators::Operator;
use crate::settings::customer;

/// A read-only view of the login links to customer pages.
#[derive(Debug, Clone, Copy)]
pub struct LinksView<'a> {
    pub(crate) state: &'a State,
}

impl<'a> LinksView<'a> {
    /// Returns the customer of a login link and the link's expiry time, or `None` if the link is
    /// not valid. `hash` is the SHA-256 hash of the link's secret.
    pub fn customer(self, hash: &[u8; 32], now: UnixTime) -> Option<(&'a Customer, UnixTime)> {
        let now = now.max(self.state.clock);
        if let Some(of_report) = self.state.report_link(hash) {
            return Some(of_report).filter(|(_, ends_at)| now < *ends_at);
        }
        let (link, mut ends_at) = self.state.links.get_valid(hash, self.lifetime(), now)?;
        if let LinkRequest::InSession(login) = &link.request {
            ends_at = ends_at.min(self.state.operators.session_ends_at(&login.1, now)?);
        }
        Some((self.state.customers.get(&link.customer)?, ends_at))
    }

    /// Returns the operator whose permissions a login link has, or `None` if it has those of its
    /// customer.
    pub fn operator(self, hash: &[u8; 32]) -> Option<&'a Operator> {
        self.state.operators.get(self.state.links.rows.get(hash)?.request.operator()?)
    }

    /// Returns whether the rate limits allow mailing a login link to `customer` for this request
    /// now.
    pub fn may_mail(self, customer: &str, request: &LinkRequest, now: UnixTime) -> bool {
        let now = now.max(self.state.clock);
        self.state.links.may_mail(customer, request, self.lifetime(), now)
    }

    pub(crate) fn lifetime(self) -> Duration {
        self.state.settings.get(customer::LINK_LIFETIME)
    }
}

impl State {
    /// Returns the login links to customer pages.
    pub fn links(&self) -> LinksView<'_> {
        LinksView { state: self }
    }
}
