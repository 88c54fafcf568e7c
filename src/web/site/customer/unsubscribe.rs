//! The page on which a contact stops the regular reports to its address, or gets them again.

use axum::extract::{Path, RawQuery, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use maud::html;
use mxfleet_admin::reports::Subscriber;

use super::super::{SiteState, failed_call, page};
use super::render_public_page;
use crate::components::post_button;

/// The query string with which a contact subscribes again.
const UNDO: &str = "undo=true";

/// Handles `/unsubscribe/CUSTOMER/TOKEN`. Only POST changes anything, because mail scanners open all
/// links. Its body is ignored: mail providers send one of their own (RFC 8058 section 3.2).
pub(super) async fn handle(
    State(shared): State<SiteState>,
    method: Method,
    Path((customer, token)): Path<(String, String)>,
    RawQuery(query): RawQuery,
) -> Response {
    let wish = (method == Method::POST).then(|| query.as_deref() == Some(UNDO));
    let Subscriber { contact, is_subscribed } =
        match shared.backend.subscribe((&customer, &token), wish).await {
            Ok(subscriber) => subscriber,
            Err(error) => return failed_call(&shared, &error),
        };
    let path = format!("/unsubscribe/{customer}/{token}");
    let content = html! {
        h1 { "Mail reports" }
        @if is_subscribed {
            p { strong { (contact) } " is subscribed to the reports of " (customer) "." }
            (post_button(&path, &[], &html! { button { "Unsubscribe" } }))
        } @else {
            p role="status" { strong { (contact) } " gets no more reports of " (customer) "." }
            (post_button(&format!("{path}?{UNDO}"), &[], &html! { button .quiet { "Subscribe again" } }))
        }
        p .aside { "This affects no other contact, and no notification about an outage or a change." }
    };
    page(StatusCode::OK, render_public_page(&shared, "Mail reports", &content))
}
