//! The form that requests a login link. Its response, and the time it takes, do not depend on
//! whether the customer exists.

use std::sync::Arc;

use axum::extract::{Extension, RawQuery, Request, State};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::domain_name;
use mxfleet_admin::http::Visitor;
use mxfleet_base::smtp::Address;
use mxfleet_service::customers::links::Recipient;
use mxfleet_state::settings;
use serde::Deserialize;

use super::super::{SiteState, error_page, failed_call, page};
use super::render_public_page;
use crate::components::{Field, FormRejection, Level, read_form, status_icon};

#[derive(Deserialize)]
pub(super) struct LinkForm {
    of: String,
    /// Whether the link should lead to the kept mail, to which an all-clear refers.
    #[serde(default)]
    kept: bool,
}

/// Handles `GET /customer`: shows the form that requests a login link.
pub(super) async fn show(State(shared): State<SiteState>, RawQuery(query): RawQuery) -> Response {
    let kept = query.as_deref() == Some("kept=true");
    let content = match why_links_unavailable(&shared) {
        None => introduction(&form("", kept, None)),
        Some((_, why)) => introduction(&html! { p { (status_icon(Level::Reduced)) " " (why) } }),
    };
    page(StatusCode::OK, render_public_page(&shared, "Customer page", &content))
}

/// Handles `POST /customer`: mails a login link if the submitted domain or address belongs to a
/// customer.
pub(super) async fn request_link(
    State(shared): State<SiteState>,
    Extension(Visitor(visitor)): Extension<Visitor>,
    request: Request,
) -> Response {
    if let Some((status, why)) = why_links_unavailable(&shared) {
        return error_page(&shared, status, why);
    }
    // The rate limit is checked before the form is read, because a form that arrives slowly uses
    // resources too.
    if let Err(error) = shared.backend.count_visitor(visitor) {
        return failed_call(&shared, &error);
    }
    let LinkForm { of, kept } = match read_form(request).await {
        Ok(fields) => fields,
        Err((status, why)) => return error_page(&shared, status, why),
    };
    let of = of.trim();
    let Some(recipient) = recipient(of) else {
        let why = "This is not a valid domain or email address.";
        let content = introduction(&form(of, kept, Some(why)));
        return page(
            StatusCode::UNPROCESSABLE_ENTITY,
            render_public_page(&shared, "Customer page", &content),
        );
    };
    let Ok(turn) = Arc::clone(&shared.work.notifications).try_acquire_owned() else {
        let why = "Too many requests for links. Please try again in a minute.";
        return error_page(&shared, StatusCode::TOO_MANY_REQUESTS, why);
    };
    let backend = shared.backend.clone();
    // Send the mail in the background, so that the response time does not reveal whether the
    // customer exists.
    tokio::spawn(async move {
        backend.mail_links(&recipient, if kept { "/mail/failures" } else { "" }).await;
        drop(turn);
    });
    let content = html! {
        h1 { "Check your inbox" }
        p role="status" {
            "If " strong { (of) } " belongs to a customer, we are sending a login link."
        }
        p {
            "For a domain, the link goes to all contacts of the customer, unless they received one \
             within the last hour that is still valid. A contact can always request a link by \
             email address."
        }
        p { a href="/customer" { "Request another link" } }
    };
    page(StatusCode::OK, render_public_page(&shared, "Customer page", &content))
}

/// Parses the domain or email address for which a login link is requested.
fn recipient(text: &str) -> Option<Recipient> {
    if text.contains('@') {
        return Address::parse(text, true).ok().map(Recipient::Contact);
    }
    domain_name(text).ok().map(Recipient::Domain)
}

/// Returns the reason why no login link can be sent to any customer at the moment, if there is one.
fn why_links_unavailable(shared: &SiteState) -> Option<FormRejection> {
    let view = shared.backend.view();
    if view.settings().get(settings::site::URL).is_none() {
        let why = "Login links cannot be sent, because the address of this site is not configured. \
                   Please contact the operators.";
        return Some((StatusCode::SERVICE_UNAVAILABLE, why));
    }
    if !view.sends_notifications() {
        let why = "This service does not send login links at the moment. \
                   Please contact the operators.";
        return Some((StatusCode::SERVICE_UNAVAILABLE, why));
    }
    let is_cut_off = shared.pages.latest().board.staleness_note().is_some();
    is_cut_off.then_some((
        StatusCode::SERVICE_UNAVAILABLE,
        "This server cannot reach most other servers, so it cannot create links at the \
         moment. Please try again in a few minutes.",
    ))
}

fn introduction(below: &Markup) -> Markup {
    html! {
        h1 { "Customer page" }
        p {
            "Customers can see the status, the mail and the DNS records of their domains. There is \
             no password: we send a login link to your contact addresses."
        }
        (below)
    }
}

fn form(typed: &str, kept: bool, error: Option<&str>) -> Markup {
    html! {
        form action="/customer" method="post" {
            (Field::new("of", "Your domain or email address", typed).error(error).input())
            @if kept { input type="hidden" name="kept" value="true"; }
            button { "Send me a link" }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recipient_is_a_domain_or_an_email_address() {
        assert_eq!(recipient("ACME.test."), Some(Recipient::Domain("acme.test".to_owned())));
        assert!(matches!(recipient("ops@acme.test"), Some(Recipient::Contact(_))));
        for nonsense in ["", "a b", "@acme.test", "ops@", "a@b@c", "<x@y.test>", "a\r\nb@c.test"] {
            assert_eq!(recipient(nonsense), None, "{nonsense}");
        }
    }
}
