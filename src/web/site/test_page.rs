//! The public tools that test a customer's servers from every node, and stream the results side by
//! side.

use axum::Router;
use axum::extract::{Extension, State};
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::backend::PublicProbe;
use mxfleet_admin::http::Visitor;
use mxfleet_base::system::random::random_u64;
use mxfleet_service::probe::{Tool, proof_text};
use mxfleet_state::domains::Proof;

use super::layout::{Page, domain_form};
use super::records::{ToolParams, ToolParamsResult, entered_domain, resolve_domain_param};
use super::{SiteState, failed_call, page};
use crate::components::{Level, status_icon, url};
use crate::shared::probe;

/// What a visitor reads while the results arrive.
pub(super) const NOTE: &str = "No mail is sent to your servers. The results of each of our servers \
    appear here, usually within seconds. We wait for a slow server as long as a delivery does. \
    Reload the page to repeat the test.";
/// Length of the code that proves ownership of a domain.
const CODE_BYTES: usize = 16;
const TOOLS: [Tool; 4] = [Tool::Mx, Tool::Smtp, Tool::Ping, Tool::Traceroute];

/// Returns the routes `GET /tools/TOOL` for all test tools.
pub(super) fn router() -> Router<SiteState> {
    TOOLS.into_iter().fold(Router::new(), |router, tool| {
        let answer = move |shared, visitor, asked| answer(tool, shared, visitor, asked);
        router.route(path(tool), get(answer))
    })
}

async fn answer(
    tool: Tool,
    State(shared): State<SiteState>,
    Extension(Visitor(visitor)): Extension<Visitor>,
    asked: ToolParamsResult,
) -> Response {
    let pages = shared.pages.latest();
    let service = &pages.board.title;
    let typed = entered_domain(&asked);
    let (domain, code) = match resolve_domain_param(&shared, asked) {
        Ok(ToolParams { domain: Some(domain), code: Some(code), wait: true }) => {
            let content = introduction(tool, Some(&domain), Some(&code));
            return page(StatusCode::OK, shell(service, tool).render(&content));
        }
        Ok(ToolParams { domain: Some(domain), code, .. }) => (domain, code),
        Ok(ToolParams { domain: None, .. }) => {
            let content = introduction(tool, None, None);
            return page(StatusCode::OK, shell(service, tool).render(&content));
        }
        Err((status, why)) => {
            let content = html! {
                (heading(tool, |other| path(other).to_owned()))
                (domain_form(path(tool), "Start test", (&typed, ""), Some(&why)))
            };
            return page(status, shell(service, tool).render(&content));
        }
    };
    let Some(code) = code.filter(|code| is_ownership_code(code)) else {
        let code = format!("{:016x}", random_u64());
        let proof = how_to_prove(tool, &domain, &code, None);
        let content = html! { (introduction(tool, Some(&domain), None)) (proof) };
        return page(StatusCode::OK, shell(service, tool).render(&content));
    };
    match shared.backend.probe(visitor, tool, &domain, &code).await {
        Err(error) => failed_call(&shared, &error),
        Ok(PublicProbe::Unproven(error)) => {
            let missing = || "The record is not there yet.".to_owned();
            let fault = error.map_or_else(missing, |error| error.to_string());
            let proof = how_to_prove(tool, &domain, &code, Some(&fault));
            let content = html! { (introduction(tool, Some(&domain), None)) (proof) };
            page(StatusCode::OK, shell(service, tool).render(&content))
        }
        Ok(PublicProbe::Running(running)) => {
            let head = introduction(tool, Some(&domain), Some(&code));
            let around =
                |content: &Markup| shell(service, tool).render(&html! { (head) (content) });
            probe::stream(*running, shared.backend.view().names(), NOTE, around)
        }
    }
}

fn is_ownership_code(code: &str) -> bool {
    code.len() == CODE_BYTES && code.bytes().all(|b| b.is_ascii_hexdigit())
}

