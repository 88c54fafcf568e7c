//! Sends a test message to a customer's server, at the customer's request.

use axum::extract::Request;
use axum::http::StatusCode;
use maud::{Markup, html};
use mxfleet_admin::call::Call;
use mxfleet_admin::domains::{DomainCall, OnboardingRow};
use mxfleet_admin::protocol::ErrorKind;
use mxfleet_base::smtp::Address;
use mxfleet_service::customers::onboarding::{Guide, describe_test_result};
use mxfleet_service::probe::{Obstacle, TestResult};

use super::super::delivery::{self, render_guide};
use super::changes::SubmittedForm;
use super::visit::CustomerRequest;
use crate::components::{Level, alert, card, heading, properties};
use crate::shared::{PageResult, Visit as _};

/// Handles `POST /customer/SECRET/test-message`: sends one test message, and shows the server's
/// reply.
pub(super) async fn send(visit: CustomerRequest, request: Request) -> PageResult {
    let form = SubmittedForm::read(visit, request).await?;
    let (visit, recipient) = (&form.visit, form.typed.recipient.trim());
    let address = Address::parse(recipient, true).ok();
    let Some(row) = address.and_then(|address| visit.login.row_of(address.domain())) else {
        let why = "This recipient is not in one of your domains.";
        return form.refuse(StatusCode::NOT_FOUND, "recipient", why).await;
    };
    let (name, test) = (row.name.clone(), Some(recipient.to_owned()));
    match visit.try_call(Call::Domain(DomainCall::Onboarding { name, server: None, test })).await {
        Ok(OnboardingRow { test: Some(result), guides, .. }) => {
            let (name, title) = (row.target_name(), "Test message");
            let trail = [(&*visit.login.path, "Domains"), (&visit.login.domain_path(name), name)];
            Ok(visit.page(
                title,
                "",
                &heading(&trail, title, &html! {}),
                &outcome(&result, &guides),
            ))
        }
        Err(error) if error.kind != ErrorKind::Unavailable => Err(visit.failed_change(&error)),
        Ok(_) | Err(_) => {
            let why = "No message was sent: the test is not available at the moment.";
            form.refuse(StatusCode::SERVICE_UNAVAILABLE, "recipient", why).await
        }
    }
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
