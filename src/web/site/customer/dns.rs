//! Renders the DNS records of a domain: what to publish, and what is wrong. This module does no
//! I/O.

use maud::{Markup, html};
use mxfleet_admin::domains::OwnershipRow;
use mxfleet_admin::pages::DnsRecords;
use mxfleet_state::domains::Domain;

use super::Login;
use crate::components::{Level, copyable, mx_records, percent_encode, status, status_icon};

/// Renders all DNS records that `domain` needs, with buttons that copy them.
pub(super) fn render_all(login: &Login, domain: &Domain, records: &DnsRecords) -> Markup {
    html! {
        (mx_records::render(login.public.names(), &records.mx))
        p .aside {
            a href={ "/help/mx?domain=" (percent_encode(&domain.name)) } { "Help with MX records" }
        }
        @if let Some(found) = &records.ownership {
            h3 { "Verification" }
            (ownership(found, copyable))
        }
        @if !records.mta_sts.is_empty() {
            h3 { "MTA-STS" }
            p {
                "We host your policy, in the mode "
                code { (records.mta_sts_mode) } ". It needs these records:"
            }
            ul .records {
                @for row in &records.mta_sts {
                    @let level = match row.published {
                        Some(true) => Level::Good,
                        Some(false) | None => Level::Reduced,
                    };
                    li { (copyable(&row.record)) (status(level, row.status_text())) }
                }
            }
        }
    }
}

/// Renders only the DNS records that the customer must change, or nothing if all are correct.
pub(super) fn render_changes(records: &DnsRecords) -> Markup {
    let missing = records.mta_sts.iter().filter(|row| row.published == Some(false));
    let missing: Vec<String> = missing.map(|row| row.record.clone()).collect();
    let unverified = records.ownership.as_ref().filter(|found| found.verified == Some(false));
    html! {
        (mx_records::changes(&records.mx))
        @if let Some(found) = unverified { (ownership(found, plain)) }
        (record_group(Level::Reduced, "Add for MTA-STS:", &missing, plain))
    }
}

fn ownership(found: &OwnershipRow, line: fn(&str) -> Markup) -> Markup {
    match found.missing_record() {
        Some(record) => record_group(Level::Reduced, &found.text, &[record.to_owned()], line),
        None => note(Level::Good, &found.text),
    }
}

/// Renders the instruction `words` above the zone file `lines`, or nothing if there are no lines.
fn record_group(level: Level, words: &str, lines: &[String], line: fn(&str) -> Markup) -> Markup {
    html! {
        @if !lines.is_empty() {
            (note(level, words))
            ul .records { @for text in lines { li { (line(text)) } } }
        }
    }
}

fn note(level: Level, words: &str) -> Markup {
    html! { p { (status_icon(level)) " " (words) } }
}

fn plain(text: &str) -> Markup {
    html! { code { (text) } }
}
