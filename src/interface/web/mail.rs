//! The parts of pages on which people search for mail.

use maud::{Markup, html};
use serde::Deserialize;

use super::layout::{Level, mark, time};
use crate::interface::admin::protocol::OnHost;
use crate::interface::admin::trace::story::Story;
use crate::interface::admin::trace::{FleetTrace, TraceCall, is_queue_id};
use crate::reports::trace::{Outcome, TraceRow};

/// Results on a page.
const LIMIT: usize = 100;

/// The periods of the form: value and label.
const PERIODS: &[(&str, &str)] = &[
    ("today", "today"),
    ("yesterday", "since yesterday"),
    ("7d", "in the last 7 days"),
    ("", "as far back as the records go"),
];

/// The results of the form: value, label and outcomes.
const RESULTS: &[(&str, &str, &[Outcome])] = &[
    ("", "any result", &[]),
    ("delivered", "delivered", &[Outcome::Delivered]),
    ("waiting", "still waiting", &[Outcome::Queued, Outcome::Deferred]),
    ("failed", "failed", &[Outcome::Bounced, Outcome::Failed, Outcome::Removed]),
    ("rejected", "rejected on arrival", &[Outcome::Rejected]),
];

/// The fields of a search.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(crate) struct MailForm {
    from: String,
    to: String,
    message_id: String,
    since: String,
    result: String,
}

impl MailForm {
    /// Whether no field has a value.
    pub(crate) fn is_empty(&self) -> bool {
        let Self { from, to, message_id, since, result } = self;
        [from, to, message_id, since, result].into_iter().all(String::is_empty)
    }

    /// The ID of a message, whose page is better than a search.
    pub(crate) fn queue_id(&self) -> Option<&str> {
        Some(self.message_id.trim()).filter(|text| is_queue_id(text))
    }

    /// The search that it stands for.
    pub(crate) fn call(&self) -> TraceCall {
        let filled = |text: &String| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
        let result = RESULTS.iter().find(|(value, _, _)| *value == self.result);
        TraceCall {
            from: filled(&self.from),
            to: filled(&self.to),
            message_id: filled(&self.message_id),
            since: filled(&self.since),
            status: result.map_or(Vec::new(), |(_, _, outcomes)| outcomes.to_vec()),
            limit: LIMIT,
            ..TraceCall::default()
        }
    }

    /// The form with these values.
    pub(crate) fn render(&self, action: &str) -> Markup {
        let text = |id: &str, label: &str, value: &str, hint: &str| {
            html! {
                div {
                    label for=(id) { (label) }
                    input id=(id) name=(id) value=(value) placeholder=(hint) maxlength="320"
                        autocapitalize="off" spellcheck="false";
                }
            }
        };
        html! {
            form .search action=(action) method="get" {
                (text("from", "Sender", &self.from, "carol@example.org"))
                (text("to", "Recipient", &self.to, "info@example.org"))
                (text("message_id", "Message-ID or queue ID", &self.message_id, "if you know it"))
                div {
                    label for="since" { "When" }
                    select #since name="since" {
                        @for (value, label) in PERIODS {
                            option value=(value) selected[*value == self.since] { (label) }
                        }
                    }
                }
                div {
                    label for="result" { "Result" }
                    select #result name="result" {
                        @for (value, label, _) in RESULTS {
                            option value=(value) selected[*value == self.result] { (label) }
                        }
                    }
                }
                button { "Search" }
            }
        }
    }
}

/// The results of a search. `link`: the page about a result.
pub(crate) fn results(found: &FleetTrace, link: impl Fn(&TraceRow) -> Option<String>) -> Markup {
    html! {
        (problems(found))
        @if !found.is_found {
            p role="status" {
                "No mail was found"
                (found.scope())
                @if let Some(records) = found.records() { "; " (records) }
                "."
                @if !found.similar.is_empty() {
                    " Similar addresses: " (found.similar.join(", ")) "."
                }
                @if found.may_be_counted_only {
                    " Some rejections have no recorded recipient, because their clients caused "
                    "many."
                }
                @if !found.rows.is_empty() {
                    " These rejections are of several senders in that domain, who are not recorded:"
                }
            }
        }
        @if !found.rows.is_empty() {
            ul .findings { @for found in &found.rows { (result(found, &link)) } }
            @if found.rows.len() >= LIMIT {
                p .aside { "There may be more. Narrow down the search to see it." }
            }
        }
    }
}

fn result(found: &OnHost<TraceRow>, link: impl Fn(&TraceRow) -> Option<String>) -> Markup {
    let row = &found.row;
    let (level, words) = match row.status {
        Outcome::Delivered => (Level::Good, "delivered"),
        _ if row.is_held => (Level::Planned, "held by an operator"),
        Outcome::Queued => (Level::Planned, "accepted"),
        Outcome::Deferred => (Level::Reduced, "waiting"),
        Outcome::Bounced | Outcome::Failed => (Level::Issue, "failed"),
        Outcome::Removed => (Level::Issue, "removed"),
        Outcome::Rejected => (Level::Issue, "rejected"),
        Outcome::Unknown => (Level::Reduced, "unknown result"),
    };
    html! {
        li {
            (mark(level))
            strong {
                @match link(row) {
                    Some(path) => a href=(path) { (words) },
                    None => (words),
                }
                @if row.count > 1 { " " (row.count) " times" }
            }
            code { (row.to.as_deref().unwrap_or("several recipients")) }
            span {
                "from "
                @match row.from.as_str() {
                    "" => "the null sender",
                    "*" => "several senders",
                    from => code { (from) },
                }
            }
            span .detail {
                (time(row.at_us / 1000))
                @if let Some(reply) = &row.reply { ": " (reply) }
            }
        }
    }
}

fn problems(found: &FleetTrace) -> Markup {
    html! {
        @for problem in &found.problems {
            p .aside { (mark(Level::Reduced)) " Incomplete: " (problem) }
        }
    }
}

/// The history of a message; `None` if there is no record of it.
pub(crate) fn history(found: &FleetTrace) -> Option<Markup> {
    let story = Story::new(found);
    (!story.message.is_empty()).then(|| {
        html! {
            (problems(found))
            @for sentence in &story.message { p { (sentence) } }
            @for (address, events) in &story.recipients {
                h2 { "For " (address) }
                ul .findings {
                    @for event in events { li { span .detail { (event) } } }
                }
            }
        }
    })
}
