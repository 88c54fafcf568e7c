//! Counts the customers of each MX name, and the customers with two names on one host, whose mail
//! is delayed if that host fails.

use std::collections::BTreeMap;

use mxfleet_state::State;
use mxfleet_state::names::MxName;

/// The numbers of customers that use one MX name.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CustomerCounts {
    /// The number of customers that the name is assigned to, or whose MX records still contain it.
    pub(super) all: u64,
    /// The number of the name's customers that have another MX name on the same host.
    pub(super) on_one_host: u64,
}

/// Counts the customers of each MX name.
pub(super) fn count_customers(state: &State) -> BTreeMap<&str, CustomerCounts> {
    let host = |name: &String| state.names().get(name).and_then(MxName::desired_host);
    let mut holders: BTreeMap<&str, CustomerCounts> = BTreeMap::new();
    for (customer, seen) in state.migrations().observed_names() {
        let names = state.names().of_customer(customer);
        let left = seen.iter().filter(|name| !names.contains(name));
        for name in names.iter().chain(left) {
            holders.entry(name).or_default().all += 1;
        }
        for name in names {
            let Some(here) = host(name) else { continue };
            let mut others = names.iter().filter(|other| *other != name);
            if others.any(|other| host(other) == Some(here)) {
                holders.entry(name).or_default().on_one_host += 1;
            }
        }
    }
    holders
}
