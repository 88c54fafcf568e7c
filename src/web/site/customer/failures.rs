//! Renders the mail that a customer's server has rejected, and whose senders got no bounce. This
//! module does no I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use mxfleet_fleet::peers::NodeAnswer;
use mxfleet_reports::trace::Failure;
use mxfleet_service::customers::portal::MailSummary;
use mxfleet_util::UnixTime;

use super::queued::unanswered_hosts;
use crate::components::mail::sender_label;
use crate::components::{Table, card, empty_state, incomplete_alert, time, time_from_rfc3339};

/// The number of most recent failures that are listed, across all hosts.
const FAILURES_MAX: usize = 20;
/// The maximum number of domains whose failure counts are shown. The domains with the most failures
/// are chosen.
const DOMAINS_MAX: usize = 50;

/// Renders the failures in the traces of all hosts, including mail that is no longer kept.
/// `with_newest` adds a list of individual failures, for a page that has no kept mail to list.
pub(super) fn render(replies: &[NodeAnswer<MailSummary>], with_newest: bool) -> Markup {
    let (mut counts, mut lines) = (BTreeMap::<&str, u64>::new(), Vec::<&Failure>::new());
    for found in replies.iter().filter_map(|one| one.answer.as_ref().ok()) {
        for (domain, count) in &found.suppressed.counts {
            *counts.entry(domain).or_default() += count;
        }
        lines.extend(&found.suppressed.newest);
    }
    let mut counts: Vec<(&str, u64)> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let title = if counts.len() > DOMAINS_MAX {
        "Domains with the most failures"
    } else {
        "All failures by domain"
    };
    counts.truncate(DOMAINS_MAX);
    lines.sort_by_key(|failure| Reverse(failure.at_us));
    lines.truncate(FAILURES_MAX);
    let by_domain = Table::<(&str, u64)>::new("Failures by domain", "")
        .column("Domain", |(domain, _)| html! { (domain) })
        .count_column("Failed", |(_, count)| *count);
    let newest = Table::<&Failure>::new("Failures", "")
        .column("Recipient", |failure| html! { (failure.to) })
        .column("Sender", |failure| html! { (sender_label(&failure.from)) })
        .column("Failed", |failure| time(UnixTime::from_us(failure.at_us)))
        .text_column("Reply", |failure| html! { (failure.reply) });
    html! {
        (incomplete_alert(&unanswered_hosts(replies)))
        @for one in replies { (partial_count_note(one)) }
        @if counts.is_empty() {
            (empty_state("No mail has failed without a bounce."))
        } @else {
            @if with_newest { (card("Most recent failures", &newest.render_all(&lines))) }
            (card(title, &by_domain.render_all(&counts)))
        }
    }
}

/// Renders a note if a host has counted the failures in only the newest part of a large trace.
fn partial_count_note(one: &NodeAnswer<MailSummary>) -> Markup {
    html! {
        @if let Some(since) = one.answer.as_ref().ok().and_then(MailSummary::counted_since) {
            p .aside {
                (one.node)
                @if since.is_empty() {
                    " did not finish counting, so its failures are not included."
                } @else {
                    " counted only failures since " (time_from_rfc3339(since)) "."
                }
            }
        }
    }
}
