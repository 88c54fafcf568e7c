//! Sections of a customer page: domains, recipients, failures. Pure.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use mxfleet_cluster::address_of_key;

use super::Login;
use super::gather::{Checked, Domain, Gathered, Refusal};
use super::records::Changes;
use crate::interface::admin::domains::OwnershipRow;
use crate::interface::web::when::age;
use crate::interface::web::{Level, mark, time};
use crate::reports::trace::Failure;
use crate::service::customers::portal::MailSummary;

/// The newest failures over all nodes.
const FAILURES_MAX: usize = 20;
/// Domains with failures that are shown.
const COUNTS_MAX: usize = 50;

fn answered(gathered: &Gathered) -> impl Iterator<Item = &MailSummary> {
    gathered.replies.iter().filter_map(|one| one.answer.as_ref().ok())
}

/// The nodes that did not answer: their data is missing.
fn silent(gathered: &Gathered) -> Markup {
    html! {
        @for one in &gathered.replies {
            @if let Err(why) = &one.answer {
                p .aside {
                    (mark(Level::Reduced)) " " strong { (one.node) } " " (why)
                    ": its mail and failures are missing here."
                }
            }
        }
    }
}

pub(super) fn domains(login: &Login, gathered: &Gathered) -> Markup {
    let messages: usize = answered(gathered).map(|found| found.messages).sum();
    let oldest = answered(gathered).filter_map(|found| found.oldest_seconds).max();
    html! {
        section aria-labelledby="domains" {
            h2 #domains { "Your domains" }
            p {
                @match (messages, oldest) {
                    (0, _) => { (mark(Level::Good)) " No mail is waiting." }
                    (1, Some(oldest)) => { "One message has been waiting for " (age(oldest)) "." }
                    (_, Some(oldest)) => {
                        (messages) " messages are waiting, the oldest for " (age(oldest)) "."
                    }
                    (1, None) => "One message is being delivered.",
                    (_, None) => { (messages) " messages are being delivered." }
                }
            }
            (silent(gathered))
            ul .servers { @for domain in &gathered.domains { (domain_row(login, domain)) } }
            @if gathered.more_domains > 0 {
                p .aside {
                    (gathered.more_domains) " more domains with less queued mail are not shown."
                }
            }
        }
    }
}

fn domain_row(login: &Login, domain: &Domain) -> Markup {
    html! {
        li {
            div .line {
                h3 { (domain.name) }
                span { (waiting(domain)) }
            }
            p .facts {
                @if let Some(target) = &domain.alias_of {
                    span { "delivered to the same recipients at " code { (target) } }
                } @else if domain.is_backup {
                    span { "backup MX: delivered to your own MX hosts" }
                } @else {
                    span { "delivered to " code { (domain.route) } }
                }
                span { a href={ "/help/mx?domain=" (domain.name) } { "MX records" } }
                span {
                    a href={ (login.path()) "/tools/mx?domain=" (domain.name) } {
                        "Test your servers"
                    }
                }
            }
            @if let Some(error) = &domain.error {
                p .facts { span { "Last error: " (error) } }
            }
            @match &domain.records {
                Some(Checked::Compared(changes)) if changes.is_none() => p .facts {
                    span { (mark(Level::Good)) " Its MX records are correct." }
                },
                Some(Checked::Compared(changes)) => (records(&domain.name, changes)),
                Some(Checked::Unusable(why)) => p .facts {
                    span { (mark(Level::Issue)) " " (why) }
                },
                Some(Checked::Waiting(why)) => p .facts {
                    span { (mark(Level::Planned)) " " (why) }
                },
                Some(Checked::Failed(why)) => p .facts {
                    span { (mark(Level::Reduced)) " Its MX records could not be checked: " (why) }
                },
                None => {}
            }
            @if let Some(found) = &domain.ownership { (ownership(&domain.name, found)) }
            @if !domain.mta_sts.is_empty() { (mta_sts(login, domain)) }
        }
    }
}

fn ownership(domain: &str, found: &OwnershipRow) -> Markup {
    let record = found.missing_record();
    let level = if record.is_some() { Level::Reduced } else { Level::Good };
    html! {
        p .facts { span { (mark(level)) " " (found.text) } }
        @if let Some(record) = record {
            pre tabindex="0" aria-label={ "Record that verifies " (domain) } { code { (record) } }
        }
    }
}

/// The records stay visible, because customers must keep them.
fn mta_sts(login: &Login, domain: &Domain) -> Markup {
    let mode = login.tables.mta_sts().mode(&domain.name);
    let is_done = domain.mta_sts.iter().all(|row| row.published == Some(true));
    let lines = domain.mta_sts.iter().map(|row| format!("{} ; {}", row.record, row.verdict()));
    html! {
        p .facts {
            span {
                (mark(if is_done { Level::Good } else { Level::Reduced }))
                " We host its MTA-STS policy, in the mode " code { (mode) } ". "
                @if is_done { "Keep these records:" } @else { "It needs these records:" }
            }
        }
        pre tabindex="0" aria-label={ "MTA-STS records of " (domain.name) } {
            code { (lines.collect::<Vec<_>>().join("\n")) }
        }
    }
}

