//! The desired state: settings, sender rules, customers and domains.
//!
//! `export` and `apply` work in batches, so that no call takes much memory. `apply` first tries all
//! rows on a draft, a copy of the state, with the same commands that it would propose. Then it
//! sends the changed rows a second time, to make them take effect.

mod check;
mod drafts;
mod export;
mod harm;
mod restricted;
mod sources;

use std::sync::Arc;

use clap::Args;
use mxfleet_base::smtp::Address;
use mxfleet_inbound::policy::PastMail;
use mxfleet_reports::trace::{TraceRow, TraceStatus};
use mxfleet_state::sources::SourceCommand;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use self::check::Draft;
pub use self::check::canonical_key;
pub use self::drafts::Drafts;
pub use self::harm::{Harm, HarmedDomain};
use super::answer::answers;
use super::customers::CustomerValues;
use super::domains::{DomainValues, stranded_mail};
use super::protocol::{ApiError, CallOptions, Changed};
use super::steps::Step;
use super::trace::{self, TraceCall};
use super::{Admin, Answer, changed, domain_name, run_blocking};

/// The number and the maximum age of the recent deliveries that are replayed to find mail that
/// `apply` would reject.
const REPLAY_LIMITS: (usize, &str) = (2000, "7d");

/// Calls about the desired state. `draft` is the ID that `Begin` returns.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum DesiredCall {
    /// Creates a draft, a copy of the current state.
    Begin,
    /// Returns the next page of a draft's rows, which is empty after the last row.
    Export { draft: u64, after: Option<Key> },
    /// Tries rows on a draft, and returns their differences and problems.
    Check { draft: u64, rows: Vec<DesiredRow>, mode: Mode },
    /// Returns the removals of all rows that were not checked, in an order in which they can be
    /// applied.
    Unmentioned { draft: u64, mode: Mode },
    /// Returns how much of the current mail the draft would reject, ignoring the `forced` domains.
    Harm { draft: u64, mode: Mode, forced: Vec<String> },
    /// Deletes a draft. Returns the rows that are refused in view of the whole file, with the
    /// reasons.
    End { draft: u64 },
    /// Applies rows to the replicated state.
    Apply { rows: Vec<DesiredRow>, mode: Mode },
}

/// What `apply` may do.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, Args)]
pub struct Mode {
    /// Also remove the customers and domains that the file lacks, and the rules that its
    /// lists of senders lack. Rows of other sources stay
    #[arg(long)]
    pub prune: bool,
    /// Name of the panel or repository that the file comes from. The customers and domains that it
    /// adds belong to this source: no other file can change or prune them
    #[arg(long, value_name = "NAME")]
    #[arg(value_parser = |name: &str| SourceCommand::check_name(name).map(|()| name.to_owned()))]
    pub source: Option<String>,
    /// Take over the customers and domains in the file that have another source, or none
    #[arg(long)]
    pub adopt: bool,
    /// Route of each domain for which the file has neither a route nor alias_of
    #[arg(long, value_name = "HOST:PORT,...")]
    pub route: Option<String>,
    /// For a file from another machine: allow only the name and contacts of the source's own
    /// customers, and the customer, alias_of and recipients of its domains. Read no other file,
    /// refuse the route `mx`, and require `# end` as the last line
    #[arg(long, requires_all = ["source", "route"], conflicts_with = "adopt")]
    pub restricted: bool,
}

/// The tables of the desired state, in dependency order: a row may need rows of earlier tables.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum Table {
    Setting,
    Sender,
    Customer,
    Domain,
}

/// The table and name that identify a row of the desired state.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Key {
    pub table: Table,
    pub name: String,
}

/// One entry of the desired state, as `export` writes it and `apply` reads it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DesiredRow {
    Setting {
        name: String,
        value: String,
    },
    /// The row allows or blocks a sender for the whole fleet.
    Sender {
        pattern: String,
        is_allowed: bool,
    },
    Customer {
        id: String,
        values: CustomerValues,
    },
    /// The row describes a domain. `lines` holds the lines of its recipient file, if it has one.
    Domain {
        name: String,
        values: Box<DomainValues>,
        lines: Option<Vec<String>>,
    },
    /// The row must not exist.
    Absent(Key),
    /// The row stays as it is, although the file has other values or lacks it.
    Skipped(Key),
}

impl DesiredRow {
    /// Returns the row's table and its name as the operator wrote it.
    pub fn key(&self) -> Key {
        let (table, name) = match self {
            Self::Setting { name, .. } => (Table::Setting, name),
            Self::Sender { pattern, .. } => (Table::Sender, pattern),
            Self::Customer { id, .. } => (Table::Customer, id),
            Self::Domain { name, .. } => (Table::Domain, name),
            Self::Absent(key) | Self::Skipped(key) => return key.clone(),
        };
        Key { table, name: name.clone() }
    }
}

/// The answer to `Begin`, with the ID of the new draft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Begun {
    pub draft: u64,
    /// Whether the draft includes every change that the fleet has committed.
    pub is_current: bool,
    /// Settings that are not exported, because they contain secrets.
    pub secret_settings: Vec<String>,
}

/// The result of trying rows on a draft. Each `row` field is an index into the rows of the call.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct Checked {
    /// The rows that would change, in an order in which they can be applied.
    pub differences: Vec<Difference>,
    pub problems: Vec<Problem>,
}

