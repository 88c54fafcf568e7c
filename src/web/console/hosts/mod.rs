//! The console pages for hosts and their MX names: the list, and the parts that other pages share.

mod drain;
mod names;
mod show;

use axum::Router;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::hosts::{DrainRow, DrainStep, HostCall, HostRow, HostStatus};
use mxfleet_admin::names::{LoadRow, NameCall, NameRow};
use mxfleet_admin::protocol::serialized_name;
use mxfleet_service::health::{HostHealth, Severity};
use mxfleet_state::State;
use mxfleet_state::names::NameStatus;

use super::session::Session;
use super::snapshot::button_if_allowed;
use super::{Console, ErrorPage, PageResult, page};
use crate::components::prose::sentence;
use crate::components::{
    Level, Table, alert, card, heading, live, percent_encode, progress, properties, prose, status,
    time_from_rfc3339,
};

pub(super) fn router() -> Router<Console> {
    Router::new()
        .route("/hosts", get(list))
        .route("/hosts/{name}", get(show::show))
        .route("/hosts/{name}/drain", get(drain::show_form).post(drain::drain))
        .route("/hosts/{name}/resume", get(drain::confirm_resume).post(drain::resume))
        .route("/add-name", get(names::show_add_form).post(names::add))
        .route("/names/{name}/point", get(names::show_point_form).post(names::point))
}

pub(super) async fn load_mx_names(session: &Session) -> Result<Vec<NameRow>, ErrorPage> {
    session.call(Call::Name(NameCall::List { all: false })).await
}

/// Handles `GET /hosts`: shows the tables of hosts and MX names.
async fn list(session: Session) -> PageResult {
    let hosts: Vec<HostRow> = session.call(Call::Host(HostCall::List)).await?;
    let names = load_mx_names(&session).await?;
    let table = table(&session.fleet.state)
        .column("Addresses", |host| one_per_line(&host.addresses))
        .column("Zone", |host| html! { (host.zone.as_deref().unwrap_or_default()) })
        .column("Version", |host| html! { (host.version) });
    let is_changing = hosts.iter().any(|host| host.drain.is_some()) || names.iter().any(is_moving);
    let tables = html! {
        (table.render_all(&hosts))
        (card("MX names", &html! {
            (names_table(&session).render_all(&names))
            div .actions {
                (button_if_allowed(&session, &names::add_call("", "", None), "/add-name", "Add an MX name"))
            }
        }))
    };
    let content = html! { (heading(&[], "Hosts", &html! {})) (live(is_changing, &tables)) };
    Ok(page(&session, "Hosts", "/hosts", &content))
}

/// Returns the word that sums up a host, with the level of its icon.
pub(super) fn overall_status(host: &HostRow) -> (Level, &'static str) {
    let severity = host.health.as_ref().and_then(HostHealth::severity);
    let status = HostStatus::of(host.state, host.answers, severity);
    let level = match status {
        HostStatus::InService => Level::Good,
        HostStatus::Retired | HostStatus::Draining => Level::Planned,
        HostStatus::Unknown => Level::Reduced,
        HostStatus::Lost | HostStatus::Down => Level::Issue,
        HostStatus::Unhealthy(severity) => level(severity),
    };
    (level, status.as_str())
}

pub(super) fn level(severity: Severity) -> Level {
    match severity {
        Severity::Failing | Severity::Paused => Level::Issue,
        Severity::Degraded => Level::Reduced,
    }
}

pub(super) fn path(name: &str) -> String {
    format!("/hosts/{}", percent_encode(name))
}

fn is_moving(row: &NameRow) -> bool {
    row.moves_to.is_some() && row.moves_from.is_none()
}

pub(super) fn link(name: &str) -> Markup {
    html! { a href=(path(name)) { (name) } }
}

/// Creates a table with columns for each host's name, status and MX names.
pub(super) fn table(state: &State) -> Table<'_, HostRow> {
    Table::<HostRow>::new("Hosts", "There are no hosts.")
        .column("Host", |host| link(&host.name))
        .column("Status", |host| {
            let (level, words) = overall_status(host);
            html! {
                (status(level, words))
                @if let Some(drain) = &host.scheduled_drain {
                    small { "drain begins " (time_from_rfc3339(&drain.at)) }
                }
            }
        })
        .column("MX names", |host| {
            let is_here = |name| state.names().get(name).is_some_and(|it| it.observed_host == Some(host.id));
            html! { @for name in &host.names { div { (name) @if !is_here(name) { " (planned)" } } } }
        })
}

