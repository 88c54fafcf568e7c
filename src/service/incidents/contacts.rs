//! Finds the contacts that a notification about a failing server can reach. This module does no
//! I/O.

use mxfleet_base::smtp::Address;
use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_state::customers::Customer;
use mxfleet_state::domains::Domain;
use mxfleet_state::{Route, State};

/// Returns the contacts of `customer` whose mail does not go to the servers of the routes with the
/// names `domains`.
pub(super) fn contacts_outside<'a>(
    state: &State,
    customer: &Customer,
    domains: &(impl Iterator<Item = &'a str> + Clone),
) -> Vec<Address> {
    // Only the customer's own domains count. Another customer could add the domain of a contact
    // just to suppress the notification.
    let own = |row: &&Domain| row.customer == customer.id;
    let is_behind = |contact: &Address, name: &str| {
        let here = state.target_of(contact.domain()).filter(own);
        let here = here.map(|row| state.route_for(row, &contact.plain_local_part()));
        let there = state.route_of(name).map(|row| state.domains().target(row)).filter(own);
        match here.zip(there) {
            Some((here, there)) => {
                here.name == there.name || (here.route != Route::Mx && here.route == there.route)
            }
            None => contact.domain() == name,
        }
    };
    let mut found = contacts(customer);
    found.retain(|contact| !domains.clone().any(|domain| is_behind(contact, domain)));
    found
}

/// Returns a warning for operators if no contact of `customer` would be reachable while its mail
/// servers fail.
pub fn unreachable_warning(state: &State, customer: &str) -> Option<String> {
    let row = state.customers().get(customer)?;
    let routes =
        state.domains().of_customer(customer).flat_map(|it| state.domains().own_routes(it));
    let domains: Vec<&str> = routes.map(|route| route.name.as_str()).collect();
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
