//! The console page that explains why a recipient's mail is rejected, and offers ways to fix that.

use axum::Router;
use axum::extract::{Query, Request};
use axum::routing::get;
use maud::{Markup, html};
use mxfleet_admin::blacklist::{BlacklistCall, BlacklistEntryRow, RejectionRow};
use mxfleet_admin::call::Call;
use mxfleet_admin::domains::DomainCall;
use mxfleet_admin::explain::{ExplainCall, Explanation};
use mxfleet_admin::permission::Permission;
use mxfleet_admin::protocol::{ApiError, Changed};
use mxfleet_admin::queue::{Conditions, FromHosts, QueueCall};
use mxfleet_base::smtp::pasted_address;
use mxfleet_delivery::kept::KeptSummary;
use serde::Deserialize;

use super::forms::require_permission;
use super::links::domain_link;
use super::session::Session;
use super::snapshot::{button_if_allowed, customer_path, link_if_allowed};
use super::{Console, PageResult, page};
use crate::components::{
    Field, Flash, Level, Table, alert, card, heading, percent_encode, post_button, properties,
    readable, reply, time_from_rfc3339,
};
use crate::shared::Visit as _;
use crate::shared::kept::kept_mail_link;

pub(super) fn router() -> Router<Console> {
    Router::new().route("/recipients", get(show).post(change))
}

#[derive(Deserialize)]
struct AddressQuery {
    #[serde(default)]
    address: String,
}

/// Handles `GET /recipients`: shows whether mail to an address is accepted, and why.
async fn show(
    session: Session,
    Query(AddressQuery { address }): Query<AddressQuery>,
) -> PageResult {
    let address = pasted_address(&address);
    require_permission(&session, &explain_call(address))?;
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
    let explained = session.try_call(explain_call(address)).await?;
    let its_mail =
        QueueCall::Kept(Conditions { to: Some(address.to_owned()), ..Conditions::kept() });
    let failed: FromHosts<KeptSummary> = session.try_call(session.queue_call(its_mail)).await?;
    let remove = Call::Blacklist(BlacklistCall::Remove { address: address.to_owned() });
    let rejections = Table::<&RejectionRow>::new("Rejections", "")
        .column("Time", |row| time_from_rfc3339(&row.at))
        .column("Host", |row| html! { (row.node.as_deref().unwrap_or_default()) })
        .text_column("Reply", |row| reply(row.reply.as_deref().unwrap_or("not recorded")));
    let newest_first: Vec<_> = entry.rejections.iter().rev().collect();
    Ok(html! {
        (card(&readable(address), &html! {
            (verdict(address, &entry, &explained))
            div .actions {
                (remedy(session, address, &explained))
                (move_button(session, address, &explained))
                @if session.caller.may_call(&remove) { (buttons(address, &entry, &explained)) }
                a .button .quiet href={ "/mail?to=" (percent_encode(address)) } { "Search mail" }
                (kept_mail_link(address, &failed.result))
            }
        }))
        @if !newest_first.is_empty() {
            (card("Rejections by its server", &rejections.render_all(&newest_first)))
        }
    })
}

fn explain_call(address: &str) -> Call {
    Call::Explain(ExplainCall::Rcpt { address: address.to_owned(), from: None, client: None })
}

/// Returns an explanation of why `check` rejects a recipient, or `None` if the check's SMTP reply
/// is clear enough.
fn rejection_reason(check: &str) -> Option<&'static str> {
    Some(match check {
        "served_domain" => "Its domain belongs to no customer.",
        "customer_active" => "Its customer is suspended.",
        "blacklist" => {
            "It is blacklisted, because the customer's server has rejected it too often."
        }
        "recipient_list" => "It is not on the recipient list of its domain.",
        "callout" => "We have asked the customer's server, which does not know it.",
        "role_address" => "Nobody reads this address, because service.operators is not set.",
        _ => return None,
    })
}

/// Renders the button or link that fixes a rejection with a cause other than the blacklist.
fn remedy(session: &Session, address: &str, explained: &Explanation) -> Markup {
    let state = &session.fleet.state;
    let domain = explained.domain.as_deref().and_then(|name| state.domains().get(name));
    match (explained.check.as_str(), domain) {
        ("served_domain", _) => {
            let add = Call::Domain(DomainCall::Add(Default::default()));
            button_if_allowed(session, &add, "/add-domain", "Add a domain")
        }
        ("customer_active", Some(domain)) => link_if_allowed(
            session,
            Permission::Read,
            &customer_path(&domain.customer),
            "Open the customer",
        ),
        _ if add_to_list_call(session, explained)
            .is_some_and(|call| session.caller.may_call(&call)) =>
        {
            button(address, "list", "Add to the recipient list")
        }
        _ => html! {},
    }
}

