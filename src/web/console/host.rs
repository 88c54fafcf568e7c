//! The console page with the details of one host.

use axum::Router;
use axum::extract::{Path, Query};
use axum::routing::get;
use futures_util::future::OptionFuture;
use maud::{Markup, html};
use mxfleet_admin::backend::Takeover;
use mxfleet_admin::call::Call;
use mxfleet_admin::doctor::Diagnosis;
use mxfleet_admin::hosts::{HostCall, HostRow};
use mxfleet_admin::stats::StatsCall;
use mxfleet_service::doctor::OwnCertificate;
use mxfleet_service::health::{NetworkPath, Problem};
use serde::Deserialize;

use super::hosts::{
    self, drain_progress, level, names_table, one_per_line, overall_status, render_backticks,
};
use super::session::Session;
use super::snapshot::{PageFilters, button_if_allowed};
use super::{Console, PageResult, page};
use crate::components::{
    Level, Table, alert, card, heading, incomplete_alert, number, percent_encode, properties,
    status, time, time_from_rfc3339,
};

pub(super) fn router() -> Router<Console> {
    Router::new().route("/hosts/{name}", get(show))
}

#[derive(Deserialize)]
struct DoctorQuery {
    /// If present, the page runs all checks of `mxfleet doctor`. The checks take seconds, so an
    /// ordinary visit skips them.
    doctor: Option<String>,
}

/// Handles `GET /hosts/NAME`: shows the host's health, traffic, details and MX names.
async fn show(
    session: Session,
    Path(name): Path<String>,
    Query(chosen): Query<PageFilters>,
    Query(wanted): Query<DoctorQuery>,
) -> PageResult {
    let path = format!("/hosts/{}", percent_encode(&name));
    let of = StatsCall { host: Some(name.clone()), ..StatsCall::default() };
    let (host, names, traffic, diagnosis) = tokio::join!(
        session.call::<HostRow>(Call::Host(HostCall::Show { name })),
        hosts::load_mx_names(&session),
        chosen.traffic(&session, &path, of),
        OptionFuture::from(wanted.doctor.map(|_| session.call::<Diagnosis>(Call::Doctor))),
    );
    let (host, mut names, diagnosis) = (host?, names?, diagnosis.transpose()?);
    names.retain(|row| host.names.contains(&row.name) || row.home == host.name);
    let (overall, words) = overall_status(&host);
    let content = html! {
        (heading(&[("/hosts", "Hosts")], &host.name, &status(overall, words)))
        @if let Some(what) = &host.vote_waits_for {
            @let text = format!("Keep it running: it still votes, and waits for {what}.");
            (alert(Level::Planned, &html! { (text) }))
        }
        @if let Some(row) = &host.drain { (card("Drain", &drain_progress(row))) }
        @if host.retired.is_none() {
            (card("Health", &html! {
                (health(&host, diagnosis.as_ref()))
                @let all = format!("{path}?doctor=all");
                div .actions { (button_if_allowed(&session, &Call::Doctor, &all, "Run all checks")) }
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
            (card("Paths to other hosts", &network_paths_table().render_all(&machine.paths)))
        }
        (card("MX names", &names_table().render_all(&names)))
        @if !host.takeovers.is_empty() { (card("Takeovers", &takeovers().render_all(&host.takeovers))) }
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
                p { (render_backticks(&problem.remedy)) }
            }))
        }
        @if problems.is_empty() && host.machine.is_none() {
            (alert(Level::Issue, &html! { "The host does not answer." }))
        } @else if problems.is_empty() {
            (alert(Level::Good, &html! { "No problem was found." }))
        }
        @if let Some(diagnosis) = diagnosis {
            (incomplete_alert(&diagnosis.omissions))
        } @else {
            p .aside {
                "This leaves out the slow checks of " code { "mxfleet doctor" }
                ": DNS records, routes, and connections from other hosts."
            }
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
        ("Addresses", one_per_line(&host.addresses)),
        ("Delivers from", one_per_line(&host.delivery_addresses)),
        ("Zone", html! { (host.zone.as_deref().unwrap_or_default()) }),
        ("Version", html! { (host.version) }),
        ("Retired", host.retired.as_deref().map(time_from_rfc3339).unwrap_or_default()),
    ])
}

fn certificates(rows: &[OwnCertificate]) -> Markup {
    let table = Table::<OwnCertificate>::new("Certificates", "Its configuration file has none.")
        .column("Names", |row| one_per_line(&row.names))
        .column("Expires", |row| row.ends_at.map(time).unwrap_or_default());
    html! {
        (table.render_all(rows))
        p .aside { "Every host also has the certificates of " a href="/hosts" { "all MX names" } "." }
    }
}

fn network_paths_table<'a>() -> Table<'a, NetworkPath> {
    Table::<NetworkPath>::new("Paths to other hosts", "")
        .column("Host", |row| html! { a href={ "/hosts/" (percent_encode(&row.to)) } { (row.to) } })
        .column("Round trip", |row| match row.round_trip_seconds {
            Some(_) => html! { (row.round_trip()) },
            None => status(Level::Issue, &row.round_trip()),
        })
        .column("Packet loss", |row| html! { (row.loss()) })
}

fn takeovers<'a>() -> Table<'a, Takeover> {
    Table::<Takeover>::new("Takeovers", "")
        .column("Time", |row| time(row.at))
        .column("From", |row| html! { (row.from) })
        .column("By", |row| html! { (row.by) })
        .count_column("Messages", |row| row.messages)
        .count_column("Possible duplicates", |row| row.possible_duplicates)
}
