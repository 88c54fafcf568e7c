//! The admin calls that add, list, change and remove customers.

use std::collections::BTreeMap;

use clap::{Args, Subcommand, ValueEnum};
use mxfleet_base::smtp::pasted_address;
use mxfleet_base::system::clock::wall_time;
use mxfleet_service::customers::links::{LinkError, path, url};
use mxfleet_service::mx::mta_sts;
use mxfleet_state::State;
use mxfleet_state::customers::{Customer, CustomerCommand, CustomerStatus};
use mxfleet_state::links::LinkRequest;
use mxfleet_state::settings::{self, ReportFrequency};
use mxfleet_util::random_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::names::normalize_mx_name;
use super::page::Page;
use super::protocol::{ApiError, CallOptions, Changed};
use super::steps::{FieldError, Plan, Step, WHOLE_ROW, refused_fields};
use super::time::to_rfc3339;
use super::{Admin, Answer, run_blocking, with_contact_warning};

/// Calls about customers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum CustomerCall {
    /// Add a customer
    #[command(after_help = "Example: mxfleet customer add acme --contact ops@acme.test")]
    #[command(mut_arg("contacts", |arg| arg.required(true)))]
    Add(CustomerArgs),
    /// List customers
    List(CustomerFilter),
    /// Show one customer
    Show {
        /// ID of the customer
        id: String,
    },
    /// Change a customer's name, contacts, MX names or report
    Set(CustomerArgs),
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
        customer.link_lifetime determines how long the link is valid. A link that is made in \
        the console or with the HTTP API has only the rights of its operator.\n\n\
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

/// A customer to add or to change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct CustomerArgs {
    /// Permanent ID of the customer: lowercase letters, digits and hyphens
    pub id: String,
    /// The new values of the customer.
    #[command(flatten)]
    #[serde(flatten)]
    pub values: CustomerValues,
    /// Ignored, so that the answer of `show` can be sent back
    #[arg(skip)]
    pub version: Option<u64>,
    /// Ignored, for the same reason
    #[arg(skip)]
    pub unsubscribed: Option<Vec<String>>,
}

/// Values of a customer. One that is absent stays as it is.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct CustomerValues {
    /// Name of the customer in emails and on pages; by default the ID
    #[arg(long)]
    pub name: Option<String>,
    /// Address that receives mail about the service; may be repeated. Replaces all contacts
    #[arg(long = "contact", value_name = "ADDRESS")]
    pub contacts: Option<Vec<String>>,
    /// Whether mail is accepted for its domains
    #[arg(skip)]
    pub status: Option<CustomerStatus>,
    /// MX names for the customer's MX records, in order of preference; by default the fleet chooses
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub names: Option<Vec<String>>,
    /// How often the contacts get a report of quarantined and failed mail
    #[arg(long, value_enum)]
    pub report: Option<ReportChoice>,
}

/// How often a customer gets a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum ReportChoice {
    /// As the setting customer.report says
    Default,
    /// Never
    Off,
    /// After each day in UTC with something to act on
    Daily,
    /// Each Monday
    Weekly,
}

impl ReportChoice {
    fn of(state: &State, id: &str) -> Self {
        match state.reports(id).choice() {
            None => Self::Default,
            Some(ReportFrequency::Off) => Self::Off,
            Some(ReportFrequency::Daily) => Self::Daily,
            Some(ReportFrequency::Weekly) => Self::Weekly,
        }
    }

    fn frequency(self) -> Option<ReportFrequency> {
        match self {
            Self::Default => None,
            Self::Off => Some(ReportFrequency::Off),
            Self::Daily => Some(ReportFrequency::Daily),
            Self::Weekly => Some(ReportFrequency::Weekly),
        }
    }
}

impl CustomerValues {
    /// Returns the contacts without the names that were pasted with them.
    fn contact_addresses(&self) -> Option<Vec<String>> {
        Some(self.contacts.as_ref()?.iter().map(|text| pasted_address(text).to_owned()).collect())
    }

    /// The names of the fields, in display order.
    pub const FIELDS: &[&str] = &["name", "contacts", "status", "names", "report"];

    /// Returns the values of a customer that differ from their defaults. MX names are left out,
    /// because the fleet changes them in migrations, which applying an older file must not undo.
    pub(super) fn of(state: &State, Customer { id, name, contacts, status }: &Customer) -> Self {
        Self {
            name: (name != id).then(|| name.clone()),
            contacts: (!contacts.is_empty()).then(|| contacts.clone()),
            status: Some(*status).filter(|status| *status != CustomerStatus::default()),
            names: None,
            report: Some(ReportChoice::of(state, id)).filter(|it| *it != ReportChoice::Default),
        }
    }
}

