//! Calls about notifications to customers: their templates, previews and tests.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::{Args, Subcommand};
use futures_util::future::join_all;
use mxfleet_base::smtp::Address;
use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_reports::signing;
use mxfleet_reports::signing::signing_domain;
use mxfleet_service::customers::mail::{Draft, MailError, Notification, NotificationKind, example};
use mxfleet_service::incidents::incident_notification;
use mxfleet_service::mx::migration_notification;
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::domains::Proof;
use mxfleet_state::migrations::{MigrationCommand, MxChangeNeed};
use mxfleet_state::settings::ReportFrequency;
use mxfleet_state::{Command, State};
use mxfleet_util::random_id;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::timeout;

use super::answer::{answers, to_json};
use super::audit::Event;
use super::protocol::{ApiError, CallOptions};
use super::{Admin, Answer, reports};

/// The time limit for looking up the DKIM record while an operator waits.
const DNS_TIMEOUT: Duration = Duration::from_secs(4);

/// Calls about notifications.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum NotificationCall {
    /// List the notifications, and the files on this host that replace their templates
    List,
    /// Print the built-in template of a notification, for example to translate it
    #[command(after_help = "Example: mxfleet notification show migration > migration.txt")]
    Show {
        /// Name of the notification
        name: NotificationKind,
    },
    /// Print a notification as a customer would get it now. Nothing is sent
    #[command(after_help = "Example: mxfleet notification preview migration --customer acme")]
    Preview(PreviewArgs),
    /// Send the preview of a notification to the operators. The customer gets nothing
    #[command(after_help = "Example: mxfleet notification test migration --to me@relay.example")]
    Test {
        /// The notification to send as a test.
        #[command(flatten)]
        #[serde(flatten)]
        notification: PreviewArgs,
        /// Recipient; by default those of the setting service.operators
        #[arg(long, value_name = "ADDRESS")]
        to: Option<String>,
    },
    /// Print the DNS record of the DKIM key that signs notifications and bounces, and look it up
    Dkim {
        /// Sign with a new key from now on. Its record must be published, too
        #[arg(long)]
        #[serde(default)]
        replace: bool,
    },
}

/// A notification to look at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
pub struct PreviewArgs {
    /// Name of the notification
    pub name: NotificationKind,
    /// Customer whose data it has; by default the first one that would get it
    #[arg(long, value_name = "ID")]
    pub customer: Option<String>,
}

/// A kind of notification to customers, with its template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NotificationRow {
    pub name: NotificationKind,
    /// A description of when the notification is sent.
    pub about: String,
    /// The file on this host that replaces the built-in template, if there is one.
    pub file: Option<String>,
    /// The built-in template.
    pub template: String,
}

/// A notification as a customer would get it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PreviewRow {
    /// The ID of the customer whose data fills the template.
    pub customer: String,
    pub from: String,
    /// The customer's contacts or, for a test, the addresses that the test was sent to.
    pub to: Vec<String>,
    pub subject: String,
    pub body: String,
    /// The same content as HTML, if the notification has that too.
    pub html: Option<String>,
    /// The variables that the template was rendered with.
    pub variables: Value,
    /// A note on how the preview differs from a real notification.
    pub note: Option<String>,
}

/// The DNS record of the DKIM key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DkimRecordRow {
    /// The name of the TXT record.
    pub name: String,
    /// The text of the TXT record. In a zone file, it must be split into strings of at most 255
    /// bytes.
    pub text: String,
    /// Whether the record is in DNS; `null` if DNS does not answer.
    pub published: Option<bool>,
}

answers! {
    NotificationCall(admin: &Admin, options: &CallOptions);
    List => Vec<NotificationRow> = NotificationKind::all().map(|kind| row(admin, kind)).collect();
    Show { name } => NotificationRow = row(admin, name);
    Preview(notification) => PreviewRow = preview(admin, &notification, &options.actor).await?;
    Test { notification, to } => PreviewRow =
        send_test(admin, &notification, to.as_deref(), &options.actor).await?;
    Dkim { replace } => Vec<DkimRecordRow> = dkim_records(admin, replace, &options.actor).await?;
}

