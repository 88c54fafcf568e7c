//! The console page that runs the MX test of a domain, with the same results that its customer
//! sees.

use axum::extract::Path;
use maud::html;
use mxfleet_admin::call::Call;
use mxfleet_admin::probe::ProbeCall;
use mxfleet_service::mx::advice::MxCheck;
use mxfleet_service::probe::{Requester, TestRequest, Tool};

use super::super::forms::require_permission;
use super::super::session::Session;
use super::super::snapshot::domain_path;
use super::super::{PageResult, page};
use super::find_domain;
use crate::components::side_by_side::{node_column, summary_banner};
use crate::components::{card, heading, mx_records};

/// Returns the admin call that is equivalent to the MX test page, for checking the operator's
/// permission.
pub(super) fn call(domain: &str) -> Call {
    Call::Probe(ProbeCall { tool: Tool::Mx, domain: domain.to_owned() })
}

/// Handles `GET /domains/NAME/test`: tests the domain's servers from every node, and shows the
/// results.
pub(super) async fn show(session: Session, Path(name): Path<String>) -> PageResult {
    let (state, probes) = (session.admin.cluster.view(), &session.admin.probes);
    let domain = find_domain(&session, &state, &name)?;
    let (name, requester) = (&domain.name, Requester::Operator);
    require_permission(&session, &call(name))?;
    let request = TestRequest { tool: Tool::Mx, domain: name.clone(), local_part: None, requester };
    let (mut asked, mut replies) = (probes.ask(&request, probes.local().patience()), Vec::new());
    let check =
        MxCheck::look_up(probes.local().resolvers(), &state, domain, name, MxCheck::LONG_TIMEOUT)
            .await;
    while let Some(reply) = asked.receiver.recv().await {
        replies.push(reply);
    }
    let (path, title) = (domain_path(name), format!("MX test of {name}"));
    let content = html! {
        (heading(&[("/domains", "Domains"), (&path, name)], &title, &html! {}))
        p .aside { "No mail is sent. Reload the page to repeat the test." }
        (card("MX records", &mx_records::render(&state, &check)))
        (summary_banner(Tool::Mx, Some(&check), asked.nodes.clone(), &replies))
        div .nodes { @for reply in &replies { (node_column(&asked.nodes, reply)) } }
    };
    Ok(page(&session, &title, "/domains", &content))
}
