//! Renders the form and the results of the mail search.

use maud::{Markup, html};
use mxfleet_admin::protocol::OnHost;
use mxfleet_admin::trace::{FleetTrace, TraceCall, is_queue_id};
use mxfleet_reports::trace::{TraceRow, TraceStatus};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::SECOND;
use serde::Deserialize;

use super::form::Field;
use super::layout::{Level, exact_time, url};
use super::parts::{alert, empty_state, incomplete_alert, number, status};
use super::prose::readable;
use super::reply::reply;
use super::table::{Table, TableQuery};
use super::time_format::rfc3339;

/// The maximum number of results of one search, which returns the newest. The results are sorted
/// and paginated, and a link searches for older mail.
const RESULTS_MAX: usize = 250;

/// The choices of the "Received" field, as pairs of value and label.
const PERIODS: &[(&str, &str)] = &[
    ("", "any time"),
    ("today", "today"),
    ("yesterday", "since yesterday"),
    ("7d", "last 7 days"),
];

/// The choices of the "Status" field, each with its value, its label and the outcomes that it
/// selects.
const STATUS_CHOICES: &[(&str, &str, &[TraceStatus])] = &[
    ("", "any", &[]),
    ("delivered", "delivered", &[TraceStatus::Delivered]),
    ("waiting", "queued or deferred", &[TraceStatus::Queued, TraceStatus::Deferred]),
    (
        "failed",
        "bounced or failed",
        &[TraceStatus::Bounced, TraceStatus::Failed, TraceStatus::Requeued],
    ),
    ("removed", "removed", &[TraceStatus::Removed]),
    ("rejected", "rejected", &[TraceStatus::Rejected]),
];

/// The tab that shows all mail, as a path below the mail search and a label.
pub(crate) const ALL_MAIL_TAB: (&str, &str) = ("", "All mail");
pub(crate) const FAILURES_TAB: (&str, &str) = ("/failures", "Failed mail");

/// Renders the tabs of the mail pages, with `chosen` marked as current. `mail` is the URL path of
/// the search.
pub(crate) fn tabs(mail: &str, chosen: (&str, &str)) -> Markup {
    html! {
        nav .tabs aria-label="Mail" {
            @for (path, label) in [ALL_MAIL_TAB, FAILURES_TAB] {
                a href={ (mail) (path) } aria-current=[(path == chosen.0).then_some("true")] { (label) }
            }
        }
    }
}

/// The fields of the mail search form, from the query string of the URL.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MailForm {
    from: String,
    to: String,
    message_id: String,
    since: String,
    result: String,
    /// The time before which mail is searched. Only the "Older mail" link sets this field.
    until: String,
    sort: String,
    page: String,
}

impl MailForm {
    /// Returns whether all search fields are empty.
    pub(crate) fn is_empty(&self) -> bool {
        self.fields().iter().all(|(_, value)| value.is_empty())
    }

    fn fields(&self) -> [(&str, &str); 5] {
        [
            ("from", &self.from),
            ("to", &self.to),
            ("message_id", &self.message_id),
            ("since", &self.since),
            ("result", &self.result),
        ]
    }

    /// Returns the URL of this search, restricted to mail before `until` unless `until` is empty.
    pub(crate) fn href(&self, action: &str, until: &str) -> String {
        url(&url(action, &self.fields()), &[("until", until)])
    }

    /// Returns the Message-ID field if it holds a queue ID, so that the caller can show that
    /// message instead of searching.
    pub(crate) fn queue_id(&self) -> Option<&str> {
        Some(self.message_id.trim()).filter(|text| is_queue_id(text))
    }

    /// Converts the form into the admin call that searches the trace.
    pub(crate) fn to_trace_call(&self) -> TraceCall {
        let filled = |text: &String| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
        let result = STATUS_CHOICES.iter().find(|(value, _, _)| *value == self.result);
        TraceCall {
            from: filled(&self.from),
            to: filled(&self.to),
            message_id: filled(&self.message_id),
            since: filled(&self.since),
            until: filled(&self.until),
            status: result.map_or(Vec::new(), |(_, _, outcomes)| outcomes.to_vec()),
            limit: RESULTS_MAX,
            ..TraceCall::default()
        }
    }

    /// Renders the search form with its current values.
    pub(crate) fn render(&self, action: &str) -> Markup {
        let results: Vec<_> =
            STATUS_CHOICES.iter().map(|(value, label, _)| (*value, *label)).collect();
        html! {
            form .search .toolbar role="search" action=(action) method="get" {
                (Field::new("from", "Sender", &self.from).input())
                (Field::new("to", "Recipient", &self.to).input())
                (Field::new("message_id", "Message-ID or queue ID", &self.message_id).input())
                (Field::new("since", "Received", &self.since).select(PERIODS))
                (Field::new("result", "Status", &self.result).select(&results))
                button { "Search" }
            }
        }
    }

