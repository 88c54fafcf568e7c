//! The public page that compares the MX records that a customer's domain has with those that it
//! needs.

use axum::extract::{Extension, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use maud::{Markup, html};
use mxfleet_admin::domain_name;
use mxfleet_admin::http::Visitor;
use serde::Deserialize;

use super::layout::{Page, domain_form};
use super::{SiteState, failed_call, page};
use crate::components::{card, mx_records};

/// The query parameters of the public tools: a domain, and the code that proves its ownership.
#[derive(Deserialize)]
pub(super) struct ToolParams {
    pub(super) domain: Option<String>,
    pub(super) code: Option<String>,
    /// Whether to wait for the visitor to start the test, as after a click on its tab.
    #[serde(default)]
    pub(super) wait: bool,
}

pub(super) type ToolParamsResult =
    Result<Query<ToolParams>, axum::extract::rejection::QueryRejection>;

/// Handles `GET /help/mx`: shows the current and the recommended MX records of a domain.
pub(super) async fn answer(
    State(shared): State<SiteState>,
    Extension(Visitor(visitor)): Extension<Visitor>,
    asked: ToolParamsResult,
) -> Response {
    let pages = shared.pages.latest();
    let typed = entered_domain(&asked);
    let written = domain_name(typed.trim()).ok();
    let domain = match resolve_domain_param(&shared, asked) {
        Ok(ToolParams { domain: Some(domain), .. }) => domain,
        Ok(ToolParams { domain: None, .. }) => {
            return page(StatusCode::OK, render(&pages.board.title, &introduction("", None)));
        }
        Err((status, why)) => {
            return page(status, render(&pages.board.title, &introduction(&typed, Some(&why))));
        }
    };
    // Look up the name that the visitor entered, because a subdomain of a wildcard may have MX
    // records of its own.
    let domain = written.unwrap_or(domain);
    let check = match shared.backend.mx_records(visitor, &domain).await {
        Ok(check) => check,
        Err(error) => return failed_call(&shared, &error),
    };
    let content = html! {
        (introduction(&domain, None))
        (card(&format!("MX records of {domain}"), &mx_records::render(shared.backend.view().names(), &check)))
    };
    page(StatusCode::OK, render(&pages.board.title, &content))
}

/// Returns the domain exactly as the visitor entered it.
pub(super) fn entered_domain(asked: &ToolParamsResult) -> String {
    asked.as_ref().ok().and_then(|asked| asked.domain.clone()).unwrap_or_default()
}

/// Returns the form's parameters with the domain resolved to a customer's domain, or without a
/// domain if the form is empty. `Err` holds the HTTP status and message for an invalid or unknown
/// domain.
pub(super) fn resolve_domain_param(
    shared: &SiteState,
    asked: ToolParamsResult,
) -> Result<ToolParams, (StatusCode, String)> {
    let no_domain = |status| (status, "This is not a valid domain name.".to_owned());
    let Query(ToolParams { domain, code, wait }) =
        asked.map_err(|_| no_domain(StatusCode::BAD_REQUEST))?;
    let Some(written) = domain.filter(|written| !written.trim().is_empty()) else {
        return Ok(ToolParams { domain: None, code, wait });
    };
    let domain =
        domain_name(written.trim()).map_err(|_| no_domain(StatusCode::UNPROCESSABLE_ENTITY))?;
    let served = shared.backend.served_domain(&domain);
    let domain = served.map_err(|error| (error.kind.status(), error.error))?;
    Ok(ToolParams { domain: Some(domain), code, wait })
}

fn render(service: &str, content: &Markup) -> Markup {
    Page { service, title: "Adding MX records", place: "/help/mx" }.render(content)
}

/// Renders an explanation of MX records, followed by the form for a domain.
fn introduction(domain: &str, error: Option<&str>) -> Markup {
    html! {
        h1 { "Adding MX records" }
        p {
            "MX records specify which servers receive the mail for a domain. If we are your \
             only MX, all records point to our servers, which deliver the mail to yours. If we \
             are your backup MX, your own records stay and ours follow them. Change the records \
             at your DNS provider: if it has a form, enter the number (preference or priority) and \
             the name. Before that, "
            a href=(super::delivery::PAGE_PATH) { "let your mail server accept our mail" } "."
        }
        (domain_form("/help/mx", "Show the records", (domain, ""), error))
    }
}