/// Which customers are listed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct CustomerFilter {
    /// Only customers whose ID or name contains this text
    #[arg(long, value_name = "TEXT")]
    pub contains: Option<String>,
    /// The page of the list to return.
    #[command(flatten)]
    #[serde(flatten)]
    pub page: Page,
}

/// A customer, in a form that `customer/set` also accepts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CustomerRow {
    #[serde(flatten)]
    pub customer: Customer,
    /// The MX names for the customer's MX records, in order of preference.
    pub names: Vec<String>,
    /// How often the contacts get a report.
    pub report: ReportChoice,
    /// The contacts that have unsubscribed from the reports.
    pub unsubscribed: Vec<String>,
    /// The Raft log index of the last change to the customer.
    pub version: u64,
}

impl std::ops::Deref for CustomerRow {
    type Target = Customer;

    fn deref(&self) -> &Customer {
        &self.customer
    }
}

/// A login link to a customer page. It is returned only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LinkRow {
    /// The ID of the customer whose page the link opens.
    pub customer: String,
    /// The URL of the link, or only its path if `site.url` is not set.
    pub link: String,
    /// When the link expires.
    pub ends: String,
}

answers! {
    CustomerCall(admin: &Admin, options: &CallOptions);
    List(filter) => Vec<CustomerRow> = {
        let state = admin.view();
        run_blocking(move || list(&state, &filter)).await??
    };
    Show { id } => CustomerRow = {
        let state = admin.view();
        let row = state.customers().get(&id).map(|row| customer_row(&state, row));
        row.ok_or_else(|| ApiError::no_such("customer", &id, "customer list"))?
    };
    Link { id } => LinkRow = create_link(admin, id, LinkRequest::Operator, options).await?;
    Add(CustomerArgs { id, values, .. }) => Changed = {
        let state = admin.view();
        let steps = plan_new(&state, &id, &values).map_err(FieldError::joined)?;
        let added = admin.take_steps(steps, state.customers().version(&id), options).await;
        let added = added.map_err(|error| error.with_invalid_fields(|_| field_errors(&state, Some(&id), &values)))?;
        with_contact_warning(admin, &id, added)
    };
    Set(CustomerArgs { id, values, .. }) => Changed = {
        let state = admin.current_state().await?;
        let steps = plan_change(&state, &id, &values).map_err(FieldError::joined)?;
        let changed = admin.take_steps(steps, state.customers().version(&id), options).await;
        let changed = changed.map_err(|error| error.with_invalid_fields(|_| field_errors(&state, None, &values)))?;
        let changed = changed.warn(values.names.as_ref().and_then(|_| unready_names_warning(admin, &id)));
        let changed = changed.warn(values.report.and_then(|_| report_warning(&admin.view(), &id)));
        if values.contacts.is_some() { with_contact_warning(admin, &id, changed) } else { changed }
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

/// Returns a warning if the reports of the customer `id` would have no links.
fn report_warning(state: &State, id: &str) -> Option<String> {
    let is_on = state.reports(id).frequency() != ReportFrequency::Off;
    let lacks_site = state.settings().get(settings::site::URL).is_none();
    (is_on && lacks_site).then(|| "reports have no links until site.url is set".to_owned())
}

/// Returns a warning if the customer `id` must not put its MX names into its MX records yet.
fn unready_names_warning(admin: &Admin, id: &str) -> Option<String> {
    let state = admin.view();
    let mut names = state.names().of_customer(id).iter();
    if let Some(name) = names.find(|name| state.names().published_host(name).is_none()) {
        return Some(format!("{name} is not in DNS yet, so {id} must not put it into MX records"));
    }
    let what = mta_sts::describe_wait(&state, state.mta_sts().wait_of_customer(id, wall_time())?);
    Some(format!("before {id} changes its MX records, it must wait for {what}"))
}

/// Returns a valid customer with a random ID, on which single values can be validated.
pub(super) fn placeholder_customer() -> Customer {
    let (id, status) = (format!("{:x}", random_id()), CustomerStatus::Active);
    Customer { id, name: String::new(), contacts: Vec::new(), status }
}

/// Returns the reason for each field of a customer that the fleet would refuse, by field name.
pub fn field_errors(
    state: &State,
    new_id: Option<&str>,
    values: &CustomerValues,
) -> BTreeMap<String, String> {
    let rows = [
        new_id.map(|id| ("id", Customer { id: id.to_owned(), ..placeholder_customer() })),
        values.name.clone().map(|name| ("name", Customer { name, ..placeholder_customer() })),
        values
            .contact_addresses()
            .map(|contacts| ("contacts", Customer { contacts, ..placeholder_customer() })),
    ];
    refused_fields(
        state,
        rows.into_iter().flatten().map(|(field, row)| (field, CustomerCommand::Add(row))),
    )
}

/// Plans the steps that add the customer `id` with `values`.
pub(super) fn plan_new(state: &State, id: &str, values: &CustomerValues) -> Plan {
    let add = CustomerCommand::Add(Customer {
        id: id.to_owned(),
        name: values.name.clone().unwrap_or_else(|| id.to_owned()),
        contacts: values.contact_addresses().unwrap_or_default(),
        status: values.status.unwrap_or_default(),
    });
    let names = values.names.as_deref().filter(|names| !names.is_empty());
    let names = names.map(|names| assign_names(id, names)).transpose()?;
    Ok([Step::new(WHOLE_ROW, add)]
        .into_iter()
        .chain(names.map(|set| Step::new("names", set)))
        .chain(set_report(state, id, values.report)?.map(|set| Step::new("report", set)))
        .collect())
}

/// Plans the steps that change the customer `id` to `values`.
pub(super) fn plan_change(state: &State, id: &str, values: &CustomerValues) -> Plan {
    state.customers().require(id).map_err(|refusal| vec![FieldError::new(WHOLE_ROW, refusal)])?;
    let CustomerValues { name, contacts: _, status, names, report } = values.clone();
    let contacts = values.contact_addresses();
    // Unchanged contacts are left out, because setting contacts revokes the customer's login links.
    let set = |name, contacts| CustomerCommand::Set { id: id.to_owned(), name, contacts };
    let contacts = contacts.filter(|new| !state.is_in_effect(&set(None, Some(new.clone())).into()));
    let commands = [
        (WHOLE_ROW, Some(set(name, contacts))),
        ("status", status.map(|status| CustomerCommand::SetStatus { id: id.to_owned(), status })),
        ("names", names.map(|names| assign_names(id, &names)).transpose()?),
        ("report", set_report(state, id, report)?),
    ];
    Ok(commands
        .into_iter()
        .filter_map(|(field, set)| Step::if_needed(state, field, set?))
        .collect())
}

/// Returns the command for a `choice` that is new. Only such a choice needs cluster version 19.
fn set_report(
    state: &State,
    id: &str,
    choice: Option<ReportChoice>,
) -> Result<Option<CustomerCommand>, Vec<FieldError>> {
    let Some(choice) = choice.filter(|new| *new != ReportChoice::of(state, id)) else {
        return Ok(None);
    };
    let frequency = state.hosts().since(choice.frequency());
    let frequency = frequency.map_err(|refusal| vec![FieldError::new("report", refusal)])?;
    Ok(Some(CustomerCommand::SetReport { id: id.to_owned(), frequency }))
}

fn assign_names(id: &str, names: &[String]) -> Result<CustomerCommand, Vec<FieldError>> {
    let names = names.iter().map(|name| normalize_mx_name(name)).collect::<Result<_, _>>();
    let names = names.map_err(|error| vec![FieldError::new("names", error)])?;
    Ok(CustomerCommand::AssignNames { id: id.to_owned(), names })
}

fn list(state: &State, filter: &CustomerFilter) -> Answer<Vec<CustomerRow>> {
    let part = filter.contains.as_deref().unwrap_or_default().to_lowercase();
    let is_wanted =
        |row: &Customer| row.id.contains(&part) || row.name.to_lowercase().contains(&part);
    let find = |after: &str, count| state.customers().page(after, count, is_wanted).collect();
    let rows: Vec<&Customer> = filter.page.rows(find)?;
    Ok(rows.into_iter().map(|row| customer_row(state, row)).collect())
}

pub(super) fn customer_row(state: &State, customer: &Customer) -> CustomerRow {
    CustomerRow {
        customer: customer.clone(),
        names: state.names().of_customer(&customer.id).to_vec(),
        report: ReportChoice::of(state, &customer.id),
        unsubscribed: state.reports(&customer.id).unsubscribed().to_vec(),
        version: state.customers().version(&customer.id),
    }
}

/// Creates a login link to a customer's page. If `operator` is given, the link has that operator's
/// rights and ends with the operator.
pub(super) async fn create_link(
    admin: &Admin,
    customer: String,
    requested: LinkRequest,
    options: &CallOptions,
) -> Answer<LinkRow> {
    let secret = admin.links.issue(&customer, requested, &options.actor).await?;
    let state = admin.view();
    let (_, ends_at) = state
        .links()
        .customer(&secret.hash(), wall_time())
        .ok_or_else(|| ApiError::unavailable("the link expired immediately; try again"))?;
    let link = url(&state, &secret).unwrap_or_else(|| path(&secret));
    Ok(LinkRow { customer, link, ends: to_rfc3339(ends_at) })
}

impl From<LinkError> for ApiError {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Refused(refusal) => refusal.into(),
            error => Self::unavailable(error.to_string()),
        }
    }
}
