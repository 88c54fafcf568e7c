//! Reads the audit log, and records events such as logins and searches, which do not change the
//! replicated tables.

mod pending;
mod recorder;
mod searches;

use std::net::IpAddr;

use clap::Args;
use mxfleet_state::audit::{AuditEntry, AuditRecord};
use mxfleet_state::{AuditKind, State};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::recorder::Recorder;
use super::protocol::ApiError;
use super::time::parse_past;
use super::{Admin, Answer, run_blocking};

/// The number of records returned if the call sets no limit.
const DEFAULT_LIMIT: usize = 50;
/// The most audit records in one answer. They take about 40 MiB of memory while they are sent.
pub const RECORDS_MAX: usize = 50_000;

/// An action on this host that belongs in the audit log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Login,
    Logout,
    /// A login link or token was invalid. The client's address is recorded as the actor.
    FailedLogin {
        client: IpAddr,
        reason: &'static str,
    },
    /// Mail was searched for or looked at; `what` is a command line.
    Search {
        what: String,
    },
    /// A call or page was refused before it reached the replicated state.
    Denied {
        what: String,
        why: String,
    },
    /// Queued mail was changed; `what` is a command line.
    Change {
        what: String,
    },
}

/// Which records to show. All conditions must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
#[command(after_help = "Examples:\n  \
    mxfleet cluster audit --kind search --contains acme.test --since 30d\n  \
    mxfleet cluster audit --all --output json > audit.json")]
pub struct AuditCall {
    /// Only these kinds: change, login, failed-login, link-request, search or denied
    #[arg(long, value_delimiter = ',', value_parser = parse_kind)]
    #[serde(default)]
    pub kind: Vec<AuditKind>,
    /// Only records whose actor contains this text
    #[arg(long, value_name = "TEXT")]
    pub actor: Option<String>,
    /// Only records that came through this host
    #[arg(long, value_name = "NAME")]
    pub host: Option<String>,
    /// Only records that contain this text anywhere
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    pub contains: Option<String>,
    /// Only records at or after this time: `today`, `yesterday`, `2h` (2 hours ago), a date, or a
    /// date and time
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only records before this time
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Only records before the one with this ID, which is the last one of the page before
    #[arg(long, value_name = "ID")]
    pub before: Option<u64>,
    /// Maximum number of records. A page with fewer is the last one
    #[arg(long, default_value_t = DEFAULT_LIMIT)]
    #[serde(default = "limit")]
    pub limit: usize,
    /// Show all records, to export them
    #[arg(long, conflicts_with = "limit")]
    #[serde(skip)]
    pub all: bool,
}

fn limit() -> usize {
    DEFAULT_LIMIT
}

/// Parses the name of a kind of audit record, such as `failed-login`.
///
/// # Errors
///
/// Returns a message that lists the valid names if `text` is none of them.
pub fn parse_kind(text: &str) -> Result<AuditKind, String> {
    let kind = AuditKind::ALL.into_iter().find(|kind| kind.as_str() == text);
    kind.ok_or_else(|| format!("use {}", AuditKind::ALL.map(AuditKind::as_str).join(", ")))
}

/// A record of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AuditRow {
    /// The ID of the record. Newer records have higher IDs.
    pub id: u64,
    pub kind: AuditKind,
    #[serde(flatten)]
    pub record: AuditRecord,
}

impl From<&AuditEntry> for AuditRow {
    fn from(AuditEntry { id, kind, record }: &AuditEntry) -> Self {
        Self { id: *id, kind: *kind, record: record.clone() }
    }
}

impl AuditCall {
    /// Returns all matching entries, newest first, ignoring the limit. Scans the whole audit log.
    pub(super) fn find<'a>(&self, state: &'a State) -> Answer<Vec<&'a AuditEntry>> {
        let past = |text: &Option<String>, otherwise: UnixTime| {
            let Some(text) = text else { return Ok(otherwise) };
            parse_past(text)
                .map_err(|why| ApiError::invalid(format!("{}: {why}", text.escape_debug())))
        };
        let period = past(&self.since, UnixTime::EPOCH)?..past(&self.until, UnixTime::MAX)?;
        let [actor, text] = [&self.actor, &self.contains]
            .map(|text| text.as_deref().unwrap_or_default().to_lowercase());
        let has = |field: &str, part: &str| part.is_empty() || field.to_lowercase().contains(part);
        let matches = |entry: &&AuditEntry| {
            let record = &entry.record;
            let texts = [&record.actor, &record.what].into_iter().chain(&record.before);
            self.before.is_none_or(|before| entry.id < before)
                && (self.kind.is_empty() || self.kind.contains(&entry.kind))
                && (self.host.is_none() || self.host == record.host)
                && period.contains(&record.at)
                && has(&record.actor, &actor)
                && texts.chain(&record.host).chain(&record.refused).any(|field| has(field, &text))
        };
        Ok(state.audit_entries().filter(matches).collect())
    }
}

/// Answers `cluster audit` with the matching records, newest first.
pub(super) async fn rows(admin: &Admin, call: AuditCall) -> Answer<Vec<AuditRow>> {
    admin.audit.flush().await;
    let state = admin.view();
    let rows = run_blocking(move || {
        let found = call.find(&state)?;
        if found.len().min(call.limit) > RECORDS_MAX {
            return Err(ApiError::invalid(format!(
                "there are more than {RECORDS_MAX} records; set a lower `limit`, and for each \
                 further page set `before` to the last ID of the one before"
            )));
        }
        Ok(found.into_iter().take(call.limit).map(AuditRow::from).collect())
    });
    rows.await?
}

impl Admin {
    /// Adds an event to the audit log, without waiting for it to be replicated.
    pub(super) fn record(&self, actor: &str, event: Event) {
        self.audit.record(actor, event);
    }
}
