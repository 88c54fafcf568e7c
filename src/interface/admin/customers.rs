//! Calls about customers.

use clap::Subcommand;
use mxfleet_cluster::{Customer, CustomerCommand, CustomerStatus, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::names::canonical;
use super::protocol::{ApiError, CallOptions, Changed};
use super::time::render;
use super::{Admin, Answer, with_contact_warning};
use crate::base::system::clock::wall_ms;
use crate::service::customers::portal::{PortalError, path, url};

/// Calls about customers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum CustomerCall {
    /// Add a customer
    #[command(after_help = "Example: mxfleet customer add acme --contact ops@acme.test")]
    Add {
        /// Permanent ID: lowercase letters, digits and hyphens
        id: String,
        /// Address that receives mail about the service; may be repeated
        #[arg(long = "contact", value_name = "ADDRESS", required = true)]
        contacts: Vec<String>,
        /// Name of the customer in emails and on pages; by default the ID
        #[arg(long)]
        name: Option<String>,
    },
    /// List all customers
    List,
    /// Show one customer
    Show {
        /// ID of the customer
        id: String,
    },
    /// Change a customer's name, contacts or MX names
    Set {
        /// ID of the customer
        id: String,
        /// New name of the customer in emails and on pages
        #[arg(long)]
        name: Option<String>,
        /// Contact address; may be repeated. Replaces all contacts
        #[arg(long = "contact", value_name = "ADDRESS")]
        contacts: Option<Vec<String>>,
        /// MX names for the customer's MX records, in order of preference
        #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
        names: Option<Vec<String>>,
    },
    /// Reject new mail for the customer's domains temporarily (450). Queued mail is still delivered
    Suspend {
        /// ID of the customer
        id: String,
    },
    /// Accept mail for the customer's domains again
    Resume {
        /// ID of the customer
        id: String,
    },
    /// Create a login link to the customer page and print it
    #[command(after_help = "Anyone who has the link can see the customer's domains, queued mail \
        and blacklisted recipients, and can remove recipients from the blacklist. The setting \
        customer.link_lifetime determines how long the link is valid.\n\n\
        Once site.url is set, customers can request links by mail at /customer on the status \
        page.\n\n\
        Example: mxfleet customer link acme")]
    Link {
        /// ID of the customer
        id: String,
    },
    /// Remove a customer that has no domains
    Remove {
        /// ID of the customer
        id: String,
    },
}

/// A customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CustomerRow {
    /// Its ID.
    pub id: String,
    /// Its display name.
    pub name: String,
    pub status: CustomerStatus,
    /// Contact addresses.
    pub contacts: Vec<String>,
    /// The MX names for its MX records, in order of preference.
    pub names: Vec<String>,
    /// The log index of the last change.
    pub version: u64,
}

/// A login link to a customer page. It is returned only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkRow {
    /// ID of the customer.
    pub customer: String,
    /// The URL; only its path if `site.url` is not set.
    pub link: String,
    /// When it expires.
    pub ends: String,
}

answers! {
    CustomerCall(admin: &Admin, options: &CallOptions);
    List => Vec<CustomerRow> = {
        let state = admin.view();
        state.customers().iter().map(|row| customer_row(&state, row)).collect()
    };
    Show { id } => CustomerRow = {
        let state = admin.view();
        let row = state.customers().get(&id).map(|row| customer_row(&state, row));
        row.ok_or_else(|| ApiError::no_such("customer", &id, "customer list"))?
    };
    Link { id } => LinkRow = link(admin, id, options).await?;
    Add { id, name, contacts } => Changed = {
        let (name, status) = (name.unwrap_or_else(|| id.clone()), CustomerStatus::Active);
        let add = CustomerCommand::Add(Customer { id: id.clone(), name, contacts, status });
        with_contact_warning(admin, &id, admin.change(add, options).await?)
    };
    Set { id, name, contacts, names: None } => Changed = {
        let has_contacts = contacts.is_some();
        let set = CustomerCommand::Set { id: id.clone(), name, contacts };
        let changed = admin.change(set, options).await?;
        if has_contacts { with_contact_warning(admin, &id, changed) } else { changed }
    };
    Set { id, name, contacts, names: Some(names) } => Changed = {
        let names = names.iter().map(|name| canonical(name)).collect::<Result<_, _>>()?;
        let is_more = name.is_some() || contacts.is_some();
        let set = CustomerCommand::Set { id: id.clone(), name, contacts };
        let assigned = admin.change(CustomerCommand::AssignNames { id, names }, options).await?;
        if is_more { admin.change(set, &options.next()).await? } else { assigned }
    };
    Suspend { id } => Changed = {
        let status = CustomerStatus::Suspended;
        admin.change(CustomerCommand::SetStatus { id, status }, options).await?
    };
    Resume { id } => Changed = {
        let status = CustomerStatus::Active;
        admin.change(CustomerCommand::SetStatus { id, status }, options).await?
    };
    Remove { id } => Changed = admin.change(CustomerCommand::Remove { id }, options).await?;
}

fn customer_row(state: &State, customer: &Customer) -> CustomerRow {
    CustomerRow {
        id: customer.id.clone(),
        name: customer.name.clone(),
        status: customer.status,
        contacts: customer.contacts.clone(),
        names: state.names().of_customer(&customer.id).to_vec(),
        version: state.customers().version(&customer.id),
    }
}

async fn link(admin: &Admin, customer: String, options: &CallOptions) -> Answer<LinkRow> {
    let secret = admin.portal.links.issue(&customer, &options.actor).await?;
    let state = admin.view();
    let (_, ends_ms) = state
        .links()
        .customer(&secret.hash(), wall_ms())
        .ok_or_else(|| ApiError::unavailable("the link expired immediately; try again"))?;
    let link = url(&state, &secret).unwrap_or_else(|| path(&secret));
    Ok(LinkRow { customer, link, ends: render(ends_ms) })
}

impl From<PortalError> for ApiError {
    fn from(error: PortalError) -> Self {
        match error {
            PortalError::Refused(refusal) => refusal.into(),
            error => Self::unavailable(error.to_string()),
        }
    }
}
