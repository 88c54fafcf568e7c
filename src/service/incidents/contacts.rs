//! Finds the contacts that a notification about a failing server can reach. This module does no
//! I/O.

use mxfleet_base::smtp::Address;
use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_state::customers::Customer;
use mxfleet_state::{Route, State};

/// Returns the contacts of `customer` whose mail does not go to the servers of `domains`.
pub(super) fn contacts_outside<'a>(
    state: &State,
    customer: &Customer,
    domains: &(impl Iterator<Item = &'a str> + Clone),
) -> Vec<Address> {
    // Only the customer's own domains count. Another customer could add the domain of a contact
    // just to suppress the notification.
    let row = |domain: &str| state.target_of(domain).filter(|row| row.customer == customer.id);
    let is_behind = |contact: &Address, domain: &str| {
        let is_shared = row(contact.domain()).zip(row(domain)).is_some_and(|(here, there)| {
            here.name == there.name || (here.route != Route::Mx && here.route == there.route)
        });
        contact.domain() == domain || is_shared
    };
    let mut found = contacts(customer);
    found.retain(|contact| !domains.clone().any(|domain| is_behind(contact, domain)));
    found
}

/// Returns a warning for operators if no contact of `customer` would be reachable while its mail
/// servers fail.
pub fn unreachable_warning(state: &State, customer: &str) -> Option<String> {
    let row = state.customers().get(customer)?;
    let domains = state.domains().of_customer(customer).map(|domain| domain.name.as_str());
    let domains: Vec<&str> = domains.collect();
    if !contacts_outside(state, row, &domains.iter().copied()).is_empty() {
        return None;
    }
    let advice = format!(
        "add one elsewhere: `mxfleet customer set {customer} --contact ...` (with all contacts)"
    );
    Some(match contacts(row).is_empty() {
        true => format!("customer {customer} has no valid contact; {advice}"),
        false => format!(
            "if the mail server of customer {customer} fails, no contact can be notified, because \
             all are in its own domains; {advice}"
        ),
    })
}