/// Returns the DNS record of the DKIM key, or one for each host if the service has no domain.
/// Creates a key first if there is none or `replace` is set.
async fn dkim_records(admin: &Admin, replace: bool, actor: &str) -> Answer<Vec<DkimRecordRow>> {
    let present = admin.view().dkim_key().map(|key| key.selector.clone());
    if replace || present.is_none() {
        let created = signing::create_key(&admin.cluster, actor, present).await;
        created.map_err(|error| ApiError::unavailable(format!("no new key: {error}")))?;
    }
    let state = admin.view();
    let key = state.dkim_key().ok_or_else(|| ApiError::unavailable("there is no key yet"))?;
    let hostnames = state.hosts().iter().map(|host| host.outbound.hostname.as_str());
    let hostnames = hostnames.filter(|name| !name.is_empty()).chain([&*admin.mailer.hostname]);
    let domains: BTreeSet<_> = hostnames.map(|name| signing_domain(&state, name)).collect();
    let row = async |domain: &String| {
        let (name, text) = signing::key_txt_record(key, domain);
        let record = Proof { name, text };
        let found = timeout(DNS_TIMEOUT, admin.router.is_published(&record)).await;
        let published = found.ok().and_then(Result::ok);
        DkimRecordRow { name: record.name, text: record.text, published }
    };
    Ok(join_all(domains.iter().map(row)).await)
}

fn row(admin: &Admin, name: NotificationKind) -> NotificationRow {
    NotificationRow {
        name,
        about: name.sent_when().to_owned(),
        file: admin.mailer.templates.file(name).map(|path| path.display().to_string()),
        template: name.built_in_template().to_owned(),
    }
}

async fn preview(admin: &Admin, args: &PreviewArgs, actor: &str) -> Answer<PreviewRow> {
    let (state, kind) = (admin.view(), args.name);
    let customer = customer_for(admin, &state, args)?;
    let (draft, note) = draft(admin, &state, kind, &customer).await?;
    let mut to = contacts(&customer);
    if kind == NotificationKind::Report {
        to = reports::subscribers(&state, &customer);
        let what = format!("notification preview report --customer {}", customer.id);
        admin.record(actor, Event::Search { what });
    }
    let notification = admin.mailer.templates.fill(&draft).map_err(|error| {
        ApiError::invalid(format!("{error}; customer {} would get the built-in text", customer.id))
    })?;
    Ok(PreviewRow {
        from: admin.mailer.sender(&state)?.to_string(),
        to: to.iter().map(Address::to_string).collect(),
        customer: customer.id,
        subject: notification.subject,
        body: notification.body,
        html: notification.html,
        variables: to_json(&draft.variables)?,
        note,
    })
}

fn is_about_migration(kind: NotificationKind) -> bool {
    match kind {
        NotificationKind::Addresses
        | NotificationKind::Incident
        | NotificationKind::IncidentEnded
        | NotificationKind::LoginLink
        | NotificationKind::Report => false,
        NotificationKind::Migration
        | NotificationKind::MigrationCanceled
        | NotificationKind::MigrationEnded
        | NotificationKind::MigrationReminder => true,
    }
}

/// Picks the customer for a preview: the requested one, or else the first that would get the
/// notification, or else any customer or an example.
fn customer_for(admin: &Admin, state: &State, args: &PreviewArgs) -> Answer<Customer> {
    if let Some(id) = &args.customer {
        let found = state.customers().get(id).cloned();
        return found.ok_or_else(|| ApiError::no_such("customer", id, "customer list"));
    }
    let incidents = state.incidents().open(admin.now());
    let gets_it = |row: &&Customer| match is_about_migration(args.name) {
        true => state.migrations().mx_change_need(&row.id) == MxChangeNeed::Change,
        false if args.name == NotificationKind::Report => {
            state.reports(&row.id).frequency() != ReportFrequency::Off
        }
        false => incidents.iter().any(|incident| incident.customer == row.id),
    };
    let found = state.customers().iter().find(gets_it).or(state.customers().iter().next());
    Ok(found.cloned().unwrap_or_else(|| Customer {
        id: "example".to_owned(),
        name: "Example Inc.".to_owned(),
        contacts: Vec::new(),
        status: CustomerStatus::Active,
    }))
}