fn names_table(session: &Session) -> Table<'_, NameRow> {
    Table::<NameRow>::new("MX names", "There are no MX names.")
        .column("Name", |row| html! { (row.name) })
        .column("Status", |row| match row.state {
            _ if row.is_down => status(Level::Issue, "host down"),
            NameStatus::Active => status(Level::Good, &serialized_name(row.state)),
            NameStatus::Planned
            | NameStatus::Redirected
            | NameStatus::Retiring
            | NameStatus::Removed => status(Level::Planned, &serialized_name(row.state)),
        })
        .column("Host", |row| {
            html! {
                @if let Some(host) = &row.points_at { (link(host)) }
                @if let Some(host) = &row.moves_to { small { "moving to " (host) } }
            }
        })
        .count_column("Customers", |row| row.customers)
        .column("Certificate ends", |row| {
            row.certificate_ends.as_deref().map(time_from_rfc3339).unwrap_or_default()
        })
        .text_column("Remarks", |row| {
            html! {
                @if let Some(at) = &row.ends { div { "Will be removed " (time_from_rfc3339(at)) } }
                @if let Some(what) = &row.waits_for { div { "Waits for " (prose(what)) } }
                @if let Some(fault) = &row.dns_fault { div { "DNS: " (prose(fault)) } }
                @if let Some(fault) = &row.certificate_fault { div { "Certificate: " (prose(fault)) } }
            }
        })
        .actions(|row| names::point_button(session, row))
}

/// Returns a sentence about what a drain waits for.
pub(super) fn drain_status(row: &DrainRow) -> String {
    match row.step {
        // This text has the MX name as its subject.
        DrainStep::Names => format!("{}.", row.waits_for),
        DrainStep::Mail | DrainStep::Votes | DrainStep::Trace => {
            format!("It waits for {}.", row.waits_for)
        }
    }
}

/// Renders the progress of a host's drain.
pub(super) fn drain_progress(row: &DrainRow) -> Markup {
    let step = match row.step {
        DrainStep::Names => "1 of 4: move its MX names",
        DrainStep::Mail => "2 of 4: transfer its mail",
        DrainStep::Votes => "3 of 4: leave the quorum",
        DrainStep::Trace => "4 of 4: hand over its trace",
    };
    let mail = row.mail_first.zip(row.mail_left).filter(|(first, _)| *first > 0);
    let mail = mail.map(|(first, left)| progress(first.saturating_sub(left), first, "messages"));
    let deadline = html! {
        @if let Some(deadline) = &row.deadline { (time_from_rfc3339(deadline)) }
        @if row.late { " " (status(Level::Issue, "late")) }
    };
    properties(&[
        ("Step", html! { (step) }),
        ("Status", prose(&drain_status(row))),
        ("Transferred", mail.unwrap_or_default()),
        ("Since", time_from_rfc3339(&row.since)),
        ("Deadline", deadline),
    ])
}

pub(super) fn one_per_line(values: &[impl ToString]) -> Markup {
    html! { @for value in values { div { (value.to_string()) } } }
}

/// Renders how the load is spread over the hosts before and after a change.
pub(super) fn loads_table(rows: &[LoadRow]) -> Markup {
    let share = |of: fn(&LoadRow) -> u64| {
        let total = rows.iter().map(of).sum::<u64>().max(1);
        move |row: &LoadRow| html! { ((200 * of(row) + total) / (2 * total)) "%" }
    };
    Table::<LoadRow>::new("Load", "")
        .column("Host", |row| link(&row.host))
        .column("Load now", share(|row| row.before))
        .column("Afterward", share(|row| row.after))
        .render_all(rows)
}

/// Renders the `warnings` of a call, each as an alert.
pub(super) fn warnings(warnings: &[String]) -> Markup {
    html! { @for text in warnings { (alert(Level::Reduced, &prose(&sentence(text)))) } }
}
