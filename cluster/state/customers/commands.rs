//! The commands that add, change and remove customers.

use mxfleet_util::Since;
use serde::{Deserialize, Serialize};

use super::{Customer, CustomerStatus};
use crate::settings::ReportFrequency;
use crate::table::{Table, TableCommand};
use crate::{CommandError, CommandResult, RowKey, State, domains, mta_sts, names};

/// A command that adds, changes or removes a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CustomerCommand {
    Add(Customer),
    /// Changes a customer's name or contacts.
    Set {
        /// The customer's ID.
        id: String,
        /// The new display name, or `None` to keep the name.
        name: Option<String>,
        /// The new list of contact addresses, or `None` to keep the list.
        contacts: Option<Vec<String>>,
    },
    /// Suspends or resumes a customer.
    SetStatus {
        /// The customer's ID.
        id: String,
        status: CustomerStatus,
    },
    /// Removes a customer that has no domains.
    Remove {
        /// The customer's ID.
        id: String,
    },
    /// Assigns the MX names that the customer puts in its MX records.
    AssignNames {
        /// The customer's ID.
        id: String,
        /// The MX names, in order of preference.
        names: Vec<String>,
    },
    /// Sets how often the customer gets a report.
    SetReport {
        /// The customer's ID.
        id: String,
        /// The frequency, or `None` for the fleet's default.
        frequency: Since<19, Option<ReportFrequency>>,
    },
}

impl TableCommand for CustomerCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        let at = state.applied_index;
        match self {
            Self::Add(customer) => {
                state.customers.add(at, customer, state.request_time)?;
                names::assign_new(state, &customer.id);
                Ok(1)
            }
            Self::Set { id, name, contacts } => {
                let changed = state.customers.set(at, id, name.as_deref(), contacts.as_deref())?;
                if let Some(contacts) = contacts {
                    state.links.forget_customer(id);
                    state.follow_contacts(id, contacts);
                }
                Ok(changed)
            }
            Self::SetStatus { id, status } => {
                let changed = state.customers.set_status(at, id, *status)?;
                let names: Vec<_> =
                    state.domains.of_customer(id).map(|row| row.name.clone()).collect();
                names.iter().for_each(|name| mta_sts::follow_domain(state, name));
                Ok(changed)
            }
            Self::Remove { id } => remove(state, id),
            Self::AssignNames { id, names } => names::assign(state, id, names),
            Self::SetReport { id, frequency } => {
                // The row stays as it is, and gets a new version.
                let changed = state.customers.set(at, id, None, None)?;
                state.set_report_frequency(id, **frequency);
                Ok(changed)
            }
        }
    }

    fn summary(&self) -> Option<String> {
        Some(match self {
            Self::Add(customer) => {
                let (name, contacts) = (Some(&customer.name), Some(&customer.contacts));
                format!("customer add {}{}", customer.id, Self::options(name, contacts))
            }
            Self::Set { id, name, contacts } => {
                format!("customer set {id}{}", Self::options(name.as_ref(), contacts.as_ref()))
            }
            Self::SetStatus { id, status: CustomerStatus::Active } => {
                format!("customer resume {id}")
            }
            Self::SetStatus { id, status: CustomerStatus::Suspended } => {
                format!("customer suspend {id}")
            }
            Self::Remove { id } => format!("customer remove {id}"),
            Self::AssignNames { id, names } => {
                format!("customer set {id} --names {}", names.join(","))
            }
            Self::SetReport { id, frequency } => match **frequency {
                Some(frequency) => format!("customer set {id} --report {frequency}"),
                None => format!("customer set {id} --report default"),
            },
        })
    }

    fn row(&self) -> Option<RowKey<'_>> {
        match self {
            Self::Add(Customer { id, .. })
            | Self::Set { id, .. }
            | Self::SetStatus { id, .. }
            | Self::AssignNames { id, .. }
            | Self::SetReport { id, .. }
            | Self::Remove { id } => Some(RowKey::Customer(id)),
        }
    }
}

impl CustomerCommand {
    /// Formats a name and contacts as command-line options, for the audit log.
    pub(crate) fn options(name: Option<&String>, contacts: Option<&Vec<String>>) -> String {
        let name = name.map(|name| format!(" --name '{name}'"));
        let contacts =
            contacts.into_iter().flatten().map(|contact| format!(" --contact {contact}"));
        name.into_iter().chain(contacts).collect()
    }
}

fn remove(state: &mut State, id: &str) -> CommandResult {
    if let Some(domain) = state.domains.of_customer(id).next() {
        return Err(CommandError::conflict(format!(
            "customer {id} still has domain {}; remove its domains first",
            domain.name
        )));
    }
    let owner = state.customers.owner(id);
    state.customers.remove(id)?;
    domains::remember_customer(state, id, owner);
    state.for_each_table(|table| table.forget_customer(id));
    Ok(1)
}
