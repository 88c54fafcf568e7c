//! The customers, who own domains.

mod commands;

use std::sync::Arc;

pub use commands::CustomerCommand;
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::collections::Sharded;
use crate::table::{Table, save_fields};
use crate::{CommandError, CommandResult, OwnerId, State};

const ID_BYTES_MAX: usize = 64;
const ID_RULE: &str = "a customer ID is 1 to 64 lowercase letters, digits and hyphens";
const NAME_BYTES_MAX: usize = 200;
const CONTACTS_MAX: usize = 20;
const CONTACT_BYTES_MAX: usize = 320;

/// An organization whose domains the fleet relays for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Customer {
    /// The customer's short, permanent ID, made of lowercase letters, digits and hyphens.
    pub id: String,
    /// The customer's display name.
    pub name: String,
    /// Mail addresses that receive our notifications.
    pub contacts: Vec<String>,
    /// Whether mail is accepted for the customer's domains.
    pub status: CustomerStatus,
}

impl Customer {
    /// Returns whether the customer already has exactly these contacts, ignoring duplicates.
    pub(super) fn has_contacts(&self, contacts: &[String]) -> bool {
        contacts.len() <= CONTACTS_MAX && without_duplicates(contacts) == self.contacts
    }
}

/// Whether mail is accepted for a customer's domains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CustomerStatus {
    /// Mail for the customer's domains is accepted.
    #[default]
    Active,
    /// New mail for the customer's domains is rejected temporarily (4xx). Queued mail is still
    /// delivered.
    Suspended,
}

/// The table of customers.
#[derive(Debug, Clone, Default)]
pub struct Customers {
    rows: Sharded<Arc<str>, Arc<Customer>>,
    owners: Sharded<Arc<str>, OwnerId>,
    /// The owner ID that was assigned last. Its customer may have been removed since.
    last_owner: OwnerId,
}

impl Table for Customers {
    save_fields!(rows, owners, last_owner);
}

impl Customers {
    /// Returns the customer with this ID.
    pub fn get(&self, id: &str) -> Option<&Customer> {
        self.rows.get(id).map(|row| row.value.as_ref())
    }

    /// Returns the owner ID that marks the mail and records of customer `id`. For an unknown
    /// customer, returns an ID that no data has.
    pub fn owner(&self, id: &str) -> OwnerId {
        self.owners.get(id).map(|row| row.value).unwrap_or_default()
    }

    /// Returns the ID of the customer that has this owner ID. This searches all customers.
    pub fn id_of(&self, owner: OwnerId) -> Option<&str> {
        self.owners.first(1, |row| row.value == owner).pop().map(|row| &*row.key)
    }

    /// Returns about when the oldest customer was added.
    pub fn first_added_at(&self) -> Option<UnixTime> {
        self.owners.sorted().into_iter().map(|row| row.value.created_at()).min()
    }

    pub(crate) fn has_several(&self) -> bool {
        self.rows.len() > 1
    }

    /// Returns all customers, in order of ID.
    pub fn iter(&self) -> impl Iterator<Item = &Customer> {
        self.rows.sorted().into_iter().map(|row| row.value.as_ref())
    }

    /// Returns the first `count` customers that `is_wanted` accepts and whose IDs sort after
    /// `after`.
    pub fn page(
        &self,
        after: &str,
        count: usize,
        is_wanted: impl Fn(&Customer) -> bool,
    ) -> impl Iterator<Item = &Customer> {
        let rows = self.rows.first(count, |row| *row.key > *after && is_wanted(&row.value));
        rows.into_iter().map(|row| row.value.as_ref())
    }

    /// Returns the version of a customer's row for [`crate::Request::expected_version`], or 0 if
    /// there is no such customer.
    pub fn version(&self, id: &str) -> u64 {
        self.rows.get(id).map_or(0, |row| row.version)
    }

    /// Returns whether the customer exists and is not suspended.
    pub(super) fn is_active(&self, id: &str) -> bool {
        self.get(id).is_some_and(|customer| customer.status == CustomerStatus::Active)
    }

    /// Returns the customer with this ID, which must exist.
    ///
    /// # Errors
    ///
    /// Fails if there is no such customer, with a message that explains how to add it.
    pub fn require(&self, id: &str) -> Result<&Customer, CommandError> {
        self.get(id).ok_or_else(|| {
            // An ID that could be added is also safe in a command.
            CommandError::not_found(match is_valid_id(id) {
                true => format!(
                    "there is no customer {id}; `mxfleet customer add {id} --contact ADDRESS` adds it"
                ),
                false => format!("there is no customer {id}; {ID_RULE}"),
            })
        })
    }

