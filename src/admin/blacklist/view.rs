//! The part of the blacklist that a caller may see.

use std::sync::Arc;

use mxfleet_base::system::clock::wall_time;
use mxfleet_state::blacklist::RejectedRecipient;
use mxfleet_state::{State, domain_of};

use crate::protocol::CallOptions;

/// The rejected recipients of one domain, of one customer, or of all. Reading them takes time in
/// proportion to the whole blacklist, so it belongs on a blocking thread.
pub struct BlacklistView {
    state: Arc<State>,
    customer: Option<String>,
    domain: Option<String>,
}

impl BlacklistView {
    /// Creates the view for a call with `options`. A `domain` must belong to the calling customer.
    pub(crate) fn new(state: Arc<State>, options: &CallOptions, domain: Option<String>) -> Self {
        Self { state, customer: options.customer_or(None), domain }
    }

    /// Returns the recipients that their server has rejected, blacklisted or not, in no particular
    /// order.
    pub fn recipients(&self) -> Box<dyn Iterator<Item = RejectedRecipient<'_>> + '_> {
        let (blacklist, now) = (self.state.blacklist(), wall_time());
        let domains = match (&self.domain, &self.customer) {
            (Some(domain), _) => [domain.as_str()].into(),
            (None, Some(id)) => {
                self.state.domains().of_customer(id).map(|row| row.name.as_str()).collect()
            }
            (None, None) => return Box::new(blacklist.rejected(now)),
        };
        Box::new(blacklist.rejected_in(domains, now))
    }

    /// Returns the ID of the customer of one of the [recipients](Self::recipients).
    pub fn customer_of(&self, recipient: &RejectedRecipient<'_>) -> Option<&str> {
        self.state.domains().get(domain_of(recipient.address)).map(|row| row.customer.as_str())
    }

    /// Returns the domains in which no more recipients are blacklisted. Only operators see them.
    pub fn frozen_domains(&self) -> Vec<&str> {
        let frozen = self.state.blacklist().frozen(wall_time());
        frozen.filter(|_| self.customer.is_none()).map(|row| row.domain).collect()
    }
}
