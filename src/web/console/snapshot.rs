//! The status data, filters and links that the console's customer and domain pages share.

use std::collections::HashSet;
use std::sync::Arc;

use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::pages::FleetView;
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::{ApiError, serialized_name};
use mxfleet_admin::queue::Scope;
use mxfleet_admin::run_blocking;
use mxfleet_admin::stats::{FleetStats, Period, StatsCall};
use mxfleet_state::State;
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::{Cause, Incident};
use mxfleet_state::names::MxStatus;
use mxfleet_util::AgreedTime;
use serde::Deserialize;

use super::links::domain_link;
use super::session::Session;
use super::{ErrorPage, PageResult, page};
use crate::components::health::Health;
use crate::components::queued::DomainQueue;
use crate::components::queued::Queues;
use crate::components::{
    Field, Level, TableQuery, alert, card, incomplete_alert, percent_encode, period_tabs,
    pluralize, readable, reply, time, traffic, url,
};
use crate::console::healths::DomainHealthIndex;
use crate::shared::Visit as _;

pub(super) fn customer_path(id: &str) -> String {
    format!("/customers/{}", percent_encode(id))
}

pub(super) fn domain_path(name: &str) -> String {
    format!("/domains/{}", percent_encode(name))
}

/// A snapshot of the replicated state and of all hosts' queues, from which a page is rendered.
pub(super) struct FleetSnapshot {
    pub(super) session: Session,
    pub(super) state: Arc<State>,
    pub(super) now: AgreedTime,
    pub(super) queues: Queues,
}

impl FleetSnapshot {
    pub(super) async fn load(session: &Session, scope: Scope) -> Result<Self, ErrorPage> {
        let queues = session.queues(scope).await?;
        let FleetView { state, now, .. } = session.fleet.clone();
        Ok(Self { session: session.clone(), state, now, queues })
    }

    /// Loads the snapshot for a list with the default order and no filter by status, which needs
    /// only the queues of the rows on its page. `customers` returns the customer of each row.
    pub(super) async fn load_for_page(
        session: &Session,
        listing: TableQuery,
        customers: for<'a> fn(&'a State, &str) -> Vec<&'a String>,
    ) -> Result<Self, ErrorPage> {
        let state = Arc::clone(&session.fleet.state);
        let shown = run_blocking(move || {
            let all = customers(&state, &listing.needle());
            all[listing.shown(all.len())].iter().copied().cloned().collect()
        });
        let customers = Some(shown.await.map_err(|error| session.failed_read(&error))?);
        Self::load(session, Scope { customers, ..Scope::default() }).await
    }

    /// Builds a console page by running `render` in a blocking thread, because rendering may take
    /// time in proportion to the number of domains.
    pub(super) async fn page(
        self,
        title: &str,
        place: &str,
        render: impl FnOnce(&Self, &DomainHealthIndex<'_>) -> Markup + Send + 'static,
    ) -> PageResult {
        let session = self.session.clone();
        let content = run_blocking(move || {
            let healths =
                DomainHealthIndex::new(&self.state, self.now, self.queues.domains.deferred());
            render(&self, &healths)
        });
        let content = content.await.map_err(|error| session.failed_read(&error))?;
        Ok(page(&session, title, place, &content))
    }

    pub(super) fn is_suspended(&self, customer: &str) -> bool {
        let is_suspended = |row: &Customer| row.status == CustomerStatus::Suspended;
        self.state.customers().get(customer).is_some_and(is_suspended)
    }

    /// Returns the mail that is queued for `domain`, or for its target if `domain` is an alias.
    pub(super) fn queued(&self, domain: &Domain) -> Option<&DomainQueue> {
        self.queues.domains.get(domain.target_name())
    }

    /// Renders an alert with the reason why the domain's mail is delayed and its server's reply, or
    /// nothing if there is no delay. The domain's name is a link unless `is_own` marks the domain's
    /// own page.
    pub(super) fn delay_alert(
        &self,
        healths: &DomainHealthIndex<'_>,
        domain: &Domain,
        is_own: bool,
    ) -> Markup {
        let (health, incidents) = (healths.delivery_health_of(domain), healths.incidents(domain));
        html! {
            @if incidents.is_empty() && health <= Health::Deferred {
                (self.route_alert(domain, health, None, is_own))
            }
            @for one in incidents {
                (self.route_alert(domain, Health::Failing(one.kind), Some(one), is_own))
            }
        }
    }

    fn route_alert(
        &self,
        domain: &Domain,
        health: Health,
        incident: Option<Incident<'_>>,
        is_own: bool,
    ) -> Markup {
        let second = incident.as_ref().map(|it| it.route).filter(|it| it.is_second_route());
        let queued = self.queued(domain);
        let last = incident.as_ref().map(|one| one.reply).or(queued.and_then(|row| row.reply()));
        let content = html! {
            p {
                strong {
                    @if is_own { (readable(&domain.name)) } @else { (domain_link(&domain.name)) }
                    @if let Some(second) = second { ", second route " (second.route) }
                    ": " (health.label())
                }
                @if let Some(incident) = &incident { " since " (time(incident.since)) }
                @if let Some(row) = queued {
                    @let own = incident.as_ref().map(|it| self.queues.domains.delayed_by(it));
                    ". " (pluralize(own.unwrap_or(row.messages), "message")) " queued"
                }
                "."
                @if let Some(one) = incident {
                    @match one.cause {
                        Cause::Server => {}
                        Cause::Path => { " Only from " (one.failing.join(", ")) "." }
                        Cause::Host => { " The cause is our host " (one.failing.join(", ")) "." }
                    }
                }
            }
            @if let Some(text) = last { (reply(text)) }
        };
        alert(health.level(), &content)
    }

    /// Renders a warning if the queue data of some hosts is missing.
    pub(super) fn missing_queues_alert(&self) -> Markup {
        incomplete_alert(&self.queues.problems)
    }
}