    fn add(&mut self, at: u64, customer: &Customer, now: UnixTime) -> CommandResult {
        check(customer)?;
        if self.get(&customer.id).is_some() {
            return Err(CommandError::conflict(format!("customer {} already exists", customer.id)));
        }
        self.last_owner = self.last_owner.next(now);
        self.owners.put(customer.id.as_str().into(), 0, self.last_owner);
        let contacts = without_duplicates(&customer.contacts);
        self.put(at, Customer { contacts, ..customer.clone() })
    }

    fn set(
        &mut self,
        at: u64,
        id: &str,
        name: Option<&str>,
        contacts: Option<&[String]>,
    ) -> CommandResult {
        let mut customer = self.require(id)?.clone();
        if let Some(name) = name {
            customer.name = name.to_owned();
        }
        if let Some(contacts) = contacts {
            customer.contacts = without_duplicates(contacts);
        }
        check(&customer)?;
        self.put(at, customer)
    }

    fn set_status(&mut self, at: u64, id: &str, status: CustomerStatus) -> CommandResult {
        let customer = self.require(id)?.clone();
        self.put(at, Customer { status, ..customer })
    }

    fn remove(&mut self, id: &str) -> CommandResult {
        self.require(id)?;
        self.rows.remove(id);
        self.owners.remove(id);
        Ok(1)
    }

    fn put(&mut self, at: u64, customer: Customer) -> CommandResult {
        self.rows.put(customer.id.as_str().into(), at, Arc::new(customer));
        Ok(1)
    }

    /// Adds a pruned customer again, with the owner ID that it had.
    pub(super) fn restore(&mut self, at: u64, owner: OwnerId, customer: Customer) {
        self.owners.put(customer.id.as_str().into(), 0, owner);
        self.rows.put(customer.id.as_str().into(), at, Arc::new(customer));
    }
}

/// Removes duplicate contacts, ignoring case, so that each mailbox gets only one notification.
fn without_duplicates(contacts: &[String]) -> Vec<String> {
    let mut unique: Vec<String> = Vec::new();
    for contact in contacts.iter().take(CONTACTS_MAX + 1) {
        if !unique.iter().any(|other| other.to_lowercase() == contact.to_lowercase()) {
            unique.push(contact.clone());
        }
    }
    unique
}

pub(super) fn is_valid_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len())
        && id.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !id.starts_with('-')
}

fn check(customer: &Customer) -> Result<(), CommandError> {
    if !is_valid_id(&customer.id) {
        return Err(CommandError::invalid(ID_RULE));
    }
    if customer.name.len() > NAME_BYTES_MAX || customer.name.chars().any(char::is_control) {
        return Err(CommandError::invalid("a customer's name is at most 200 bytes of plain text"));
    }
    if customer.contacts.len() > CONTACTS_MAX {
        return Err(CommandError::invalid("a customer has at most 20 contacts"));
    }
    for contact in &customer.contacts {
        let is_plain = !contact.chars().any(|c| c.is_control() || c.is_whitespace());
        let has_parts =
            contact.rsplit_once('@').is_some_and(|(l, d)| !l.is_empty() && !d.is_empty());
        if !is_plain || !has_parts || contact.len() > CONTACT_BYTES_MAX {
            return Err(CommandError::invalid(format!(
                "contact {} is not a mail address",
                contact.escape_debug()
            )));
        }
    }
    Ok(())
}

impl State {
    pub fn customers(&self) -> &Customers {
        &self.customers
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_contacts_are_dropped() {
        let contacts = ["Ops@Acme.test", "ops@acme.test", "b@acme.test"].map(str::to_owned);
        let acme = Customer {
            id: "acme".to_owned(),
            name: "Acme".to_owned(),
            contacts: contacts.to_vec(),
            status: CustomerStatus::Active,
        };
        let mut customers = Customers::default();
        let kept = |customers: &Customers| customers.get("acme").unwrap().contacts.clone();
        customers.add(1, &acme, UnixTime::EPOCH).unwrap();
        assert_eq!(kept(&customers), ["Ops@Acme.test", "b@acme.test"]);
        customers.set(2, "acme", None, Some(&["c@acme.test".to_owned()])).unwrap();
        customers.set(3, "acme", None, Some(&contacts)).unwrap();
        assert_eq!(kept(&customers), ["Ops@Acme.test", "b@acme.test"]);
    }
}
