//! Hosts and their MX names.

use axum::Router;
use axum::routing::get;
use maud::html;
use mxfleet_cluster::MemberState;

use super::session::Session;
use super::{Console, Shown, page};
use crate::interface::admin::call::Call;
use crate::interface::admin::hosts::{HostCall, HostRow, ServiceState};
use crate::interface::admin::names::{NameCall, NameRow};
use crate::interface::admin::protocol::word;
use crate::interface::web::{Level, mark};

pub(super) fn router() -> Router<Console> {
    Router::new().route("/hosts", get(show))
}

/// `GET /hosts`
async fn show(session: Session) -> Shown {
    let hosts: Vec<HostRow> = session.call(Call::Host(HostCall::List)).await?;
    let names: Vec<NameRow> = session.call(Call::Name(NameCall::List { all: false })).await?;
    let level = |host: &HostRow| match (host.state, host.answers) {
        (ServiceState::InService, MemberState::Down) => Level::Issue,
        (ServiceState::InService, _) => Level::Good,
        (ServiceState::Lost | ServiceState::Draining | ServiceState::Retired, _) => Level::Planned,
    };
    let content = html! {
        h1 { "Hosts" }
        ul .findings {
            @for host in &hosts {
                li {
                    (mark(level(host)))
                    strong { (host.name) }
                    span { (word(host.state)) ", " (word(host.answers)) }
                    span .detail {
                        "version " (host.version)
                        @if let Some(drain) = &host.drain { "; drain waits for " (drain.waits_for) }
                    }
                }
            }
        }
        h2 { "MX names" }
        @if names.is_empty() { p { "None." } }
        ul .findings {
            @for name in &names {
                li {
                    (mark(if name.is_down { Level::Issue } else { Level::Good }))
                    code { (name.name) }
                    span {
                        (word(name.state)) " on " (name.points_at.as_deref().unwrap_or("no host"))
                    }
                    span .detail {
                        (name.customers) " customers"
                        @if let Some(reason) = &name.waits_for { "; waits for " (reason) }
                        @if let Some(fault) = &name.dns_fault { "; DNS: " (fault) }
                    }
                }
            }
        }
    };
    Ok(page(&session, "Hosts", "/hosts", &content))
}
