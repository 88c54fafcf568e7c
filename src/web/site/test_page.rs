//! The public tools that test a customer's servers from every node, and stream the results side by
//! side.

use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use bytes::Bytes;
use http_body_util::channel::{Channel, Sender};
use maud::{Markup, html};
use mxfleet_admin::http::Visitor;
use mxfleet_base::system::random::random_u64;
use mxfleet_fleet::peers;
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_service::probe::{Report, Requester, TestPermit, TestRequest, Tool, proof_text};
use mxfleet_state::domains::Proof;
use tokio::time::timeout;

use super::layout::{Page, domain_form, split_for_streaming};
use super::records::{
    ToolParams, ToolParamsResult, entered_domain, resolve_domain_param, too_many_requests,
};
use super::{HTML, SiteState, page};
use crate::components::side_by_side::{COLUMNS_OPEN_TAG, node_column, summary_banner};
use crate::components::{Level, card, mx_records, status_icon};

/// The maximum number of chunks of a streamed page that are buffered for a slow client.
const BUFFERED_CHUNKS_MAX: usize = 4;
/// How long a client may take to read a streamed page.
const STREAM_TIMEOUT: Duration = Duration::from_secs(60);
/// Length of the code that proves ownership of a domain.
const CODE_BYTES: usize = 16;
const TOOLS: [Tool; 4] = [Tool::Mx, Tool::Smtp, Tool::Ping, Tool::Traceroute];

type NodeAnswers = peers::NodeAnswers<Report>;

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
        Ok(ToolParams { domain: Some(domain), code }) => (domain, code),
        Ok(ToolParams { domain: None, .. }) => {
            let content = introduction(tool, None, None);
            return page(StatusCode::OK, shell(service, tool).render(&content));
        }
        Err((status, why)) => {
            let content = html! {
                (heading(tool, |other| path(other).to_owned()))
                (domain_form(path(tool), "Start test", &typed, Some(why)))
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
    let prober = shared.probes.local();
    let turn = match prober.limiter.charge_visitor(visitor, Instant::now()) {
        Ok(()) => prober.limiter.reserve(&shared.cluster.view(), &domain),
        Err(busy) => Err(busy),
    };
    let turn = match turn {
        Ok(turn) => turn,
        Err(busy) => return too_many_requests(&shared, busy),
    };
    let fault = match prober.has_dns_proof(&domain, &code).await {
        Ok(true) => None,
        Ok(false) => Some("The record is not there yet.".to_owned()),
        Err(error) => Some(error.to_string()),
    };
    if let Some(fault) = fault {
        let proof = how_to_prove(tool, &domain, &code, Some(&fault));
        let content = html! { (introduction(tool, Some(&domain), None)) (proof) };
        return page(StatusCode::OK, shell(service, tool).render(&content));
    }
    let head = introduction(tool, Some(&domain), Some(&code));
    let around = |content: &Markup| shell(service, tool).render(&html! { (head) (content) });
    run_test(&shared, tool, domain, around, turn).await
}

/// Starts testing the servers of `domain` from every node, and streams the results. `around` wraps
/// content in a complete page.
pub(super) async fn run_test(
    shared: &SiteState,
    tool: Tool,
    domain: String,
    around: impl FnOnce(&Markup) -> Markup,
    turn: TestPermit,
) -> Response {
    let (state, resolvers) = (shared.cluster.view(), shared.probes.local().resolvers());
    let records = match state.row_of(&domain).filter(|_| tool == Tool::Mx) {
        Some(row) => {
            Some(MxCheck::look_up(resolvers, &state, row, &domain, MxCheck::LONG_TIMEOUT).await)
        }
        None => None,
    };
    let note = html! {
        p .aside {
            "No mail is sent to your servers. The results of each of our servers appear here, \
             usually within seconds. We wait for a slow server as long as a delivery does. Reload \
             the page to repeat the test."
        }
        @if let Some(check) = &records { (card("MX records", &mx_records::render(&state, check))) }
    };
    let halves = split_for_streaming(around, &note);
    let request = TestRequest { tool, domain, local_part: None, requester: Requester::Visitor };
    let patience = shared.probes.local().patience();
    stream(tool, records, halves, (shared.probes.ask(&request, patience), patience), turn)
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
    let query = match (domain, code) {
        (Some(domain), Some(code)) => format!("?domain={domain}&code={code}"),
        (Some(domain), None) => format!("?domain={domain}"),
        (None, _) => String::new(),
    };
    html! {
        (heading(tool, |other| format!("{}{query}", path(other))))
        (domain_form(path(tool), "Start test", domain.unwrap_or_default(), None))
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

/// Returns a response that streams the replies of the nodes as they arrive.
fn stream(
    tool: Tool,
    records: Option<MxCheck>,
    halves: (String, String),
    (replies, patience): (NodeAnswers, Duration),
    turn: TestPermit,
) -> Response {
    let (sender, body) = Channel::<Bytes>::new(BUFFERED_CHUNKS_MAX);
    tokio::spawn(async move {
        // The test also ends, and frees its permit, if the client disconnects or does not read the
        // page in time.
        let _ =
            timeout(patience + STREAM_TIMEOUT, write(tool, records, sender, halves, replies)).await;
        drop(turn);
    });
    let headers = [(header::CONTENT_TYPE, HTML), (header::CACHE_CONTROL, "no-store")];
    (headers, Body::new(body)).into_response()
}

async fn write(
    tool: Tool,
    records: Option<MxCheck>,
    mut sender: Sender<Bytes>,
    (before, after): (String, String),
    mut replies: NodeAnswers,
) -> Result<(), http_body_util::channel::SendError> {
    sender.send_data(before.into()).await?;
    sender.send_data(COLUMNS_OPEN_TAG.into()).await?;
    let mut received = Vec::new();
    while let Some(one) = replies.receiver.recv().await {
        sender.send_data(node_column(&replies.nodes, &one).into_string().into()).await?;
        received.push(one);
    }
    sender.send_data("</div>".into()).await?;
    let conclusion = summary_banner(tool, records.as_ref(), replies.nodes, &received);
    sender.send_data(conclusion.into_string().into()).await?;
    sender.send_data(after.into()).await
}
