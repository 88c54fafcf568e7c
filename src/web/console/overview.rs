//! The console's home page: what needs attention, the traffic, the hosts, and work in progress.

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
use mxfleet_state::State;
use mxfleet_state::migrations::{MigrationStage, NotificationResult, Survey};

use super::problem::{AttentionRow, FleetSignals};
use super::session::Session;
use super::snapshot::PageFilters;
use super::{Console, PageResult, hosts, page};
use crate::components::mail::MailForm;
use crate::components::{
    Level, alert, card, heading, incomplete_alert, period_tabs, progress, properties, tiles, time,
    traffic,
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
    let problems = signals.problems();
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
        (card("Traffic", &totals_and_graphs(stats)))
        div .columns {
            (card("Hosts", &hosts::table().render_all(signals.hosts)))
            @for host in signals.hosts {
                @if let Some(drain) = &host.drain {
                    (card(&format!("Drain of {}", host.name), &hosts::drain_progress(drain)))
                }
            }
            @if let Some(progress) = migration(signals.state) { (card("Migration", &progress)) }
        }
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

/// Renders the progress of the migration that is planned or announced, if there is one.
fn migration(state: &State) -> Option<Markup> {
    let migrations = state.migrations();
    let row = migrations.newest().filter(|row| row.is_open())?;
    let (mut concerned, mut notified, mut moved) = (0, 0, 0);
    for (customer, step) in migrations.steps() {
        let must_act = migrations.should_notify(customer);
        // A customer that has already changed its MX records no longer has to act, but still counts
        // if it was notified.
        if must_act || step.is_notified() {
            concerned += 1;
            notified += u64::from(step.result() == Some(&NotificationResult::Sent));
            let has_ours = matches!(step.survey, Survey::Moved { .. });
            moved += u64::from(!must_act && has_ours && !state.names().has_wrong_records(customer));
        }
    }
    let stage = match (row.stage, &row.pending_notice) {
        (_, Some(_)) => "waits for its new names; customers do not see it yet",
        (MigrationStage::Planned, None) => "planned",
        (_, None) => "announced",
    };
    Some(properties(&[
        ("State", html! { (stage) }),
        ("Retires", html! { (row.retire.join(", ")) }),
        ("Introduces", html! { (row.introduce.join(", ")) }),
        ("Ends", time(row.ends_at)),
        ("Notified", progress(notified, concerned, "customers")),
        ("Changed their records", progress(moved, concerned, "customers")),
    ]))
}
