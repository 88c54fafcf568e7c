//! The console page that runs the MX test of a domain, with the same results that its customer
//! sees.

use axum::extract::Path;
use maud::{Markup, html};
use mxfleet_admin::pages::PageCall;
use mxfleet_admin::probe::ProbeCall;
use mxfleet_service::probe::Tool;

use super::super::session::Session;
use super::super::snapshot::domain_path;
use super::super::{PageResult, render_page};
use super::find_domain;
use crate::components::heading;
use crate::shared::{Visit as _, probe};

pub(super) fn call(domain: &str) -> ProbeCall {
    ProbeCall { tool: Tool::Mx, domain: domain.to_owned() }
}

/// Handles `GET /domains/NAME/test`: tests the domain's servers from every node, and shows the
/// results.
pub(super) async fn show(session: Session, Path(name): Path<String>) -> PageResult {
    let state = &session.fleet.state;
    let name = &find_domain(&session, state, &name)?.name;
    let running = session.ask(PageCall::Probe(call(name))).await?;
    let (path, title) = (domain_path(name), format!("MX test of {name}"));
    let head = heading(&[("/domains", "Domains"), (&path, name)], &title, &html! {});
    let around = |content: &Markup| {
        let content = html! { (head) (content) };
        render_page(&session.caller, session.settings(), &title, "/domains", &content)
    };
    let note = "No mail is sent. Reload the page to repeat the test.";
    Ok(probe::stream(running, state.names(), note, around))
}
