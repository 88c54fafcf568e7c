//! Calls about migrations: changes of MX names that customers must follow in their DNS.

mod status;

use clap::Subcommand;
use mxfleet_base::system::clock::{format_time, wall_time};
use mxfleet_service::customers::mail::{are_notifications_on, are_replies_read};
use mxfleet_state::migrations::{Migration, MigrationCommand, MigrationStage, MxChangeNeed};
use mxfleet_state::mta_sts::MtaStsWait;
use mxfleet_state::plan::Move;
use mxfleet_state::{State, abbreviated_list, settings};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::availability::{host_name, require_up};
use super::names::{LoadRow, normalize_mx_name, removal_warnings};
use super::protocol::{ApiError, CallOptions, Changed};
use super::time::parse;
use super::{Admin, Answer, run_blocking};

/// Calls about migrations.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum MigrationCall {
    /// Look up customers' MX records, and plan a migration from them. Nobody is notified yet
    #[command(after_help = "Example:\n  \
        mxfleet migration plan --retire mx1.relay.example \\\n    \
        --introduce mx-e.relay.example=mx5 --ends 35d --text \"mx1 goes away.\"")]
    Plan {
        /// MX name to retire; may be repeated
        #[arg(long, value_name = "NAME")]
        retire: Vec<String>,
        /// New MX name and its host; may be repeated. Without --retire, only as many customers
        /// switch to it as needed to balance the load
        #[arg(long, value_name = "NAME=HOST", value_parser = name_and_host)]
        introduce: Vec<(String, String)>,
        /// When the old names are removed: 35d (from now), YYYY-MM-DD or YYYY-MM-DDTHH:MM:SSZ
        #[arg(long = "ends", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "ends")]
        ends_at: UnixTime,
        /// Reason, as it appears in the emails to customers
        #[arg(long, default_value = "")]
        text: String,
        /// Show every customer, not only the first ones that must act
        #[arg(long)]
        #[serde(skip)]
        all: bool,
    },
    /// Publish the new names in DNS. When they accept mail, notify affected customers and open a
    /// notice
    Announce,
    /// Show which customers were notified, have changed their MX records, or would lose mail
    ///
    /// LOAD is the load of each host now (see `mxfleet host list`). AFTERWARDS is its load when
    /// all customers have changed their MX records.
    Status {
        /// Show every customer, not only those that need attention
        #[arg(long)]
        #[serde(skip)]
        all: bool,
    },
    /// Remind the customers that have not changed their MX records. The fleet does that by itself
    /// a week before the end
    Remind,
    /// Remove the old names from DNS. This happens automatically on the planned date, unless a
    /// customer would lose mail
    Finish {
        /// Remove them now, even if customers still use them and lose mail
        #[arg(long)]
        #[serde(default)]
        force: bool,
    },
    /// Cancel the migration, and notify the customers that were asked to change their MX records
    #[command(after_help = "New names that are in DNS are kept, because customers may use them; \
        `mxfleet name retire` removes them.")]
    Cancel,
}

/// The plan and the progress of a migration: a change of MX names that customers must follow in
/// their DNS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationRow {
    /// The number that identifies the migration.
    pub id: u64,
    pub state: MigrationState,
    /// The MX names that the migration retires.
    pub retire: Vec<String>,
    /// The MX names that the migration introduces.
    pub introduce: Vec<String>,
    /// When the old names are retired.
    pub ends: String,
    /// The reason for the migration, as it appears in the emails to customers.
    pub text: String,
    /// The number of the migration's notice on the status page.
    pub notice: Option<u64>,
    /// How many times customers were notified.
    pub rounds: u32,
    /// When the customers that have not moved will be reminded, if that is still to come.
    pub reminder: Option<String>,
    /// What the notifications to customers are waiting for, if they cannot be sent yet.
    pub waits_for: Option<String>,
    /// What keeps the old names in DNS besides customers, such as the service's own domain.
    pub holds: Vec<String>,
    /// Whether the planned end has passed while the old names are still in DNS.
    pub is_overdue: bool,
    /// The load of each host, now and after the migration.
    pub loads: Vec<LoadRow>,
    /// The moves with which `name rebalance` would balance the load afterwards. Set only for a
    /// planned migration.
    pub rebalance: Vec<Move>,
    /// The wildcard domains, listed while names are being retired. Their subdomains may have MX
    /// records of their own, which cannot be checked.
    pub wildcards: Vec<String>,
    /// The progress of each customer.
    pub customers: Vec<MigrationCustomerRow>,
}

/// How far a migration has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MigrationState {
    Planned,
    Announced,
    Finished,
    Canceled,
}