/// The status filter and the statistics period that a visitor has selected, from the query string
/// of the URL.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct PageFilters {
    status: String,
    period: String,
}

impl PageFilters {
    /// Renders the drop-down list that filters a table by status.
    pub(super) fn filter(&self) -> Markup {
        Field::new("status", "Status", &self.status).select(&[
            ("", "any"),
            ("problem", "with a problem"),
            ("mx", "MX records not right"),
            ("dead-mx", "no working MX"),
            ("wrong-mx", "MX needs a change"),
            ("suspended", "suspended"),
            ("maintenance", "maintenance"),
            ("ok", "ok"),
        ])
    }

    /// Returns whether a row passes the status filter. Suspension and MX records are passed
    /// separately, because a worse problem hides them in `health`.
    pub(super) fn matches_status(
        &self,
        health: Health,
        is_suspended: impl FnOnce() -> bool,
        mut records: impl Iterator<Item = MxStatus>,
    ) -> bool {
        match self.status.as_str() {
            "problem" => health <= Health::Deferred,
            "mx" => records.any(|status| status != MxStatus::Correct),
            "dead-mx" => records.any(|status| status == MxStatus::Dead),
            "wrong-mx" => records.any(|status| status == MxStatus::Wrong),
            "suspended" => is_suspended(),
            "maintenance" => health == Health::Maintenance,
            "ok" => health == Health::Ok,
            _ => true,
        }
    }

    /// Returns the only customers whose rows can pass the filter, if it asks for problems.
    pub(super) fn candidates<'a>(
        &self,
        healths: &DomainHealthIndex<'a>,
    ) -> Option<HashSet<&'a str>> {
        (self.status == "problem").then(|| healths.customers_with_problems())
    }

    pub(super) fn is_filtered(&self) -> bool {
        !self.status.is_empty()
    }

    /// Returns `path` with the selected status and period as its query string, for the links of a
    /// table.
    pub(super) fn href(&self, path: &str) -> String {
        url(path, &[("status", &self.status), ("period", &self.period)])
    }

    /// Fetches the statistics of the selected period. The default is 24 hours, or the last hour if
    /// all mail of the day arrived in that hour, as in a new fleet or after a cutover.
    pub(super) async fn stats(
        &self,
        session: &Session,
        of: StatsCall,
    ) -> Result<FleetStats, ApiError> {
        let ask = |period| {
            session.try_call::<FleetStats>(Call::Stats(StatsCall { period, ..of.clone() }))
        };
        if let Some(chosen) =
            Period::ALL.into_iter().find(|one| serialized_name(one) == self.period)
        {
            return ask(chosen).await;
        }
        let (day, hour) = tokio::try_join!(ask(Period::Day), ask(Period::Hour))?;
        let (total, recent) = (day.total(), hour.total());
        let is_new = total.accepted > 0 && recent.accepted >= total.accepted;
        Ok(if is_new { hour } else { day })
    }

    /// Renders the "Traffic" card with the graphs for `of`. Its period tabs link to `path`.
    pub(super) async fn traffic(&self, session: &Session, path: &str, of: StatsCall) -> Markup {
        let content = match self.stats(session, of).await {
            Ok(stats) => html! { (period_tabs(path, stats.period)) (traffic(&stats)) },
            Err(error) => alert(Level::Issue, &html! { (error.error) }),
        };
        card("Traffic", &content)
    }
}

/// Renders a link styled as a button, or nothing if the operator's role does not allow `call`.
pub(super) fn button_if_allowed(session: &Session, call: &Call, href: &str, label: &str) -> Markup {
    html! { @if session.caller.may_call(call) { a .button .quiet href=(href) { (label) } } }
}

/// Renders the same for an action that removes something or takes it out of service.
pub(super) fn danger_if_allowed(session: &Session, call: &Call, href: &str, label: &str) -> Markup {
    html! { @if session.caller.may_call(call) { a .button .quiet .danger href=(href) { (label) } } }
}

/// Renders a button-style link to another console page, or nothing if the operator lacks the
/// permission that is `needed` there.
pub(super) fn link_if_allowed(
    session: &Session,
    needed: Permission,
    href: &str,
    label: &str,
) -> Markup {
    html! { @if session.has(needed) { a .button .quiet href=(href) { (label) } } }
}
