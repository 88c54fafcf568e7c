//! The console page with the details of one host.

use axum::Router;
use axum::extract::{Path, Query};
use axum::routing::get;
use futures_util::future::OptionFuture;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::doctor::Diagnosis;
use mxfleet_admin::hosts::{HostCall, HostRow, TakeoverRow};
use mxfleet_admin::stats::StatsCall;
use mxfleet_service::doctor::OwnCertificate;
use mxfleet_service::health::{NetworkPath, Problem};
use serde::Deserialize;

use super::hosts::{self, condition, drain, level, lines, names_table};
use super::session::Session;
use super::standing::{Chosen, offer};
use super::{Console, Shown, page};
use crate::components::{
    Level, Table, alert, card, heading, incomplete, number, properties, query_value, status, time,
    time_of,
};

pub(super) fn router() -> Router<Console> {
    Router::new().route("/hosts/{name}", get(show))
}

#[derive(Deserialize)]
struct Wanted {
    /// If present, the page runs all checks of `mxfleet doctor`. The checks take seconds, so an
    /// ordinary visit skips them.
    doctor: Option<String>,
}

/// Handles `GET /hosts/NAME`: shows the host's health, traffic, details and MX names.
async fn show(
    session: Session,
    Path(name): Path<String>,
    Query(chosen): Query<Chosen>,
    Query(wanted): Query<Wanted>,
) -> Shown {
    let path = format!("/hosts/{}", query_value(&name));
    let of = StatsCall { host: Some(name.clone()), ..StatsCall::default() };
    let (host, names, traffic, diagnosis) = tokio::join!(
        session.call::<HostRow>(Call::Host(HostCall::Show { name })),
        hosts::names(&session),
        chosen.traffic(&session, &path, of),
        OptionFuture::from(wanted.doctor.map(|_| session.call::<Diagnosis>(Call::Doctor))),
    );
    let (host, mut names, diagnosis) = (host?, names?, diagnosis.transpose()?);
    names.retain(|row| host.names.contains(&row.name) || row.home == host.name);
    let (overall, words) = condition(&host);
    let content = html! {
        (heading(&[("/hosts", "Hosts")], &host.name, &status(overall, words)))
        @if let Some(what) = &host.vote_waits_for {
            @let text = format!("Keep it running: it still votes, and waits for {what}.");
            (alert(Level::Planned, &html! { (text) }))
        }
        @if let Some(row) = &host.drain { (card("Drain", &drain(row))) }
        @if host.retired.is_none() {
            (card("Health", &html! {
                (health(&host, diagnosis.as_ref()))
                @let all = format!("{path}?doctor=all");
                div .actions { (offer(&session, &Call::Doctor, &all, "Run all checks")) }
            }))
        }
        (traffic)
        div .columns {
            (card("Details", &details(&host)))
            @if let Some(machine) = &host.machine {
                (card("Certificates", &certificates(&machine.certificates)))
            }
        }
        @if let Some(machine) = host.machine.as_ref().filter(|it| !it.paths.is_empty()) {
            (card("Paths to other hosts", &paths().all(&machine.paths)))
        }
        (card("MX names", &names_table().all(&names)))
        @if !host.takeovers.is_empty() { (card("Takeovers", &takeovers().all(&host.takeovers))) }
    };
    Ok(page(&session, &host.name, "/hosts", &content))
}

fn health(host: &HostRow, diagnosis: Option<&Diagnosis>) -> Markup {
    let problems: Vec<&Problem> = if let Some(diagnosis) = diagnosis {
        let own = diagnosis.findings.iter().filter(|one| one.hosts.contains(&host.name));
        own.map(|one| &one.problem).collect()
    } else {
        let findings = host.machine.iter().flat_map(|machine| &machine.findings);
        host.health.iter().flat_map(|health| &health.problems).chain(findings).collect()
    };
    html! {
        @for problem in &problems {
            (alert(level(problem.severity), &html! {
                p { strong { "Problem: " } (problem.cause) "." }
                p { (with_code(&problem.remedy)) }
            }))
        }
        @if problems.is_empty() && host.machine.is_none() {
            (alert(Level::Issue, &html! { "The host does not answer." }))
        } @else if problems.is_empty() {
            (alert(Level::Good, &html! { "No problem was found." }))
        }
        @if let Some(diagnosis) = diagnosis {
            (incomplete(&diagnosis.omissions))
        } @else {
            p .aside {
                "This leaves out the slow checks of " code { "mxfleet doctor" }
                ": DNS records, routes, and connections from other hosts."
            }
        }
    }
}

/// Renders `text` with the parts between backticks as `<code>` elements.
fn with_code(text: &str) -> Markup {
    html! {
        @for (at, part) in text.split('`').enumerate() {
            @if at % 2 == 1 { code { (part) } } @else { (part) }
        }
    }
}

fn details(host: &HostRow) -> Markup {
    let queue = html! {
        @match &host.queue {
            Some(queue) => {
                (number(queue.messages))
                @if queue.without_copy > 0 { ", " (number(queue.without_copy)) " without a copy" }
            },
            None => { "unknown, because it does not answer" },
        }
    };
    let disk = host.machine.as_ref().map(|machine| match machine.room_bytes >> 20 {
        mib @ ..10_240 => html! { (number(mib)) " MiB free for mail" },
        mib => html! { (number(mib >> 10)) " GiB free for mail" },
    });
    properties(&[
        ("Queued messages", queue),
        ("Disk", disk.unwrap_or_default()),
        ("Addresses", lines(&host.addresses)),
        ("Delivers from", lines(&host.delivery_addresses)),
        ("Zone", html! { (host.zone.as_deref().unwrap_or_default()) }),
        ("Version", html! { (host.version) }),
        ("Retired", host.retired.as_deref().map(time_of).unwrap_or_default()),
    ])
}

fn certificates(rows: &[OwnCertificate]) -> Markup {
    let table = Table::<OwnCertificate>::new("Certificates", "Its configuration file has none.")
        .column("Names", |row| lines(&row.names))
        .column("Expires", |row| row.ends_at.map(time).unwrap_or_default());
    html! {
        (table.all(rows))
        p .aside { "Every host also has the certificates of " a href="/hosts" { "all MX names" } "." }
    }
}

fn paths<'a>() -> Table<'a, NetworkPath> {
    Table::<NetworkPath>::new("Paths to other hosts", "")
        .column("Host", |row| html! { a href={ "/hosts/" (query_value(&row.to)) } { (row.to) } })
        .column("Round trip", |row| match row.round_trip_seconds {
            Some(_) => html! { (row.round_trip()) },
            None => status(Level::Issue, &row.round_trip()),
        })
        .column("Packet loss", |row| html! { (row.loss()) })
}

fn takeovers<'a>() -> Table<'a, TakeoverRow> {
    Table::<TakeoverRow>::new("Takeovers", "")
        .column("Time", |row| time_of(&row.at))
        .column("From", |row| html! { (row.from) })
        .column("By", |row| html! { (row.by) })
        .count("Messages", |row| row.messages)
        .count("Possible duplicates", |row| row.possible_duplicates)
}