/// The progress of a customer in a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MigrationCustomerRow {
    /// The ID of the customer.
    pub customer: String,
    /// The customer's MX names before the migration.
    pub before: Vec<String>,
    /// The customer's MX names after the migration.
    pub after: Vec<String>,
    /// Whether the customer has to change its MX records; `null` if they could not be looked up.
    pub must_act: Option<bool>,
    pub notified: NotificationState,
    /// When the customer's last notification was queued.
    pub notified_at: Option<String>,
    /// The server's reply or the error, if the customer's last notification was deferred or has
    /// failed.
    pub reply: Option<String>,
    pub records: MxRecords,
    /// The domains whose MTA-STS policy does not allow all of the customer's MX names, or cannot be
    /// read.
    pub disallowed_by: Vec<String>,
    /// Whether the customer would lose mail if the old names were removed now. Such a customer
    /// delays the end of the migration.
    pub would_break: bool,
    /// Why the customer would lose mail, either at once or, if suspended, when it is resumed.
    pub why: Option<String>,
    /// Whether the customer is suspended, and so gets no notification and does not delay the
    /// migration.
    pub suspended: bool,
}

/// Whether a customer was notified of a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum NotificationState {
    #[serde(rename = "-")]
    NotNeeded,
    #[serde(rename = "not yet")]
    NotYet,
    #[serde(rename = "no contact")]
    NoContact,
    /// The last notification is queued, and no delivery attempt is known yet.
    Queued,
    /// The last notification was deferred, and will be retried.
    Deferred,
    /// The last notification has reached none of the customer's contacts.
    Failed,
    /// A server has accepted the last notification for at least one contact.
    Sent,
}

/// What a customer's MX records were last seen to contain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum MxRecords {
    /// The records still contain an MX name that is being retired.
    Old,
    /// The records contain our MX names, but none that is being retired.
    Moved,
    /// The records contain no name that is being retired, but those of a domain are dead or need a
    /// change.
    Wrong,
    /// The records contain none of our MX names.
    Elsewhere,
    Unknown,
}

/// The result of finishing a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FinishRow {
    /// Number of rows that changed.
    pub changed: u64,
    /// Suspended customers that will lose mail when they are resumed.
    pub left_out: Vec<String>,
    /// Warnings about further customers and domains that may lose mail, usually because of `force`.
    pub warnings: Vec<String>,
}

answers! {
    MigrationCall(admin: &Admin, options: &CallOptions);
    Status { .. } => MigrationRow = status(admin).await?;
    Plan { retire, introduce, ends_at, text, .. } => MigrationRow = {
        let retire = retire.iter().map(|name| normalize_mx_name(name)).collect::<Result<_, _>>()?;
        let introduce = introduce.into_iter().map(|(name, host)| Ok((normalize_mx_name(&name)?, host)));
        let introduce = introduce.collect::<Result<Vec<_>, ApiError>>()?;
        for (_, host) in &introduce {
            require_up(admin, host).await?;
        }
        let plan = MigrationCommand::Plan { retire, introduce, ends_at, text };
        change_after_survey(admin, plan, options).await?;
        status(admin).await?
    };
    Announce => Changed = change_after_survey(admin, announcement(admin).await?, options).await?;
    Remind => Changed = {
        survey_if_announced(admin).await?;
        admin.change(MigrationCommand::Remind, options).await?
    };
    Finish { force } => FinishRow = finish(admin, force, options).await?;
    Cancel => Changed = admin.change(MigrationCommand::Cancel, options).await?;
}

/// Surveys the MX names that customers use, and then applies `command`, which chooses their new
/// names on that basis.
async fn change_after_survey(
    admin: &Admin,
    command: MigrationCommand,
    options: &CallOptions,
) -> Answer<Changed> {
    // The command is tried on a copy of the state first, so that a mistake is reported without
    // waiting for the survey.
    let state = admin.current_state().await?;
    let is_repeated = options.request_id.is_some_and(|id| state.knows_request(id));
    if !is_repeated {
        State::clone(&state).try_out(&command.clone().into())?;
    }
    let findings = admin.surveyor.look_up_all().await;
    admin.surveyor.record_names(&findings).await?;
    let changed = admin.change(command, options).await?;
    admin.surveyor.record_adoption(&findings).await?;
    Ok(changed)
}

async fn survey_if_announced(admin: &Admin) -> Answer<()> {
    let stage = admin.current_state().await?.migrations().newest().map(|migration| migration.stage);
    if matches!(stage, Some(MigrationStage::Announced { .. })) {
        admin.surveyor.record(&admin.surveyor.look_up_all().await).await?;
    }
    Ok(())
}

