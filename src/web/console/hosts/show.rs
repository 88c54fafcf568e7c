//! The console page with the details of one host.

use axum::extract::{Path, Query};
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

use super::{
    drain, drain_progress, level, load_mx_names, names_table, one_per_line, overall_status,
};
use crate::components::{
    Level, Table, alert, card, heading, incomplete_alert, live, number, properties, prose, status,
    time, time_from_rfc3339,
};
use crate::console::session::Session;
use crate::console::snapshot::{PageFilters, button_if_allowed};
use crate::console::{PageResult, page};

#[derive(Deserialize)]
pub(super) struct DoctorQuery {
    /// If present, the page runs all checks of `mxfleet doctor`. The checks take seconds, so an
    /// ordinary visit skips them.
    doctor: Option<String>,
}

/// Handles `GET /hosts/NAME`: shows the host's health, traffic, details and MX names.
pub(super) async fn show(
    session: Session,
    Path(name): Path<String>,
    Query(chosen): Query<PageFilters>,
    Query(wanted): Query<DoctorQuery>,
) -> PageResult {
    let path = super::path(&name);
    let of = StatsCall { host: Some(name.clone()), ..StatsCall::default() };
    let (host, names, traffic, diagnosis) = tokio::join!(
        session.call::<HostRow>(Call::Host(HostCall::Show { name })),
        load_mx_names(&session),
        chosen.traffic(&session, &path, of),
        OptionFuture::from(wanted.doctor.map(|_| session.call::<Diagnosis>(Call::Doctor))),
    );
    let (host, mut names, diagnosis) = (host?, names?, diagnosis.transpose()?);
    names.retain(|row| host.names.contains(&row.name) || row.home == host.name);
    let (overall, words) = overall_status(&host);
    let beside = html! { (status(overall, words)) (drain::buttons(&session, &host)) };
    let state = html! {
        (heading(&[("/hosts", "Hosts")], &host.name, &beside))
        (departure(&host))
        @if let Some(row) = &host.drain { (card("Drain", &drain_progress(row))) }
        @if host.retired.is_none() {
            (card("Health", &html! {
                (health(&host, diagnosis.as_ref()))
                @let all = format!("{path}?doctor=all");
                div .actions { (button_if_allowed(&session, &Call::Doctor, &all, "Run all checks")) }
            }))
        }
        (card("MX names", &names_table(&session).render_all(&names)))
    };
    let is_leaving =
        host.drain.is_some() || host.scheduled_drain.is_some() || host.vote_waits_for.is_some();
    let content = html! {
        (live(is_leaving && diagnosis.is_none(), &state))
        div .columns {
            (card("Details", &details(&host)))
            @if let Some(machine) = &host.machine {
                (card("Certificates", &certificates(&machine.certificates)))
            }
        }
        @if let Some(machine) = host.machine.as_ref().filter(|it| !it.paths.is_empty()) {
            (card("Paths to other hosts", &network_paths_table().render_all(&machine.paths)))
        }
        (traffic)
        @if !host.takeovers.is_empty() { (card("Takeovers", &takeovers().render_all(&host.takeovers))) }
    };
    Ok(page(&session, &host.name, "/hosts", &content))
}

/// Renders what an operator must know about a host that leaves, above all when to switch it off.
fn departure(host: &HostRow) -> Markup {
    html! {
        @if let Some(drain) = &host.scheduled_drain {
            (alert(Level::Planned, &html! {
                "Its drain begins " (time_from_rfc3339(&drain.at)) ". The status page has "
                a href={ "/notices/" (drain.notice) } { "a notice" } " about it."
            }))
            (super::warnings(drain.waits_for.as_slice()))
        }
        @match (&host.vote_waits_for, &host.retired) {
            (Some(what), _) => (alert(Level::Planned, &html! {
                "Keep it running: it still votes, and waits for " (prose(what)) "."
            })),
            (None, Some(_)) if host.retired_empty => (alert(Level::Good, &html! {
                strong { (host.name) " can be switched off." } " No MX name points to it, and it has no mail."
            })),
            (None, Some(_)) => (alert(Level::Reduced, &html! {
                "It is retired, but may still have mail. Other hosts deliver their copies of that."
            })),
            (None, None) => {}
        }
    }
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
                p { (prose(&problem.remedy)) }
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
            None if host.retired.is_some() => {},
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
        .column("Host", |row| super::link(&row.to))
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
