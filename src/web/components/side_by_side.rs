//! Renders the results of testing a customer's servers, with one column for each node and a
//! summary.

use maud::{Markup, html};
use mxfleet_admin::probe::NodeAnswer;
use mxfleet_delivery::client::{DialogStep, Grade, Speaker};
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_service::probe::{Details, Finding, GradeTable, Report, ServerReport, Tool};

use super::health::Health;
use super::layout::{Level, css_class, status_icon};

/// The opening tag of the element that contains the nodes' columns. The caller closes it with
/// `</div>`.
pub(crate) const COLUMNS_OPEN_TAG: &str = "<div class=\"nodes\">";

/// The number of columns to which the style sheet gives a fixed position. Further columns appear in
/// the order in which their results arrive.
const POSITIONED_COLUMNS_MAX: usize = 10;

/// Renders the column with one node's test results. `nodes` lists all nodes in display order.
pub(crate) fn node_column(nodes: &[String], reply: &NodeAnswer<Report>) -> Markup {
    let place = nodes.iter().take_while(|node| **node != reply.node).count() + 1;
    let id = format!("node-{place}");
    html! {
        section .node .{ "at-" (place.min(POSITIONED_COLUMNS_MAX)) } aria-labelledby=(id) {
            h2 id=(id) { "From " (reply.node) }
            @match &reply.answer {
                Err(why) => p .silent { (status_icon(Level::Reduced)) " " (reply.node) " " (why) "." },
                Ok(report) => {
                    @for seen in &report.servers { (server(seen)) }
                }
            }
        }
    }
}

fn server(seen: &ServerReport) -> Markup {
    html! {
        h3 {
            (seen.server)
            @if let Some(address) = seen.address { " " small { (address) } }
        }
        ul .findings { @for finding in &seen.findings { (row(finding)) } }
    }
}

fn row(finding: &Finding) -> Markup {
    html! {
        li .(finding_classes(&finding.details)) {
            @if let Some(grade) = finding.grade { (status_icon(level(grade))) }
            @else { span .mark {} }
            strong { (label(&finding.details)) }
            span .detail { (finding.text) }
        }
    }
}

/// Renders the overall verdict, the differences between nodes, and a table of servers by node. If
/// the domain's MX `records` were checked, a problem with them overrides a passing verdict.
pub(crate) fn summary_banner(
    tool: Tool,
    records: Option<&MxCheck>,
    nodes: Vec<String>,
    replies: &[NodeAnswer<Report>],
) -> Markup {
    let mut seen = GradeTable::new(nodes);
    for (node, one) in replies.iter().flat_map(|one| {
        one.answer.iter().flat_map(|report| &report.servers).map(|seen| (&one.node, seen))
    }) {
        let address = one.address.map(|address| address.to_string());
        seen.add(node, &one.server, address.as_deref(), one.grade());
    }
    let differences = seen.differences();
    let (worst, words) = match seen.worst() {
        None if replies.iter().any(|one| one.answer.is_ok()) => {
            (Grade::Bad, "There is no server to test.")
        }
        None => (Grade::Bad, "None of our servers answered."),
        Some(Grade::Bad) if !differences.is_empty() => {
            (Grade::Bad, "The result depends on which of our servers connects.")
        }
        Some(worst) => (worst, verdict(tool, worst)),
    };
    let fault = records.map(|check| (Health::from_mx_status(check.status), check.summary()));
    let (level, words) = match fault {
        Some((health, why)) if health != Health::Ok && worst != Grade::Bad => (health.level(), why),
        Some(_) | None => (level(worst), words),
    };
    html! {
        section .banner .(css_class(level)) aria-labelledby="result" {
            h2 #result { (status_icon(level)) " " (words) }
            @for difference in &differences { p { strong { (difference) } } }
            @if seen.nodes.len() > 1 && !seen.rows.is_empty() { (table(&seen)) }
        }
    }
}

fn table(seen: &GradeTable) -> Markup {
    html! {
        div .wide tabindex="0" role="region" aria-label="Servers and nodes" {
            table {
                thead { tr {
                    th scope="col" { "Your server" }
                    @for node in &seen.nodes { th scope="col" { (node) } }
                } }
                tbody { @for row in &seen.rows { tr {
                    th scope="row" {
                        (row.server)
                        @if let Some(address) = &row.address { " " small { (address) } }
                    }
                    @for (node, grade) in seen.nodes.iter().zip(&row.grades) {
                        td data-node=(node) { (cell(*grade)) }
                    }
                } } }
            }
        }
    }
}

fn cell(grade: Option<Grade>) -> Markup {
    let word = match grade {
        Some(Grade::Good) => "ok",
        Some(Grade::Fair) => "warning",
        Some(Grade::Bad) => "fails",
        None => "–",
    };
    html! { @if let Some(grade) = grade { (status_icon(level(grade))) " " } (word) }
}

fn verdict(tool: Tool, worst: Grade) -> &'static str {
    match (tool, worst) {
        (Tool::Mx, Grade::Good) => "Everything works: your servers accept mail.",
        (Tool::Smtp, Grade::Good) => "Your servers accept mail.",
        (Tool::Mx | Tool::Smtp, Grade::Fair) => "Your servers accept mail, with warnings.",
        (Tool::Mx | Tool::Smtp, Grade::Bad) => "At least one server does not accept mail.",
        (Tool::Ping | Tool::Traceroute, Grade::Good) => "Your servers are reachable.",
        (Tool::Ping | Tool::Traceroute, Grade::Fair) => {
            "Your servers are reachable, with warnings."
        }
        (Tool::Ping | Tool::Traceroute, Grade::Bad) => "At least one server cannot be reached.",
    }
}

fn level(grade: Grade) -> Level {
    match grade {
        Grade::Good => Level::Good,
        Grade::Fair => Level::Reduced,
        Grade::Bad => Level::Issue,
    }
}

/// Returns the CSS classes for the list item of a finding.
fn finding_classes(details: &Details) -> &'static str {
    match details {
        Details::Line { by: Speaker::Node } => "line ours",
        Details::Line { .. } => "line",
        Details::Step { .. }
        | Details::Records { .. }
        | Details::Echo { .. }
        | Details::Port { .. }
        | Details::Hop { .. } => "step",
    }
}

fn label(details: &Details) -> String {
    let word = match details {
        Details::Step { step } => match step {
            DialogStep::Resolve => "Address",
            DialogStep::Connect => "Connection",
            DialogStep::Banner => "Greeting",
            DialogStep::Helo => "Extensions",
            DialogStep::StartTls => "Encryption",
            DialogStep::Certificate => "Certificate",
            DialogStep::Mail => "Sender",
            DialogStep::Rcpt => "Postmaster",
            DialogStep::Quit => "Goodbye",
        },
        Details::Line { by: Speaker::Node } => "We",
        Details::Line { by: Speaker::Server } => "Server",
        Details::Line { by: Speaker::Note } => "Note",
        Details::Records { .. } => "MX records",
        Details::Echo { .. } => "Echoes",
        Details::Port { .. } => "SMTP port",
        Details::Hop { hop, .. } => return format!("Hop {hop}"),
    };
    word.to_owned()
}
