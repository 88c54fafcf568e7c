//! Sends a test message to a customer's server, at the customer's request.

use axum::extract::{Extension, Request};
use axum::http::StatusCode;
use maud::{Markup, html};
use mxfleet_admin::http::Visitor;
use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::route::resolve;
use mxfleet_service::customers::onboarding::{
    DeliveryHosts, Guide, describe_test_result, filter_by_obstacle, guides, sort_likely_first,
};
use mxfleet_service::probe::{NotTested, Obstacle, Requester, TestResult};
use mxfleet_state::{Route, State as Tables};

use super::super::delivery::{self, render_guide};
use super::super::page;
use super::changes::SubmittedForm;
use super::visit::{CustomerRequest, PageResult};
use crate::components::{Level, alert, card, heading, properties};

/// Handles `POST /customer/SECRET/test-message`: sends one test message, and shows the server's
/// reply.
pub(super) async fn send(
    visit: CustomerRequest,
    Extension(Visitor(visitor)): Extension<Visitor>,
    request: Request,
) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let visit @ CustomerRequest { shared, login, .. } = &form.visit;
    let address = Address::parse(form.typed.recipient.trim(), true).ok().filter(|address| {
        let row = login.tables.row_of(address.domain());
        row.is_some_and(|row| row.customer == login.customer.id)
    });
    let Some(address) = address else {
        let why = "This recipient is not in one of your domains.";
        return form.refuse(StatusCode::NOT_FOUND, "recipient", why).await;
    };
    let row = resolve(&login.tables, address.clone()).domain_or_wildcard().to_owned();
    let _turn = visit.acquire_test_permit(visitor, &row)?;
    match shared.probes.local().send_test_message(&address, Requester::Visitor).await {
        Ok(result) => {
            let steps =
                result.obstacle.map(|found| guides_for_obstacle(&login.tables, &row, found));
            let content = outcome(&result, &steps.unwrap_or_default());
            let (first, own) = (login.path(), login.domain_path(&row));
            let head = heading(&[(&first, "Domains"), (&own, &row)], "Test message", &html! {});
            Ok(page(StatusCode::OK, visit.render_page("Test message", "", &head, &content)))
        }
        Err(NotTested(why)) => {
            tracing::warn!(%why, "cannot send a test message for a customer");
            let why = "No message was sent: the test is not available at the moment.";
            form.refuse(StatusCode::SERVICE_UNAVAILABLE, "recipient", why).await
        }
    }
}

/// Returns the setup guides that solve `obstacle`. If the hostname of the customer's server reveals
/// its product, only that product's guide is used.
fn guides_for_obstacle(tables: &Tables, domain: &str, obstacle: Obstacle) -> Vec<Guide> {
    let hosts = DeliveryHosts::of(tables, wall_time());
    let route = tables.domains().get(domain).map(|row| &row.route);
    let mut all = guides(&hosts.addresses, domain, route == Some(&Route::Mx));
    if let Some(Route::Servers(servers)) = route
        && sort_likely_first(&mut all, servers.iter().map(|server| server.host.as_str()))
    {
        all.truncate(1);
    }
    filter_by_obstacle(all, obstacle)
}

fn outcome(result: &TestResult, guides: &[Guide]) -> Markup {
    let level = match result.obstacle {
        None => Level::Good,
        Some(Obstacle::Later | Obstacle::Recipient | Obstacle::Message) => Level::Reduced,
        Some(Obstacle::Authentication | Obstacle::Address | Obstacle::Connection) => Level::Issue,
    };
    html! {
        (alert(level, &html! { strong { (describe_test_result(result.obstacle)) } }))
        (card("Details", &properties(&[
            ("Recipient", html! { (result.recipient) }),
            ("Sender", html! { (result.sender) }),
            ("Server", html! { @if let Some(server) = &result.server { (server) } }),
            ("Its reply", html! { (result.reply) }),
        ])))
        @if !guides.is_empty() {
            p {
                "Follow these steps to fix the problem. For other mail servers, see "
                a href=(delivery::PAGE_PATH) { "Let your mail server accept our mail" } "."
            }
            @for (place, guide) in guides.iter().enumerate() { (render_guide(guide, place == 0)) }
        }
    }
}