/// How a row would change. Unchanged fields are left out.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Difference {
    pub row: usize,
    /// The old values of the changed fields, or `None` if the row is added.
    pub before: Option<Map<String, Value>>,
    /// The new values of the changed fields, or `None` if the row is removed.
    pub after: Option<Map<String, Value>>,
}

/// Why a row cannot take effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    pub row: usize,
    /// The name of the invalid field; empty if the problem concerns the whole row.
    pub field: String,
    pub text: String,
}

answers! {
    DesiredCall(admin: &Admin, options: &CallOptions);
    Begin => Begun = {
        let (is_current, state) = (admin.current_state().await.is_ok(), admin.view());
        let secret_settings = export::secret_settings(&state);
        let draft = admin.drafts.add(Draft::new(&state, Arc::clone(&admin.own), admin.now().time()));
        Begun { draft, is_current, secret_settings }
    };
    Export { draft, after } => Vec<DesiredRow> =
        admin.drafts.work_on(draft, move |draft| export::page(&draft.state, after.as_ref())).await?;
    Check { draft, rows, mode } => Checked =
        admin.drafts.work_on(draft, move |draft| draft.check(&rows, &mode).0).await?;
    Unmentioned { draft, mode } => Vec<DesiredRow> =
        admin.drafts.work_on(draft, move |draft| draft.unmentioned(&mode)).await?;
    Harm { draft, mode, forced } => Harm = measure_harm(admin, draft, mode, &forced).await?;
    End { draft } => Vec<(Key, String)> = {
        let moved = admin.drafts.work_on(draft, |draft| draft.check_moved()).await?;
        admin.drafts.remove(draft).await?;
        moved
    };
    Apply { rows, mode } => Changed = {
        let actor = mode.actor(&admin.node, &options.actor);
        apply(admin, rows, mode, &actor).await?
    };
}

/// Replays recent deliveries against a draft to find the mail that it would reject. A host that
/// does not answer only makes the sample smaller.
async fn measure_harm(admin: &Admin, draft: u64, mode: Mode, forced: &[String]) -> Answer<Harm> {
    let forced = forced.iter().map(|name| domain_name(name)).collect::<Answer<_>>()?;
    let (limit, since, status) =
        (REPLAY_LIMITS.0, Some(REPLAY_LIMITS.1.to_owned()), vec![TraceStatus::Delivered]);
    let search = TraceCall { limit, since, status, ..TraceCall::default() };
    let rows = trace::search(&admin.trace, &search, None).await?.rows;
    let recent: Vec<_> = rows.into_iter().filter_map(|found| past_mail(found.row)).collect();
    let (policy, now) = (Arc::clone(&admin.policy), admin.now().time());
    let judge = move |draft: &mut Draft| {
        let run = harm::HarmCheck {
            before: &draft.before,
            after: &draft.state,
            source: mode.source.as_deref(),
            forced: &forced,
            replay: &|state, mail| policy.replay(state, mail, now),
            now,
        };
        run.harm(&recent)
    };
    admin.drafts.work_on(draft, judge).await
}

/// Converts a trace row for replay. Returns `None` for generated mail, and for mail whose recipient
/// was erased.
fn past_mail(row: TraceRow) -> Option<PastMail> {
    Some(PastMail {
        to: Address::parse(&row.orig_to.or(row.to)?, true).ok()?,
        from: Address::parse(&row.from, true).ok(),
        client: Some(row.client?),
        bytes: row.size.unwrap_or(0),
    })
}

/// Applies `rows` to the replicated state. They are planned again, because the state may have
/// changed since the check.
async fn apply(admin: &Admin, rows: Vec<DesiredRow>, mode: Mode, actor: &str) -> Answer<Changed> {
    let mut draft = Draft::new(&admin.view(), Arc::clone(&admin.own), admin.now().time());
    let source = mode.source.clone();
    let ((checked, steps), rows) = run_blocking(move || (draft.check(&rows, &mode), rows)).await?;
    if let Some(problem) = checked.problems.first() {
        let name = rows.get(problem.row).map(|row| row.key().name).unwrap_or_default();
        let why = format!("the fleet was changed in the meantime: {name}: {}", problem.text);
        return Err(ApiError::conflict(why));
    }
    let warnings = Step::warnings(&steps);
    admin.take_in_batches(steps, source.as_deref(), actor).await?;
    let mut answer = changed(checked.differences.len() as u64);
    for row in &rows {
        if let DesiredRow::Setting { name, value } = row {
            answer.warning = answer.warning.or(admin.filters.test_setting(name, value).await);
        }
    }
    let domains = rows.iter().map(DesiredRow::key).filter(|key| key.table == Table::Domain);
    let names: Vec<_> = domains.filter_map(|key| domain_name(&key.name).ok()).collect();
    Ok(answer.warn(warnings).warn(stranded_mail(admin, &names).await))
}

/// Returns the fields of a row by name.
fn fields(row: &impl Serialize) -> Map<String, Value> {
    // Rows are objects of texts and numbers, which always serialize.
    match serde_json::to_value(row) {
        Ok(Value::Object(fields)) => fields,
        Ok(_) | Err(_) => Map::new(),
    }
}