pub(super) fn path(tool: Tool) -> &'static str {
    match tool {
        Tool::Mx => "/tools/mx",
        Tool::Smtp => "/tools/smtp",
        Tool::Ping => "/tools/ping",
        Tool::Traceroute => "/tools/traceroute",
    }
}

fn title(tool: Tool) -> &'static str {
    match tool {
        Tool::Mx => "Test your MX servers",
        Tool::Smtp => "SMTP session with your servers",
        Tool::Ping => "Ping your servers",
        Tool::Traceroute => "Route to your servers",
    }
}

fn tab_label(tool: Tool) -> &'static str {
    match tool {
        Tool::Mx => "MX test",
        Tool::Smtp => "SMTP",
        Tool::Ping => "Ping",
        Tool::Traceroute => "Traceroute",
    }
}

fn description(tool: Tool) -> &'static str {
    match tool {
        Tool::Mx => {
            "We look up your MX records. Then each of our servers connects to the servers that we \
             deliver your mail to, and checks the connection, the greeting, encryption, and \
             whether mail for postmaster is accepted."
        }
        Tool::Smtp => {
            "Each of our servers starts an SMTP session with the servers that we deliver your mail \
             to, and asks whether mail for postmaster is accepted. You see every line."
        }
        Tool::Ping => {
            "Each of our servers pings the servers that we deliver your mail to, and measures how \
             long a connection takes."
        }
        Tool::Traceroute => {
            "Each of our servers lists the routers between it and the servers that we deliver your \
             mail to, and checks whether it can connect."
        }
    }
}

fn shell(service: &str, tool: Tool) -> Page<'_> {
    Page { service, title: title(tool), place: path(Tool::Mx) }
}

fn introduction(tool: Tool, domain: Option<&str>, code: Option<&str>) -> Markup {
    // The links to the other tools keep the code, because one proof of ownership is valid for all
    // tools.
    let (domain, code) = (domain.unwrap_or_default(), code.unwrap_or_default());
    let wait = if code.is_empty() { "" } else { "true" };
    let href = |other| url(path(other), &[("domain", domain), ("code", code), ("wait", wait)]);
    html! {
        (heading(tool, href))
        (domain_form(path(tool), "Start test", (domain, code), None))
    }
}

/// Renders the title and description of `tool`, with tabs that link to the other tools.
pub(super) fn heading(tool: Tool, href: impl Fn(Tool) -> String) -> Markup {
    html! {
        h1 { (title(tool)) }
        nav .tabs .tools aria-label="Tools" {
            @for other in TOOLS {
                a href=(href(other)) aria-current=[(other == tool).then_some("page")] {
                    (tab_label(other))
                }
            }
        }
        p { (description(tool)) }
    }
}

/// Returns the tool whose page has the URL path `wanted`.
pub(super) fn tool_at(wanted: &str) -> Option<Tool> {
    TOOLS.into_iter().find(|tool| path(*tool) == wanted)
}

fn how_to_prove(tool: Tool, domain: &str, code: &str, fault: Option<&str>) -> Markup {
    let record = format!("{}. IN TXT \"{}\"", Proof::name_for(domain), proof_text(code));
    html! {
        section .card aria-labelledby="prove" {
            h2 #prove { "Verify that you own the domain" }
            @if let Some(fault) = fault {
                p role="status" { (status_icon(Level::Reduced)) " " (fault) }
            }
            p {
                "Add this record to your DNS, and remove it after the test: anyone who looks it up \
                 can test the domain, too."
            }
            pre tabindex="0" aria-label="Record" { code { (record) } }
            form action=(path(tool)) method="get" {
                input type="hidden" id="proven" name="domain" value=(domain);
                input type="hidden" id="code" name="code" value=(code);
                button { @if fault.is_some() { "Check again" } @else { "Start test" } }
            }
            p .aside { "It can take a few minutes until we see the record." }
        }
    }
}
