//! Why a recipient receives no mail, and how to change that.

use axum::Router;
use axum::extract::{Query, Request};
use axum::response::{IntoResponse as _, Redirect};
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::blacklist::{BlacklistCall, BlacklistEntryRow, RejectionRow};
use mxfleet_admin::call::Call;
use mxfleet_admin::explain::{ExplainCall, Explanation};
use mxfleet_admin::protocol::{ApiError, Changed};
use serde::Deserialize;

use super::queues::domain_link;
use super::session::Session;
use super::{Console, Shown, page};
use crate::components::{
    Field, Level, Table, alert, card, heading, properties, query_value, time_of,
};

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
    let found = if address.is_empty() { Ok(html! {}) } else { look_up(&session, address).await };
    let error = found.as_ref().err();
    let field = Field::new("address", "Address of the recipient", address);
    let content = html! {
        (heading(&[("/blacklist", "Blacklist")], "Check a recipient", &html! {}))
        form action="/recipients" method="get" {
            (field.error(error.map(|error| error.error.as_str())).input())
            button { "Check" }
        }
        @if let Ok(found) = &found { (found) }
    };
    let mut response = page(&session, "Check a recipient", "/blacklist", &content);
    if let Some(error) = error {
        *response.status_mut() = error.kind.status();
    }
    Ok(response)
}

async fn look_up(session: &Session, address: &str) -> Result<Markup, ApiError> {
    let show = BlacklistCall::Show { address: address.to_owned() };
    let entry: BlacklistEntryRow = session.try_call(Call::Blacklist(show)).await?;
    let explain = ExplainCall::Rcpt { address: address.to_owned(), from: None, client: None };
    let explained: Explanation = session.try_call(Call::Explain(explain)).await?;
    let remove = Call::Blacklist(BlacklistCall::Remove { address: address.to_owned() });
    let rejections = Table::<&RejectionRow>::new("Rejections", "")
        .column("Time", |row| time_of(&row.at))
        .column("Host", |row| html! { (row.node.as_deref().unwrap_or_default()) })
        .text("Reply", |row| html! { (row.reply.as_deref().unwrap_or("not recorded")) });
    let newest_first: Vec<_> = entry.rejections.iter().rev().collect();
    Ok(html! {
        (card(&entry.address, &html! {
            (verdict(&entry, &explained))
            div .actions {
                @if session.may(&remove) { (buttons(&entry, &explained)) }
                a href={ "/mail?to=" (query_value(&entry.address)) } { "Find its mail" }
            }
        }))
        @if !newest_first.is_empty() {
            (card("Rejections by its server", &rejections.all(&newest_first)))
        }
    })
}

fn verdict(entry: &BlacklistEntryRow, explained: &Explanation) -> Markup {
    let (level, words) = match explained.accepted {
        true => (Level::Good, "Mail to this recipient is accepted."),
        false => (Level::Issue, "Mail to this recipient is rejected."),
    };
    let until = entry.until.as_ref().filter(|_| entry.listed);
    let blacklist = html! {
        @match (until, &entry.allowed) {
            (Some(until), _) => { "blacklisted until " (time_of(until)) },
            (None, Some(allowed)) => { "never blacklisted: " (allowed.reason) },
            (None, None) => { "not blacklisted" },
        }
    };
    html! {
        (alert(level, &html! { (words) }))
        (properties(&[
            ("Our reply", html! { (explained.reply) }),
            ("Domain", explained.domain.as_deref().map(domain_link).unwrap_or_default()),
            ("Route", html! { (explained.route.as_deref().unwrap_or_default()) }),
            ("Blacklist", blacklist),
        ]))
    }
}

/// Only what helps: the blacklist has no effect on a recipient that another check rejects.
fn buttons(entry: &BlacklistEntryRow, explained: &Explanation) -> Markup {
    let address = &entry.address;
    html! {
        @if entry.listed {
            (button(address, "unblock", "Remove from the blacklist"))
        } @else if !entry.rejections.is_empty() {
            (button(address, "unblock", "Forget its rejections"))
        }
        @if entry.allowed.is_some() {
            (button(address, "disallow", "Allow blacklisting again"))
        } @else if entry.listed || explained.accepted {
            (button(address, "allow", "Never blacklist"))
        }
    }
}

fn button(address: &str, action: &str, label: &str) -> Markup {
    html! {
        form action="/recipients" method="post" {
            input type="hidden" id={ "address-" (action) } name="address" value=(address);
            button .quiet name="action" value=(action) { (label) }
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
            BlacklistCall::Allow { address, reason, until: None }
        }
        "disallow" => BlacklistCall::Disallow { address },
        _ => BlacklistCall::Remove { address },
    };
    session.call::<Changed>(Call::Blacklist(call)).await?;
    Ok(Redirect::to(&path).into_response())
}
