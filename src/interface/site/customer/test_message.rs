//! Sends a test message to a customer's server, at the customer's request.

use std::time::Instant;

use axum::extract::{Extension, Path, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_cluster::{CustomerStatus, Route, State as Tables, settings};
use serde::Deserialize;

use super::super::delivery::{self, steps};
use super::super::{Shared, page, records, refusal};
use super::{Login, around, login, no_link};
use crate::base::smtp::Address;
use crate::base::system::clock::wall_ms;
use crate::delivery::route::resolve;
use crate::interface::http::Visitor;
use crate::interface::web::{Level, class, fields, mark};
use crate::service::customers::onboarding::{
    DeliveryHosts, Guide, conclusion, guides, likely_first, solving,
};
use crate::service::probe::{NotTested, Obstacle, Requester, TestResult};

#[derive(Deserialize)]
struct Wanted {
    recipient: String,
}

/// The form on the customer page.
pub(super) fn form(login: &Login) -> Markup {
    let can_test = login.tables.settings().get(settings::service::TEST_DOMAIN).is_some();
    html! {
        @if can_test {
            form action={ (login.path()) "/test-message" } method="post" {
                label for="recipient" { "Test your mail server" }
                p .aside {
                    "We send one test message to this recipient, from a sender whose SPF \
                     record allows no server, and show you how your server replies."
                }
                div .field {
                    input #recipient name="recipient" type="email" required maxlength="254"
                        placeholder="you@example.org" autocomplete="email";
                    button { "Send one test message" }
                }
            }
        }
    }
}

/// `POST /customer/SECRET/test-message`
pub(super) async fn send(
    State(shared): State<Shared>,
    Path(secret): Path<String>,
    Extension(Visitor(visitor)): Extension<Visitor>,
    request: Request,
) -> Response {
    let Some(login) = login(&shared, &secret) else { return no_link(&shared) };
    let recipient = match fields::<Wanted>(request).await {
        Ok(Wanted { recipient }) => recipient,
        Err((status, why)) => return refusal(&shared, status, why),
    };
    if login.customer.status == CustomerStatus::Suspended {
        return refusal(&shared, StatusCode::CONFLICT, "Your service is suspended.");
    }
    let address = Address::parse(recipient.trim(), true).ok().filter(|address| {
        let row = login.tables.row_of(address.domain());
        row.is_some_and(|row| row.customer == login.customer.id)
    });
    let Some(address) = address else {
        let why = "This recipient is not in one of your domains.";
        return refusal(&shared, StatusCode::NOT_FOUND, why);
    };
    let prober = shared.probes.local();
    let row = resolve(&login.tables, address.clone()).row().to_owned();
    let turn = prober.limiter.use_once(visitor, Instant::now());
    let _turn = match turn.and_then(|()| prober.limiter.take(&row)) {
        Ok(turn) => turn,
        Err(busy) => return records::wait(&shared, busy),
    };
    let content = match prober.send_test_message(&address, Requester::Visitor).await {
        Ok(result) => {
            let steps = result.obstacle.map(|found| help(&login.tables, &row, found));
            outcome(&login, &result, &steps.unwrap_or_default())
        }
        Err(NotTested(why)) => {
            tracing::warn!(%why, "cannot send a test message for a customer");
            let why = "No message was sent: the test is not available at the moment.";
            return refusal(&shared, StatusCode::SERVICE_UNAVAILABLE, why);
        }
    };
    page(StatusCode::OK, around(&shared, "Test message", &content))
}

/// The steps that solve the problem, for the customer's server if its name reveals the product.
fn help(tables: &Tables, domain: &str, obstacle: Obstacle) -> Vec<Guide> {
    let hosts = DeliveryHosts::of(tables, wall_ms());
    let route = tables.domains().get(domain).map(|row| &row.route);
    let mut all = guides(&hosts.addresses, domain, route == Some(&Route::Mx));
    if let Some(Route::Servers(servers)) = route
        && likely_first(&mut all, servers.iter().map(|server| server.host.as_str()))
    {
        all.truncate(1);
    }
    solving(all, obstacle)
}

fn outcome(login: &Login, result: &TestResult, guides: &[Guide]) -> Markup {
    let level = match result.obstacle {
        None => Level::Good,
        Some(Obstacle::Later | Obstacle::Recipient | Obstacle::Message) => Level::Reduced,
        Some(Obstacle::Authentication | Obstacle::Address | Obstacle::Connection) => Level::Issue,
    };
    html! {
        h1 { "Test message" }
        section .banner .(class(level)) aria-labelledby="result" {
            h2 #result { (mark(level)) " " (conclusion(result.obstacle)) }
            ul .findings {
                li { strong { "Recipient" } span .detail { (result.recipient) } }
                li { strong { "Sender" } span .detail { (result.sender) } }
                @if let Some(server) = &result.server {
                    li { strong { "Server" } span .detail { (server) } }
                }
                li { strong { "Its reply" } span .detail { (result.reply) } }
            }
        }
        @if !guides.is_empty() {
            p {
                "Follow these steps to fix the problem. For other mail servers, see "
                a href=(delivery::PAGE) { "Let your mail server accept our mail" } "."
            }
            @for guide in guides { (steps(guide)) }
        }
        p { a href=(login.path()) { "Back to your page" } }
    }
}
