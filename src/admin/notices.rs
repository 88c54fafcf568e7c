//! Calls about notices on the status page.

use std::collections::BTreeMap;

use clap::Subcommand;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::State;
use mxfleet_state::notices::{Notice, NoticeCommand, NoticeStatus};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::answer::answers;
use super::protocol::{ApiError, CallOptions, Changed};
use super::steps::refused_fields;
use super::time::parse;
use super::{Admin, Answer};

/// Calls about notices.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum NoticeCall {
    /// Publish a notice about an outage or planned work, or mere information
    #[command(after_help = "Examples:\n  \
        mxfleet notice open --title \"mx1 is slow\" --text \"We are investigating.\"\n  \
        mxfleet notice open --title \"Maintenance of mx1\" --text \"Mail may be delayed.\" \
        --component mx1 --starts 7d --ends 8d")]
    Open {
        /// Title, one line
        #[arg(long)]
        title: String,
        /// Description, plain text
        #[arg(long)]
        text: String,
        /// Affected host, MX name or customer domain; by default the whole service
        #[arg(long)]
        component: Option<String>,
        /// Start of planned work; now by default
        #[arg(long = "starts", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "starts")]
        starts_at: Option<UnixTime>,
        /// Expected end, at which the notice is resolved automatically
        #[arg(long = "ends", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "ends")]
        ends_at: Option<UnixTime>,
        /// It is mere information, which leaves the status of the service as it is
        #[arg(long)]
        #[serde(default)]
        information: bool,
    },
    /// Add an update to a notice, or change its times
    Update {
        /// Number of the notice
        id: u64,
        /// Text of the update
        #[arg(long)]
        text: String,
        /// New start
        #[arg(long = "starts", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "starts")]
        starts_at: Option<UnixTime>,
        /// New expected end
        #[arg(long = "ends", value_name = "TIME", value_parser = parse)]
        #[serde(rename = "ends")]
        ends_at: Option<UnixTime>,
    },
    /// Mark a notice as resolved
    Resolve {
        /// Number of the notice
        id: u64,
        /// Closing remark
        #[arg(long)]
        text: Option<String>,
    },
    /// List all notices, newest first
    List,
}

/// A notice on the status page, such as about an outage or planned work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoticeRow {
    #[serde(flatten)]
    pub notice: Notice,
    pub state: NoticeStatus,
}

answers! {
    NoticeCall(admin: &Admin, options: &CallOptions);
    List => Vec<NoticeRow> = admin.view().notices().iter().map(notice_row).collect();
    Open { title, text, component, starts_at, ends_at, information } => Changed = {
        if let Some(component) = &component {
            check_component(&admin.view(), component).map_err(|error| error.for_field("component"))?;
        }
        let open = NoticeCommand::Open { title, text, component, starts_at, ends_at, information };
        change(admin, open, options).await?
    };
    Update { id, text, starts_at, ends_at } => Changed = {
        if starts_at.is_some() {
            require_no_drain(&admin.view(), id).map_err(|error| error.for_field("starts"))?;
        }
        change(admin, NoticeCommand::Update { id, text, starts_at, ends_at }, options).await?
    };
    Resolve { id, text } => Changed = {
        require_no_drain(&admin.view(), id)?;
        change(admin, NoticeCommand::Resolve { id, text }, options).await?
    };
}

/// Refuses to move or end the notice of a scheduled drain, which would then contradict it.
fn require_no_drain(state: &State, id: u64) -> Answer<()> {
    let Some(host) = state.host_of_notice(id) else { return Ok(()) };
    Err(ApiError::conflict(format!(
        "this notice follows the scheduled drain of {}; change the date of that drain, or cancel it",
        host.name
    )))
}

async fn change(admin: &Admin, command: NoticeCommand, options: &CallOptions) -> Answer<Changed> {
    let changed = admin.change(command.clone(), options).await;
    changed.map_err(|error| error.with_invalid_fields(|_| field_errors(&admin.view(), command)))
}

/// Returns the reason for each field of `command` that the fleet refuses, by field name.
fn field_errors(state: &State, command: NoticeCommand) -> BTreeMap<String, String> {
    let open = |title: &str, text: &str, component, (starts_at, ends_at)| {
        let (title, text) = (title.to_owned(), text.to_owned());
        NoticeCommand::Open { title, text, component, starts_at, ends_at, information: false }
    };
    let (title, text, component, times) = match command {
        NoticeCommand::Open { title, text, component, starts_at, ends_at, .. } => {
            (title, text, component, (starts_at, ends_at))
        }
        NoticeCommand::Update { id, text, starts_at, ends_at } => {
            let old = state.notices().iter().find(|notice| notice.id == id);
            let starts_at = starts_at.or(old.map(|old| old.starts_at));
            ("-".to_owned(), text, None, (starts_at, ends_at.or(old.and_then(|old| old.ends_at))))
        }
        NoticeCommand::Resolve { text, .. } => {
            ("-".to_owned(), text.unwrap_or_default(), None, (None, None))
        }
    };
    let commands = [
        ("title", open(&title, "", None, (None, None))),
        ("text", open("-", &text, None, (None, None))),
        ("component", open("-", "", component, (None, None))),
        ("ends", open("-", "", None, times)),
    ];
    refused_fields(state, commands)
}

/// Fails unless `component` is a host, an MX name or a domain. Customers read it, so it must be a
/// name that they know.
fn check_component(state: &State, component: &str) -> Result<(), ApiError> {
    let is_known = state.hosts().named(component).is_some()
        || state.names().get(component).is_some()
        || state.domains().get(component).is_some();
    if is_known {
        return Ok(());
    }
    Err(ApiError::not_found(format!(
        "there is no host, MX name or domain {}; omit --component if the notice is about the whole \
         service",
        component.escape_debug()
    )))
}

/// Converts a notice to the form that the API and the status page return.
pub fn notice_row(notice: &Notice) -> NoticeRow {
    NoticeRow { notice: notice.clone(), state: notice.status(wall_time()) }
}
