//! Renders the outage history of a domain's server. This module does no I/O.

use maud::{Markup, html};
use mxfleet_state::domains::Domain;
use mxfleet_state::incidents::{OUTAGE_RETENTION_DAYS, Outage};
use mxfleet_util::UnixTime;

use super::health::Health;
use super::layout::{Level, time};
use super::parts::{pluralize, status};
use super::reply::reply;
use super::table::Table;
use super::time_format::age;

/// Renders the outages of a domain's routes as a table, with the number of delayed messages.
pub(crate) fn outages(rows: &[(&Domain, &Outage)], now: UnixTime) -> Markup {
    let none = format!("No outage was recorded in the last {OUTAGE_RETENTION_DAYS} days.");
    Table::<(&Domain, &Outage)>::new("Outages", &none)
        .column("Began", |(_, row)| time(row.began_at))
        .column("Ended", |(_, row)| {
            let lasted = age((row.ended_at.unwrap_or(now) - row.began_at).as_secs());
            html! {
                @match row.ended_at {
                    Some(ended_at) => { (time(ended_at)) small { "after " (lasted) } }
                    None => { (status(Level::Issue, "ongoing")) small { "for " (lasted) } }
                }
            }
        })
        .column("Problem", |(route, row)| {
            html! {
                @let problem = Health::Failing(row.kind);
                @if row.ended_at.is_some() { (problem.label()) } @else { (problem.status()) }
                @if route.is_second_route() { small { "second route" } }
                @if row.is_partial { small { "only for some of our hosts" } }
            }
        })
        .column("Delayed mail", |(_, row)| html! { (pluralize(row.messages(), "message")) })
        .text_column("Cause", |(_, row)| reply(&row.reply))
        .render_all(rows)
}