async fn announcement(admin: &Admin) -> Result<MigrationCommand, ApiError> {
    let state = admin.view();
    let migration = state.migrations().newest().ok_or_else(no_migration)?;
    if !are_notifications_on(&state) {
        return Err(ApiError::conflict(
            "customers would not learn of the migration; run `mxfleet settings set \
             service.notifications on`, and announce again",
        ));
    }
    if !are_replies_read(&state) {
        return Err(ApiError::conflict(
            "nobody reads replies to the emails that ask customers to change their DNS; set \
             service.operators, or service.address to an address that people read, and announce \
             again",
        ));
    }
    for name in migration.introduce.iter().filter_map(|name| state.names().get(name)) {
        require_up(admin, &host_name(&state, name.home)).await?;
    }
    let late = notified_too_late(&state, migration, wall_time());
    if !late.is_empty() {
        return Err(ApiError::conflict(format!(
            "the emails to {} must wait until cached MTA-STS policies have expired \
             (mta_sts.max_age), which is after the planned end; cancel the plan, and plan it with \
             a later --ends",
            abbreviated_list(&late)
        )));
    }
    let (title, text) = notice(migration);
    Ok(MigrationCommand::Announce { title, text })
}

/// Returns the customers that must act, but whose hosted MTA-STS policies allow the new names only
/// after the migration's end.
fn notified_too_late<'a>(state: &'a State, migration: &Migration, now: UnixTime) -> Vec<&'a str> {
    let max_age = state.settings().get(settings::mta_sts::MAX_AGE);
    let is_late = |domain: &str, name: &str| match state.mta_sts().wait_reason(domain, name, now) {
        Some(MtaStsWait::Caches { until }) => until >= migration.ends_at,
        Some(MtaStsWait::Record | MtaStsWait::Certificate) => now + max_age >= migration.ends_at,
        None => false,
    };
    let steps = state.migrations().steps().filter(|(customer, step)| {
        let mut domains = state.domains().of_customer(customer);
        state.migrations().mx_change_need(customer) != MxChangeNeed::Nothing
            && domains.any(|domain| step.after.iter().any(|name| is_late(&domain.name, name)))
    });
    steps.map(|(customer, _)| customer).collect()
}

async fn finish(admin: &Admin, force: bool, options: &CallOptions) -> Answer<FinishRow> {
    // A fresh survey ensures that customers that have just switched do not block the end of the
    // migration.
    survey_if_announced(admin).await?;
    let state = admin.view();
    let blockers = state.migrations().blocking_customers();
    let users: Vec<&str> = blockers.iter().map(|(customer, _)| customer.as_str()).collect();
    let names = state.migrations().newest().map_or(&[][..], |row| &row.retire);
    let warnings = removal_warnings(&state, names, &users);
    let finish = MigrationCommand::Finish { force };
    let changed = admin.propose(finish, options).await?;
    let left_out =
        admin.view().migrations().suspended_dependents().into_iter().map(|(customer, _)| customer);
    Ok(FinishRow { changed, left_out: left_out.collect(), warnings })
}

pub(crate) async fn status(admin: &Admin) -> Answer<MigrationRow> {
    let state = admin.view();
    run_blocking(move || {
        let migration = state.migrations().newest().ok_or_else(no_migration)?;
        Ok(status::row(&state, migration))
    })
    .await?
}

fn no_migration() -> ApiError {
    ApiError::not_found("there is no migration; create one with `mxfleet migration plan`")
}

/// Returns the title and the text of a migration's notice on the status page.
fn notice(migration: &Migration) -> (String, String) {
    let (retire, introduce) = (migration.retire.join(", "), migration.introduce.join(", "));
    let ends = format_time(migration.ends_at);
    let title = match migration.retire.is_empty() {
        true => "New MX names".to_owned(),
        false => format!("Old MX names will be removed on {ends}"),
    };
    let mut lines = Vec::from_iter((!migration.text.is_empty()).then(|| migration.text.clone()));
    if !introduce.is_empty() {
        lines.push(format!("New names: {introduce}."));
    }
    if !retire.is_empty() {
        lines.push(format!("To be removed on {ends}: {retire}."));
    }
    lines.push("Affected customers receive their new MX records by mail.".to_owned());
    (title, lines.join("\n"))
}

fn name_and_host(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, host)) if !name.is_empty() && !host.is_empty() => {
            Ok((name.to_owned(), host.to_owned()))
        }
        _ => Err("write NAME=HOST, such as mx-e.relay.example=mx5".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notice_adds_little_to_the_names_and_the_reason() {
        let (retire, introduce) = (vec!["a.test".to_owned()], vec!["b.test".to_owned()]);
        let migration = Migration {
            id: 1,
            retire,
            introduce,
            ends_at: UnixTime::from_ms(1_275_264_000_000),
            text: "Why.".to_owned(),
            stage: MigrationStage::Planned,
            planned_at: UnixTime::EPOCH,
            pending_notice: None,
            notice: None,
            rounds: 0,
            overdue_at: None,
        };
        let (title, text) = notice(&migration);
        assert!(title.len() < 200, "{title}");
        // The state reserves 500 bytes for this when a migration is planned.
        assert!(text.len() - "a.testb.testWhy.".len() < 500, "{text}");
    }
}