fn waiting(domain: &Domain) -> Markup {
    html! {
        @match (domain.messages, domain.oldest_seconds) {
            (0, _) => "no mail waiting",
            (count, Some(oldest)) => { (count) " waiting, the oldest for " (age(oldest)) }
            (count, None) => { (count) " being delivered" }
        }
    }
}

fn records(domain: &str, changes: &Changes) -> Markup {
    let changes = [("Add to your DNS", &changes.add), ("Remove from your DNS", &changes.remove)];
    html! {
        @for (words, lines) in changes {
            @if !lines.is_empty() {
                p .facts { span { (mark(Level::Reduced)) " " (words) ":" } }
                pre tabindex="0" aria-label={ (words) ": " (domain) } {
                    code { (lines.join("\n")) }
                }
            }
        }
    }
}

pub(super) fn recipients(login: &Login, gathered: &Gathered, may_unblock: bool) -> Markup {
    let (listed, refused) = (&gathered.listed, &gathered.refused);
    let unblock = format!("{}/unblock", login.path());
    html! {
        section aria-labelledby="recipients" {
            h2 #recipients { "Blocked recipients" }
            p {
                "We block recipients for some days if your server repeatedly rejects them as \
                 unknown. Unblock a recipient to receive mail for it again."
            }
            @if listed.rows.is_empty() && refused.rows.is_empty() {
                p { (mark(Level::Good)) " None." }
            }
            form action=(unblock) method="post" {
                @if !listed.rows.is_empty() {
                    h3 { "Blocked" }
                    ul .findings {
                        @for row in &listed.rows { (refusal(row, may_unblock)) }
                    }
                    (more(listed.more))
                }
                @if !refused.rows.is_empty() {
                    h3 { "Rejected by your server, not blocked yet" }
                    ul .findings {
                        @for row in &refused.rows { (refusal(row, may_unblock)) }
                    }
                    (more(refused.more))
                }
            }
        }
    }
}

fn more(count: usize) -> Markup {
    html! { @if count > 0 { p .aside { "And " (count) " more." } } }
}

fn refusal(row: &Refusal, may_unblock: bool) -> Markup {
    html! {
        li {
            (mark(if row.until_ms.is_some() { Level::Issue } else { Level::Reduced }))
            code { (address_of_key(&row.address)) }
            span .detail {
                @if let Some(until_ms) = row.until_ms { "until " (time(until_ms)) "; " }
                @if row.times == 1 {
                    "rejected once, "
                } @else {
                    "rejected " (row.times) " times, last "
                }
                (time(row.last_ms))
            }
            @if may_unblock {
                button .quiet name="address" value=(row.address)
                    aria-label={ "Unblock " (address_of_key(&row.address)) } { "Unblock" }
            }
        }
    }
}

/// Failures without a bounce on all nodes.
pub(super) fn failures(gathered: &Gathered) -> Markup {
    let (mut counts, mut lines) = (BTreeMap::<&str, u64>::new(), Vec::new());
    for found in answered(gathered).map(|found| &found.suppressed) {
        for (domain, count) in &found.counts {
            *counts.entry(domain).or_default() += count;
        }
        lines.extend(&found.newest);
    }
    let mut counts: Vec<_> = counts.into_iter().collect();
    counts.sort_by(|(a, most), (b, more)| more.cmp(most).then_with(|| a.cmp(b)));
    lines.sort_by_key(|failure: &&Failure| Reverse(failure.at_us));
    let hidden = counts.len().saturating_sub(COUNTS_MAX);
    html! {
        section aria-labelledby="failures" {
            h2 #failures { "Rejected mail without a bounce" }
            p {
                "Most mail that your server rejects has a forged sender, and a bounce would go to \
                 a stranger. Recent messages without a bounce:"
            }
            (silent(gathered))
            (partly(gathered))
            @if counts.is_empty() {
                p { "None." }
            } @else {
                ul .findings {
                    @for (domain, count) in counts.iter().take(COUNTS_MAX) {
                        li { strong { (count) } code { (domain) } }
                    }
                }
                (more(hidden))
                h3 { "Most recent" }
                ul .findings { @for line in lines.iter().take(FAILURES_MAX) { (failure(line)) } }
            }
        }
    }
}

/// The nodes that have read only the newest part of a large trace.
fn partly(gathered: &Gathered) -> Markup {
    html! {
        @for one in &gathered.replies {
            @if let Some(since) = one.answer.as_ref().ok().and_then(MailSummary::counted_since) {
                p .aside {
                    strong { (one.node) }
                    @if since.is_empty() {
                        " did not finish counting failures, so its failures are not included."
                    } @else {
                        " counted only failures since " (since) "."
                    }
                }
            }
        }
    }
}

fn failure(failure: &Failure) -> Markup {
    html! {
        li {
            code { (failure.to) }
            span {
                "from "
                @if failure.from.is_empty() {
                    "the null sender"
                } @else {
                    code { (failure.from) }
                }
            }
            span .detail { (time(failure.at_us / 1000)) ": " (failure.reply) }
        }
    }
}
