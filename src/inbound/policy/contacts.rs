//! Finds the contact addresses of a customer, and the customers of a contact.

use mxfleet_base::smtp::Address;
use mxfleet_state::State;
use mxfleet_state::customers::Customer;

/// Returns the valid contact addresses of a customer, without duplicates.
pub fn contacts(customer: &Customer) -> Vec<Address> {
    let mut found: Vec<Address> = Vec::new();
    for contact in customer.contacts.iter().filter_map(|text| Address::parse(text, true).ok()) {
        if !found.iter().any(|known| known.is_same_mailbox(&contact)) {
            found.push(contact);
        }
    }
    found
}

/// Returns up to `most` customers that have this contact, each with the address as it is recorded.
/// This scans every customer, so it must not run on an async thread.
pub fn customers_of<'a>(
    state: &'a State,
    contact: &Address,
    most: usize,
) -> Vec<(&'a Customer, Vec<Address>)> {
    let with_contact = |customer| {
        let mut found = contacts(customer);
        found.retain(|one| one.is_same_mailbox(contact));
        (!found.is_empty()).then_some((customer, found))
    };
    state.customers().iter().filter_map(with_contact).take(most).collect()
}

#[cfg(test)]
mod tests {
    use mxfleet_state::customers::CustomerStatus;

    use super::*;

    #[test]
    fn invalid_and_repeated_contacts_are_ignored() {
        let texts = ["ops@acme.test", "a\r\nBcc: x@y.test", "no", "<x@y.test>", "ops@ACME.test"];
        let customer = Customer {
            id: "acme".to_owned(),
            name: "Acme".to_owned(),
            contacts: texts.map(str::to_owned).to_vec(),
            status: CustomerStatus::Active,
        };
        let found: Vec<String> = contacts(&customer).iter().map(ToString::to_string).collect();
        assert_eq!(found, ["ops@acme.test"]);
    }
}
