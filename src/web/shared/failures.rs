//! Renders the mail that a customer's server has rejected, and whose senders got no bounce. This
//! module does no I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use maud::{Markup, html};
use mxfleet_admin::queue::{FromHosts, Suppressed};
use mxfleet_reports::trace::Failure;
use mxfleet_util::UnixTime;

use crate::components::mail::sender_label;
use crate::components::{Table, card, incomplete_alert, reply, time, time_from_rfc3339};

/// The number of most recent failures that are listed, across all hosts.
const FAILURES_MAX: usize = 20;
/// The maximum number of domains whose failure counts are shown. The domains with the most failures
/// are chosen.
const DOMAINS_MAX: usize = 50;

/// Renders the failures in the traces of all hosts, including mail that is no longer kept.
/// `with_newest` adds a list of individual failures, for a page that has no kept mail to list.
pub(super) fn render(all: &FromHosts<Vec<(String, Suppressed)>>, with_newest: bool) -> Markup {
    let (mut counts, mut lines) = (BTreeMap::<&str, u64>::new(), Vec::<&Failure>::new());
    for (_, found) in &all.result {
        for (domain, count) in &found.counts {
            *counts.entry(domain).or_default() += count;
        }
        lines.extend(&found.newest);
    }
    let mut counts: Vec<(&str, u64)> = counts.into_iter().collect();
    counts.sort_by_key(|(_, count)| Reverse(*count));
    let title = if counts.len() > DOMAINS_MAX {
        "Domains with the most failures without a bounce"
    } else {
        "Failures without a bounce, by domain"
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
        .text_column("Reason", |failure| reply(&failure.reply));
    html! {
        (incomplete_alert(&all.problems))
        @for (host, found) in &all.result { (partial_count_note(host, found)) }
        @if !counts.is_empty() {
            @if with_newest { (card("Most recent failures without a bounce", &newest.render_all(&lines))) }
            (card(title, &by_domain.render_all(&counts)))
        }
    }
}

/// Renders a note if a host has counted the failures in only the newest part of a large trace.
fn partial_count_note(host: &str, found: &Suppressed) -> Markup {
    html! {
        @if let Some(since) = &found.since {
            p .aside {
                (host)
                @if since.is_empty() {
                    " did not finish counting, so its failures are not included."
                } @else {
                    " counted only failures since " (time_from_rfc3339(since)) "."
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_of_all_hosts_are_merged_with_the_newest_first() {
        let line = |minute: u64| Failure {
            at_us: minute * 60_000_000,
            id: "1".to_owned(),
            from: "<script>".to_owned(),
            to: format!("u{minute}@acme.test"),
            reply: "<script>".to_owned(),
        };
        let found = |host: &str, minutes: [u64; 2], since: Option<&str>| {
            let (counts, since) = (vec![("acme.test".to_owned(), 20)], since.map(str::to_owned));
            (host.to_owned(), Suppressed { counts, newest: minutes.map(line).to_vec(), since })
        };
        let since = Some("2010-04-28T01:00:00Z");
        let result = vec![found("mx1", [10, 30], None), found("mx2", [120, 20], since)];
        let problems = vec!["mx3 did not answer within 4 seconds".to_owned()];
        let page = render(&FromHosts { result, problems }, true).into_string();
        for part in [">40<", "mx2 counted only failures since", "mx3 did not answer within 4"] {
            assert!(page.contains(part), "{part:?} is not in\n{page}");
        }
        assert!(!page.contains("<script>"), "{page}");
        let at = |to: &str| page.find(to).unwrap();
        assert!(at("u30@acme.test") < at("u20@acme.test") && at("u20@acme.test") < at("u10@"));
    }
}