/// Returns the call that adds a rejected recipient to its domain's recipient list, if that list
/// caused the rejection. An alias without a list of its own uses the list of its target.
fn add_to_list_call(session: &Session, explained: &Explanation) -> Option<Call> {
    let state = &session.fleet.state;
    let domain = state.domains().get(explained.domain.as_deref()?)?;
    let (local, _) = explained.recipient.as_deref()?.rsplit_once('@')?;
    let target = domain.alias_of().filter(|_| state.recipients().list(&domain.name).is_none());
    let (name, add) = (target.unwrap_or(&domain.name).to_owned(), vec![local.to_owned()]);
    let call = DomainCall::Recipients {
        name,
        add,
        remove: vec![],
        entries: None,
        force: false,
        second: false,
    };
    // Never add a local part with `*` or `#`: in a recipient list, `*` would admit other recipients
    // too, and `#` begins a comment.
    (explained.check == "recipient_list" && !local.contains(['*', '#']))
        .then_some(Call::Domain(call))
}

/// Renders the button that moves a mailbox to the other route of its domain, if that has two.
fn move_button(session: &Session, address: &str, explained: &Explanation) -> Markup {
    let is_second = explained.is_second_route;
    let call = move_call(session, explained, !is_second);
    html! {
        @if call.is_some_and(|call| session.caller.may_call(&call)) {
            @if is_second { (button(address, "first", "Move to the first route")) }
            @else { (button(address, "second", "Move to the second route")) }
        }
    }
}

/// Returns the call that moves the mailbox of a recipient to the second route, or to the first.
fn move_call(session: &Session, explained: &Explanation, to_second: bool) -> Option<Call> {
    let state = &session.fleet.state;
    let row = state.target_of(explained.domain.as_deref()?)?;
    let (local, _) = explained.recipient.as_deref()?.rsplit_once('@')?;
    row.options.second_route.as_ref().filter(|_| !local.contains(['*', '#']))?;
    Some(Call::Domain(DomainCall::move_mailboxes(&row.name, vec![local.to_owned()], to_second)))
}

fn verdict(address: &str, entry: &BlacklistEntryRow, explained: &Explanation) -> Markup {
    let (level, words) = match explained.accepted {
        true => (Level::Good, "Mail to this recipient is accepted."),
        false => (Level::Issue, "Mail to this recipient is rejected."),
    };
    let until = entry.until.as_ref().filter(|_| entry.listed);
    let is_other_entry = entry.listed && !entry.address.eq_ignore_ascii_case(address);
    let blacklist = html! {
        @match (until, &entry.allowed) {
            (Some(until), _) => { "blacklisted until " (time_from_rfc3339(until)) },
            (None, Some(allowed)) => { "never blacklisted: " (allowed.reason) },
            (None, None) => { "not blacklisted" },
        }
    };
    html! {
        (alert(level, &html! {
            strong { (words) }
            @if let Some(why) = rejection_reason(&explained.check).filter(|_| !explained.accepted) { " " (why) }
        }))
        (properties(&[
            ("Our reply", html! { (explained.reply) }),
            ("Domain", explained.domain.as_deref().map(domain_link).unwrap_or_default()),
            ("Route", html! { (explained.route_text().unwrap_or_default()) }),
            ("TLS", html! { @if explained.requires_tls { "required from the client" } }),
            ("Blacklist", blacklist),
            ("Entry that applies", html! { @if is_other_entry { (readable(&entry.address)) } }),
        ]))
    }
}

/// Renders the blacklist actions that would help this recipient. The blacklist has no effect on a
/// recipient that another check rejects.
fn buttons(address: &str, entry: &BlacklistEntryRow, explained: &Explanation) -> Markup {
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
    let button = html! { button .quiet name="action" value=(action) { (label) } };
    post_button("/recipients", &[("address", address)], &button)
}

#[derive(Deserialize)]
struct ActionForm {
    address: String,
    action: String,
}

/// Handles `POST /recipients`: changes the recipient's blacklist entry or route, or adds it to the
/// recipient list.
async fn change(session: Session, request: Request) -> PageResult {
    let ActionForm { address, action } = session.parse_form(request).await?;
    let path = format!("/recipients?address={}", percent_encode(&address));
    let blacklist = |call| Some(Call::Blacklist(call));
    let (call, done) = match action.as_str() {
        "list" => (
            add_to_list_call(&session, &session.call(explain_call(&address)).await?),
            "The address was added to the recipient list.",
        ),
        route @ ("first" | "second") => (
            move_call(&session, &session.call(explain_call(&address)).await?, route == "second"),
            "The mailbox has moved, and its queued mail follows.",
        ),
        "allow" => {
            let reason = format!("allowed by {}", session.caller.operator_name());
            let call = BlacklistCall::Allow { address, reason, until: None };
            (blacklist(call), "The address will never be blacklisted.")
        }
        "disallow" => (
            blacklist(BlacklistCall::Disallow { address }),
            "The address can be blacklisted again.",
        ),
        _ => (
            blacklist(BlacklistCall::Remove { address }),
            "The address is off the blacklist, and its rejections are forgotten.",
        ),
    };
    let flash = match call {
        Some(call) => Flash::saved(&session.call::<Changed>(call).await?, done),
        None => Flash::new(
            Level::Planned,
            "Nothing has changed, because the domain has changed meanwhile.",
        ),
    };
    Ok(flash.redirect(&path))
}