/// Drafts a notification for a preview, with real data where there is any. Also returns a note on
/// how it differs from a real notification.
async fn draft(
    admin: &Admin,
    state: &State,
    kind: NotificationKind,
    customer: &Customer,
) -> Answer<(Draft, Option<String>)> {
    let id = &customer.id;
    if kind == NotificationKind::Report {
        let note = reports::preview_note(state, customer);
        return Ok((reports::preview(admin, state, customer).await?, Some(note)));
    }
    let is_open = state.migrations().newest().is_some_and(|migration| migration.is_open());
    let mut then = state.clone();
    if is_open && kind == NotificationKind::MigrationCanceled {
        then.try_out(&Command::Migration(MigrationCommand::Cancel))?;
    }
    if let Some(migration) =
        then.migrations().newest().filter(|_| is_open && is_about_migration(kind))
    {
        let found = admin.surveyor.look_up(vec![id.clone()]).await.remove(id).unwrap_or_default();
        let note = (state.migrations().mx_change_need(id) == MxChangeNeed::Nothing).then(|| {
            format!("{id} need not change its MX records, so it gets no such notification")
        });
        return Ok((
            Draft { kind, ..migration_notification(&then, migration, customer, &found) },
            note,
        ));
    }
    let mut incidents = state.incidents().open(admin.now());
    incidents.retain(|incident| incident.customer == id);
    if kind == NotificationKind::Incident && !incidents.is_empty() {
        return Ok((incident_notification(state, customer, &incidents, false), None));
    }
    let domain = state.domains().of_customer(id).next();
    let facts = example(kind, domain.map_or("customer.example", |row| &row.name));
    let note = match kind {
        NotificationKind::Addresses => "the addresses and their date are examples",
        NotificationKind::LoginLink => "the link and its date are examples",
        _ if is_about_migration(kind) => "no migration is open, so names and dates are examples",
        _ => "the incident is an example",
    };
    Ok((Draft::new(kind, String::new(), state, customer, facts), Some(note.to_owned())))
}

async fn send_test(
    admin: &Admin,
    args: &PreviewArgs,
    to: Option<&str>,
    actor: &str,
) -> Answer<PreviewRow> {
    let state = admin.view();
    let to: Vec<&str> = to.map_or_else(|| state.settings().operators().collect(), |to| vec![to]);
    if to.is_empty() {
        return Err(ApiError::invalid("name a recipient with --to, or set service.operators"));
    }
    let address = |text: &str| {
        let invalid = || ApiError::invalid(format!("{} is not an address", text.escape_debug()));
        Address::parse(text, true).map_err(|_| invalid())
    };
    let to: Vec<Address> = to.into_iter().map(address).collect::<Result<_, _>>()?;
    let row = preview(admin, args, actor).await?;
    let (subject, id) = (format!("[Test] {}", row.subject), format!("test-{:032x}", random_id()));
    let (body, html) = (row.body.clone(), row.html.clone());
    let notification = Notification { subject: subject.clone(), id, body, html, unsubscribe: None };
    admin.deliveries.accept(admin.mailer.store_rendered(&state, &to, None, notification).await?);
    Ok(PreviewRow { to: to.iter().map(Address::to_string).collect(), subject, ..row })
}

impl From<MailError> for ApiError {
    fn from(error: MailError) -> Self {
        Self::unavailable(error.to_string())
    }
}
