//! Renders the MX records that a domain has, and those that it should have. This module does no
//! I/O.

use maud::{Markup, html};
use mxfleet_service::mx::advice::{MxCheck, MxRecord, NoAdvice};
use mxfleet_state::names::{MxStatus, NameStage, NamesView};
use mxfleet_util::UnixTime;

use super::health::Health;
use super::layout::{Level, status_icon, time};
use super::parts::{alert, copyable};
use super::table::Table;

const BACKUP_MX_HINT: &str = "We are the backup MX of this domain. Keep the records of your own mail \
    servers: we deliver to those with a lower preference number than ours.";

/// Renders the result of an MX check: the verdict, the current records and the recommended records.
pub(crate) fn render(names: NamesView<'_>, check: &MxCheck) -> Markup {
    let level = check.status.map_or(Level::Planned, |it| Health::from_mx_status(Some(it)).level());
    let is_correct = check.advice.wanted.as_ref() == Ok(&check.advice.now);
    let is_dead = |(_, name): &MxRecord| check.advice.dead.contains(name);
    html! {
        p { (status_icon(level)) " " (check.summary()) }
        @if !check.advice.now.is_empty() {
            h3 { "Current records" }
            @if is_correct && !check.advice.now.iter().any(is_dead) {
                (lines(check, &check.advice.now))
                (bypass_notes(check))
            } @else {
                ul .findings { @for record in &check.advice.now { (current_record_item(names, check, record)) } }
            }
        }
        @if !is_correct && names.has_any() {
            h3 { "Records to publish" }
            (recommended_records(check))
        }
        p .aside {
            "Checked " (time(check.at)) ". A change can take as long as the TTL of the old \
            records to show up here."
        }
    }
}

/// Renders an alert for the top of a page if no MX record of the domain works, so that all its mail
/// bounces.
pub(crate) fn dead_mx_alert(check: &MxCheck) -> Markup {
    let text = html! { strong { (check.summary()) } " " a href="#dns" { "See its records" } "." };
    html! { @if check.status == Some(MxStatus::Dead) { (alert(Level::Issue, &text)) } }
}

/// Renders only the MX records that must be added or removed, or nothing if no change is needed.
pub(crate) fn changes(check: &MxCheck) -> Markup {
    let group = |words: &str, these: &[MxRecord], without: &[MxRecord]| {
        let records = Vec::from_iter(these.iter().filter(|it| !without.contains(it)).cloned());
        html! {
            @if !records.is_empty() {
                p { (status_icon(Level::Reduced)) " " (words) }
                (lines(check, &records))
            }
        }
    };
    match &check.advice.wanted {
        Ok(wanted) => html! {
            (group("Add to your DNS:", wanted, &check.advice.now))
            (group("Remove from your DNS:", &check.advice.now, wanted))
        },
        Err(NoAdvice::NoOwnServer(why)) => html! { p { (status_icon(Level::Issue)) " " (why) } },
        Err(NoAdvice::Failed(_) | NoAdvice::NoWildcard | NoAdvice::NoNames | NoAdvice::Wait(_)) => {
            html! {}
        }
    }
}

/// Renders how long a retiring MX name keeps working. A name that is still in use stays in DNS
/// after its date `at`.
pub(crate) fn works_until(at: UnixTime, now: UnixTime) -> Markup {
    html! { @if at > now { "works until " (time(at)) } @else { "will be removed soon" } }
}

fn current_record_item(names: NamesView<'_>, check: &MxCheck, record: &MxRecord) -> Markup {
    let ((preference, name), wanted) = (record, check.advice.wanted.as_deref().ok());
    let (level, remark) = match (names.get(name).map(|row| row.stage), wanted) {
        _ if name.is_empty() => (Level::Issue, html! { "is a null MX: it refuses mail" }),
        _ if names.get(name).is_some_and(|row| row.is_missing) => {
            (Level::Issue, html! { "is missing in our own DNS; please contact support" })
        }
        _ if check.advice.dead.contains(name) => (Level::Issue, html! { "leads to no server" }),
        (Some(NameStage::Retiring { at }), _) => (Level::Reduced, works_until(at, check.at)),
        (_, None) => (Level::Planned, html! {}),
        (_, Some(wanted)) if wanted.contains(record) => (Level::Good, html! { "stays" }),
        (_, Some(_)) if check.advice.others.contains(name) => {
            (Level::Reduced, html! { "takes mail that should come to us" })
        }
        (_, Some(wanted)) if wanted.iter().any(|(_, stays)| stays == name) => {
            (Level::Issue, html! { "needs a higher number than your own server" })
        }
        (_, Some(_)) => (Level::Reduced, html! { "is not one of your MX names" }),
    };
    html! { li { (status_icon(level)) code { (preference) " " (name) "." } span { (remark) } } }
}

/// Renders a note for each MX record of another server. Such records may stay behind ours, but the customer
/// should know that their mail bypasses the fleet.
fn bypass_notes(check: &MxCheck) -> Markup {
    html! {
        @for name in check.advice.others.iter().filter(|_| !check.is_backup) {
            p .aside { "Mail that is sent to " code { (name) } " does not pass us." }
        }
    }
}

fn recommended_records(check: &MxCheck) -> Markup {
    html! {
        @match &check.advice.wanted {
            Ok(wanted) => {
                (lines(check, wanted))
                p {
                    "Add what is missing first, then remove the MX records that are not listed. \
                    Some providers want " code { "@" } " as the name, or no final dot."
                }
                @if check.is_backup { p { (BACKUP_MX_HINT) } }
            }
            Err(why @ (NoAdvice::Failed(_) | NoAdvice::NoWildcard)) => {
                p { (why) }
                @if !check.fallback.is_empty() {
                    p { "These records lead to us:" }
                    (lines(check, &check.fallback))
                    @if check.is_backup { p { (BACKUP_MX_HINT) } }
                }
            }
            Err(why @ (NoAdvice::NoOwnServer(_) | NoAdvice::NoNames | NoAdvice::Wait(_))) => {
                p { (why) }
            }
        }
    }
}

/// Renders `records` with the fields that the forms of DNS providers ask for, and as a zone file.
fn lines(check: &MxCheck, records: &[MxRecord]) -> Markup {
    let table = Table::<MxRecord>::new("MX records", "")
        .column("Type", |_| html! { "MX" })
        .column("Name", |_| html! { code { (check.domain) } })
        .column("Priority", |(preference, _)| html! { code { (preference) } })
        .column("Mail server", |(_, name)| copyable(&format!("{}.", name.escape_debug())));
    html! {
        div .mx { (table.render_all(records)) }
        details {
            summary { "As lines of a zone file" }
            ul .records { @for record in records { li { (copyable(&zone_file_line(check, record))) } } }
        }
    }
}

/// Formats an MX record as a line of a zone file. A null MX (RFC 7505) has the root, `.`, as its
/// target.
fn zone_file_line(check: &MxCheck, (preference, name): &MxRecord) -> String {
    format!("{}. IN MX {preference} {}.", check.domain, name.escape_debug())
}
