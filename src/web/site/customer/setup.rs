//! The customer's setup page: the MX names to publish, and the fleet's addresses to allow.

use std::collections::BTreeSet;

use maud::{Markup, html};
use mxfleet_service::mx::mta_sts::customer_wait_text;
use mxfleet_service::mx::records::preferences;
use mxfleet_state::Route;
use mxfleet_state::names::{MxName, NameStage, NameStatus};
use mxfleet_util::UnixTime;

use super::super::delivery;
use super::Login;
use super::visit::CustomerRequest;
use crate::components::mx_records::works_until;
use crate::components::time_format::ago;
use crate::components::{Level, Table, card, copyable, status, status_icon};
use crate::shared::{PageResult, Visit as _};

/// Handles `GET /customer/SECRET/setup`: shows the customer's MX names and the fleet's delivery
/// addresses.
pub(super) async fn show(visit: CustomerRequest) -> PageResult {
    let content = visit.read_blocking(render).await?;
    Ok(visit.titled_page("Setup", "/setup", &content))
}

pub(super) fn render(login: &Login) -> Markup {
    let now = login.now.time();
    let addresses = html! {
        p {
            "Your mail server must accept mail from these addresses. "
            a href=(delivery::PAGE_PATH) { "See the steps for common servers" } "."
        }
        (delivery::addresses(&login.public.delivery_hosts(now)))
    };
    html! {
        (card("Your MX names", &mx_names_table(login, now)))
        div #addresses { (card("Our addresses", &addresses)) }
    }
}

/// Renders the table of the customer's assigned MX names, and of its earlier names that still work.
fn mx_names_table(login: &Login, now: UnixTime) -> Markup {
    let (names, id) = (login.public.names(), &login.customer().id);
    if let Some(wait) = login.mta_sts_wait() {
        return html! { p { (status_icon(Level::Planned)) " " (customer_wait_text(wait)) } };
    }
    let given = login.advised_names();
    let before = login.migration().map_or(&[][..], |(_, step, _)| &step.before);
    let before: BTreeSet<&String> = before.iter().chain(names.of_customer(id)).collect();
    let is_left = |name: &&String| !given.contains(name) && names.serves_mail(name);
    // No preference is shown if the fleet is a backup MX, because the value then depends on the
    // other MX records of each domain.
    let has_backup = login.domains().any(|row| row.route == Route::Mx);
    let place = |preference: u16| match has_backup {
        true => "see each domain".to_owned(),
        false => preference.to_string(),
    };
    let left =
        before.into_iter().filter(is_left).map(|name| (name, "no longer assigned to you".into()));
    let rows = preferences().zip(&given).map(|(preference, name)| (name, place(preference)));
    let none = "No MX name is ready for you yet. Please contact support.";
    Table::<(&String, String)>::new("MX names", none)
        .column("Name", |(name, _)| copyable(name))
        .column("Status", |(name, _)| name_status(names.get(name), now))
        .column("Preference", |(_, place)| html! { (place) })
        .column("Last used", |(name, _)| {
            let last = names.last_use(id, name);
            html! { @if let Some(at) = last { (ago(now - at)) } }
        })
        .render_all(&rows.chain(left).collect::<Vec<_>>())
}

fn name_status(row: Option<&MxName>, now: UnixTime) -> Markup {
    match row.map(|row| (row.stage, row.status())) {
        Some((NameStage::Retiring { at }, _)) => {
            html! { (status(Level::Reduced, "retiring")) small { (works_until(at, now)) } }
        }
        Some((_, NameStatus::Active)) => status(Level::Good, "active"),
        Some((_, NameStatus::Redirected)) => {
            html! { (status(Level::Good, "active")) small { "temporarily on another server" } }
        }

        _ => status(Level::Issue, "removed"),
    }
}
