//! The console's home page: what needs attention, the hosts, work in progress, and the traffic.

use axum::Router;
use axum::extract::Query;
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::hosts::{HostCall, HostRow};
use mxfleet_admin::operators::OperatorCall;
use mxfleet_admin::pages::FleetView;
use mxfleet_admin::queue::Scope;
use mxfleet_admin::run_blocking;
use mxfleet_admin::stats::{FleetStats, StatsCall};

use super::problem::{AttentionRow, FleetSignals};
use super::session::Session;
use super::snapshot::PageFilters;
use super::{Console, PageResult, hosts, migration, page};
use crate::components::mail::MailForm;
use crate::components::{
    Level, alert, card, heading, incomplete_alert, live, period_tabs, tiles, traffic,
};
use crate::shared::Visit as _;

pub(super) fn router() -> Router<Console> {
    Router::new().route("/", get(show))
}

/// Handles `GET /`: shows the overview of the fleet.
async fn show(
    session: Session,
    Query(search): Query<MailForm>,
    Query(chosen): Query<PageFilters>,
) -> PageResult {
    // Redirect searches to `/mail`, because support tickets have links from the time when this page
    // was the mail search.
    if !search.is_empty() {
        return Ok(Redirect::to(&search.href("/mail", "")).into_response());
    }
    let stats = chosen.stats(&session, StatsCall::default());
    let (stats, hosts, names, queues) = tokio::try_join!(
        async { stats.await.map_err(|error| session.failed_read(&error)) },
        session.call::<Vec<HostRow>>(Call::Host(HostCall::List)),
        hosts::load_mx_names(&session),
        session.queues(Scope::default()),
    )?;
    let FleetView { state, now, is_current } = session.fleet.clone();
    let shows_tokens = session.caller.may_call(&Call::Operator(OperatorCall::List));
    let content = run_blocking(move || {
        let signals = FleetSignals {
            state: &state,
            now,
            is_current,
            shows_tokens,
            hosts: &hosts,
            names: &names,
            queues: &queues,
        };
        render(&signals, &stats)
    });
    let content = content.await.map_err(|error| session.failed_read(&error))?;
    Ok(page(&session, "Overview", "/", &content))
}

fn render(signals: &FleetSignals<'_>, stats: &FleetStats) -> Markup {
    let (problems, migration) = (signals.problems(), migration::summary(signals.state));
    let is_changing = signals.hosts.iter().any(|host| host.drain.is_some());
    html! {
        (heading(&[], "Overview", &html! {}))
        (incomplete_alert(&signals.queues.problems))
        @if !problems.is_empty() {
            (card("Needs attention", &html! {
                ul .problems { @for problem in problems.iter().map(AttentionRow::render) { (problem) } }
            }))
        } @else if signals.queues.problems.is_empty() {
            (alert(Level::Good, &html! { "Nothing needs attention." }))
        }
        (live(is_changing, &html! {
            div .columns {
                (card("Hosts", &hosts::table(signals.state).render_all(signals.hosts)))
                @for host in signals.hosts {
                    @if let Some(drain) = &host.drain {
                        (card(&format!("Drain of {}", host.name), &hosts::drain_progress(drain)))
                    }
                }
                @if let Some(progress) = &migration {
                    (card("Migration", &html! {
                        (progress)
                        div .actions { a .button .quiet href=(migration::PATH) { "See who is missing" } }
                    }))
                }
            }
        }))
        (card("Traffic", &totals_and_graphs(stats)))
    }
}

fn totals_and_graphs(stats: &FleetStats) -> Markup {
    let total = stats.total();
    html! {
        div .actions {
            (period_tabs("/", stats.period))
            span .aside { "All figures count recipients, not messages." }
        }
        (tiles(&[
            ("Accepted", total.accepted),
            ("Rejected", total.rejected_total()),
            ("Delivered", total.delivered),
            ("Bounced or failed", total.failed),
            ("Queued now", stats.queued),
        ]))
        (traffic(stats))
    }
}
