//! The part of the blacklist that a caller may see.

use std::collections::HashSet;
use std::sync::Arc;

use mxfleet_base::smtp::{Address, AddressSearch};
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::route::resolve;
use mxfleet_inbound::policy::blacklisted_mailbox;
use mxfleet_state::blacklist::RejectedRecipient;
use mxfleet_state::domains::{Domain, address_of_key};
use mxfleet_state::settings::recipient::DELIMITER;
use mxfleet_state::{State, domain_of};

use crate::protocol::CallOptions;
use crate::{Answer, domain_name};

/// The rejected recipients of one domain, of one customer, or of all. Reading them takes time in
/// proportion to the whole blacklist, so it belongs on a blocking thread.
pub struct BlacklistView {
    state: Arc<State>,
    customer: Option<String>,
    /// The row of the domain table under which the entries are stored.
    row: Option<String>,
    /// The search for the named domain, if that is only a subdomain of `row`.
    subdomain: Option<AddressSearch>,
    search: Option<Search>,
}

/// What finds the entries for a text. Mail to an alias domain is checked against the entries of its
/// target, and mail with an extension against that of its mailbox.
struct Search {
    /// The searches of which one must find the address of an entry.
    addresses: Vec<AddressSearch>,
    /// The domains that have an alias which the text finds.
    targets: HashSet<String>,
}

impl Search {
    fn new(state: &State, text: &str) -> Self {
        let search = |text: &str| AddressSearch::new(text, state.settings().get(DELIMITER));
        let typed = search(text);
        let is_found = |row: &&Domain| typed.finds(&format!("@{}", row.name));
        let aliases = state.domains().iter().filter(|row| row.alias_of().is_some());
        let targets = aliases.filter(is_found).map(|row| row.target_name().to_owned()).collect();
        let mut addresses = Vec::new();
        if let Ok(to) = Address::parse(&typed.to_string(), true) {
            let to = resolve(state, to);
            let mailbox = blacklisted_mailbox(state, &to, wall_time());
            addresses.extend(mailbox.iter().chain([&to]).map(|to| search(to.address.as_str())));
        }
        addresses.push(typed);
        Self { addresses, targets }
    }

    fn finds(&self, key: &str) -> bool {
        self.targets.contains(domain_of(key))
            || self.addresses.iter().any(|search| search.finds(&address_of_key(key)))
    }
}

impl BlacklistView {
    /// Creates the view for a call with `options`. A `domain` must belong to the calling customer.
    pub(crate) fn new(
        state: Arc<State>,
        options: &CallOptions,
        domain: Option<&str>,
        find: Option<&str>,
    ) -> Answer<Self> {
        let domain = domain.map(domain_name).transpose()?;
        let target = domain.as_deref().and_then(|name| state.target_of(name));
        let subdomain = domain.as_ref().filter(|_| target.is_some_and(Domain::is_wildcard));
        let subdomain = subdomain.map(|name| AddressSearch::new(&format!("@{name}"), ""));
        let row = target.map(|row| row.name.clone()).or(domain);
        let find = find.filter(|text| !text.trim().is_empty());
        let search = find.map(|text| Search::new(&state, text));
        Ok(Self { state, customer: options.customer_or(None), row, subdomain, search })
    }

    /// Returns whether the entry with `key` is in the named domain, and is found by the search.
    pub(super) fn includes(&self, key: &str) -> bool {
        self.row.as_ref().is_none_or(|row| domain_of(key) == row)
            && self.subdomain.as_ref().is_none_or(|search| search.finds(&address_of_key(key)))
            && self.search.as_ref().is_none_or(|search| search.finds(key))
    }

    /// Returns the recipients that their server has rejected, blacklisted or not, in no particular
    /// order.
    pub fn recipients(&self) -> Box<dyn Iterator<Item = RejectedRecipient<'_>> + '_> {
        let (blacklist, now) = (self.state.blacklist(), wall_time());
        let is_wanted = |row: &RejectedRecipient<'_>| self.includes(row.address);
        let domains = match (&self.row, &self.customer) {
            (Some(domain), _) => [domain.as_str()].into(),
            (None, Some(id)) => {
                self.state.domains().of_customer(id).map(|row| row.name.as_str()).collect()
            }
            (None, None) => return Box::new(blacklist.rejected(now).filter(is_wanted)),
        };
        Box::new(blacklist.rejected_in(domains, now).filter(is_wanted))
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
