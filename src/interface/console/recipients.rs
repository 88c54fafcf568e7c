//! Why a recipient receives no mail, and how to change that.

use axum::Router;
use axum::extract::{Query, Request};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;
use maud::{Markup, html};
use serde::Deserialize;

use super::session::Session;
use super::{Console, Shown, page};
use crate::interface::admin::blacklist::{BlacklistCall, BlacklistEntryRow};
use crate::interface::admin::call::Call;
use crate::interface::admin::explain::{ExplainCall, Explanation};
use crate::interface::admin::protocol::Changed;
use crate::interface::web::{Level, mark, query_value};

pub(super) fn router() -> Router<Console> {
    Router::new().route("/recipients", get(show).post(change))
}

#[derive(Deserialize)]
struct Wanted {
    #[serde(default)]
    address: String,
}

/// `GET /recipients`
async fn show(session: Session, Query(Wanted { address }): Query<Wanted>) -> Shown {
    let address = address.trim();
    let found = if address.is_empty() {
        html! {}
    } else {
        let show = BlacklistCall::Show { address: address.to_owned() };
        let entry: BlacklistEntryRow = session.call(Call::Blacklist(show)).await?;
        let explain = ExplainCall::Rcpt { address: address.to_owned(), from: None, client: None };
        let explained: Explanation = session.call(Call::Explain(explain)).await?;
        recipient(&entry, &explained)
    };
    let content = html! {
        h1 { "Recipients" }
        form action="/recipients" method="get" {
            label for="address" { "Address of the recipient" }
            div .field {
                input #address name="address" value=(address) required maxlength="320"
                    autocapitalize="off" spellcheck="false";
                button { "Show" }
            }
        }
        (found)
    };
    Ok(page(&session, "Recipients", "/recipients", &content))
}

fn recipient(entry: &BlacklistEntryRow, explained: &Explanation) -> Markup {
    let address = &entry.address;
    html! {
        h2 { (address) }
        p {
            @if explained.accepted {
                (mark(Level::Good)) " Mail to this recipient is accepted."
            } @else {
                (mark(Level::Issue)) " Mail to this recipient is rejected: " (explained.reply)
            }
        }
        @if let (true, Some(until)) = (entry.listed, &entry.until) {
            p { "The recipient is blocked until " (until) ", because its server rejected it:" }
        }
        @if !entry.rejections.is_empty() {
            ul .findings {
                @for rejection in entry.rejections.iter().rev() {
                    li {
                        (mark(Level::Reduced)) span { (rejection.at) }
                        span .detail { (rejection.reply.as_deref().unwrap_or("no reply recorded")) }
                    }
                }
            }
            (button(address, "unblock", "Unblock"))
        }
        @match &entry.allowed {
            Some(allowed) => {
                p { "It is never blocked. Reason: " (allowed.reason) }
                (button(address, "disallow", "Allow blocking again"))
            }
            None => (button(address, "allow", "Never block")),
        }
        p { a href={ "/?to=" (query_value(address)) } { "Find mail to this recipient" } }
    }
}

fn button(address: &str, action: &str, label: &str) -> Markup {
    html! {
        form .inline action="/recipients" method="post" {
            input type="hidden" id={ "address-" (action) } name="address" value=(address);
            button name="action" value=(action) { (label) }
        }
    }
}

#[derive(Deserialize)]
struct Change {
    address: String,
    action: String,
}

/// `POST /recipients`
async fn change(session: Session, request: Request) -> Shown {
    let Change { address, action } = session.fields(request).await?;
    let path = format!("/recipients?address={}", query_value(&address));
    let call = match action.as_str() {
        "allow" => {
            let reason = format!("allowed by {}", session.operator.name);
            BlacklistCall::Allow { address, reason, until_ms: None }
        }
        "disallow" => BlacklistCall::Disallow { address },
        _ => BlacklistCall::Remove { address },
    };
    session.call::<Changed>(Call::Blacklist(call)).await?;
    Ok(Redirect::to(&path).into_response())
}