    /// Renders the search results in `found`. `link` returns the path of a row's detail page, if
    /// the row has one.
    pub(crate) fn results(
        &self,
        action: &str,
        found: &FleetTrace,
        link: impl Fn(&TraceRow) -> Option<String>,
    ) -> Markup {
        let rows: Vec<&TraceRow> = found.rows.iter().map(|OnHost { row, .. }| row).collect();
        let listing =
            TableQuery { find: String::new(), sort: self.sort.clone(), page: self.page.clone() };
        // The search accepts only whole seconds, so the "Older mail" link includes the oldest
        // second of these results again.
        let oldest = rows
            .iter()
            .map(|row| UnixTime::from_us(row.at_us))
            .min()
            .filter(|_| rows.len() >= RESULTS_MAX);
        let older = oldest.map(|at| rfc3339(at + SECOND)).filter(|until| *until != self.until);
        // Records that are lost for good stay missing for weeks, and nobody can do anything about it.
        let is_footnote = found.is_found && !found.retry_may_find_more();
        html! {
            @if !is_footnote { (incomplete_alert(&found.problems)) }
            @if rows.is_empty() {
                (empty_state(&no_results_text(found)))
            } @else {
                @if !found.is_found { (alert(Level::Planned, &html! { (no_results_text(found)) })) }
                (table(&link).render_page(rows, &self.href(action, &self.until), &listing))
            }
            @if is_footnote && !found.problems.is_empty() {
                p .aside { "Incomplete: " (found.problems.join("; ")) "." }
            }
            @if let Some(counted) = found.counted_only.filter(|_| found.is_found) {
                p .aside { (counted) "." }
            }
            @if oldest.is_some() {
                p .aside {
                    "These are the newest " (RESULTS_MAX) " results. "
                    @if let Some(until) = older {
                        a href=(self.href(action, &until)) { "Older mail" }
                    }
                }
            }
        }
    }
}

fn no_results_text(found: &FleetTrace) -> String {
    let records =
        found.describe_first_days().map(|records| format!("; {records}")).unwrap_or_default();
    let mut text = format!("No mail was found{}{records}.", found.scope_suffix());
    if !found.similar.is_empty() {
        text += &format!(" Similar addresses: {}.", found.similar.join(", "));
    }
    if let Some(counted) = found.counted_only {
        text += &format!(" {counted}.");
    }
    if !found.rows.is_empty() {
        text += " These rejections are of several senders in that domain, who are not recorded.";
    }
    text
}

fn table<'a>(link: &'a impl Fn(&TraceRow) -> Option<String>) -> Table<'a, &'a TraceRow> {
    Table::<&TraceRow>::new("Mail", "")
        .column("Recipient", |row| {
            let to = row.to.as_deref().map_or("several recipients".to_owned(), readable);
            html! { @match link(row) { Some(path) => a href=(path) { (to) }, None => (to) } }
        })
        .sortable_by(|a, b| a.to.cmp(&b.to))
        .column("Sender", |row| {
            html! {
                (sender_label(&row.from))
                @if let (TraceStatus::Rejected, Some(client)) = (row.status, row.client) {
                    small { "sent by " (client) }
                }
            }
        })
        .sortable_by(|a, b| a.from.cmp(&b.from))
        .column("Received", |row| exact_time(UnixTime::from_us(row.at_us)))
        .sortable_by(|a, b| a.at_us.cmp(&b.at_us))
        .column("Status", |row| {
            html! {
                @if row.is_held { (status(Level::Planned, "held")) } @else { (outcome(row)) }
                @if let Some(score) = row.score { small { (format!("score {score:.1}")) } }
                @if row.count > 1 { small { (number(row.count)) " times" } }
            }
        })
        .sortable_by(|a, b| (a.is_held, a.status.as_str()).cmp(&(b.is_held, b.status.as_str())))
        .text_column("Last reply", |row| reply(row.reply.as_deref().unwrap_or_default()))
}

/// Returns the envelope sender for display, with words in place of the null sender and of `*`.
pub(crate) fn sender_label(from: &str) -> &str {
    match from {
        "" => "none (a bounce)",
        "*" => "several senders",
        from => from,
    }
}

pub(super) fn level(outcome: TraceStatus) -> Level {
    match outcome {
        TraceStatus::Delivered => Level::Good,
        TraceStatus::Queued => Level::Planned,
        TraceStatus::Deferred | TraceStatus::Unknown => Level::Reduced,
        TraceStatus::Requeued => Level::Planned,
        TraceStatus::Bounced
        | TraceStatus::Failed
        | TraceStatus::Removed
        | TraceStatus::Rejected => Level::Issue,
    }
}

fn outcome(row: &TraceRow) -> Markup {
    match row.status {
        TraceStatus::Delivered if row.is_spam => status(Level::Reduced, "delivered as spam"),
        outcome => status(level(outcome), outcome.as_str()),
    }
}

/// Returns the search for the addresses in the domain or wildcard `name`.
pub(crate) fn domain_search(name: &str) -> String {
    if name.starts_with('*') { name.to_owned() } else { format!("@{name}") }
}
