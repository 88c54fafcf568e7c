//! Counts the results of a comparison by cause, in bounded memory. This module does no I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};

use mxfleet_state::domain_of;
use serde::Serialize;

use super::judge::{CAUSE_OUTGOING, Judgment, explanation};
use crate::output::pluralize;

/// The maximum number of distinct recipients, and of domains, that are remembered for each cause.
/// Further deliveries count only toward the total.
const DISTINCT_MAX: usize = 20_000;

/// The result of `mxfleet compare`. Every number except `lines` counts deliveries, one per
/// recipient.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) lines: u64,
    /// The number of deliveries of inbound mail that were compared.
    pub(super) compared: u64,
    pub(super) rejected: u64,
    /// The number of deliveries that the fleet would accept, but make to another server or
    /// recipient, or not at all.
    pub(super) different: u64,
    /// The number of deliveries that were not compared: outgoing mail, local mail and bounces.
    pub(super) skipped: u64,
    /// The number of deliveries that the fleet would accept if a callout succeeds. The comparison
    /// makes no callouts.
    by_callout: u64,
    causes: Vec<Cause>,
}

#[derive(Debug, Serialize)]
struct Cause {
    cause: String,
    rejected: bool,
    deliveries: u64,
    meaning: &'static str,
    advice: &'static str,
    /// The number of affected domains. `domains` lists only the most frequent.
    domain_count: usize,
    domains: Vec<Count>,
    recipient_count: usize,
    examples: Vec<Count>,
}

#[derive(Debug, Serialize)]
struct Count {
    name: String,
    deliveries: u64,
    #[serde(skip_serializing_if = "String::is_empty")]
    detail: String,
}

#[derive(Debug, Default)]
struct Group {
    deliveries: u64,
    domains: HashMap<String, Count>,
    recipients: HashMap<String, Count>,
}

/// Accumulates the results of a comparison into a `Report`.
#[derive(Debug, Default)]
pub(super) struct Tally {
    pub(super) report: Report,
    /// The differences, grouped by cause, with the causes of rejections first.
    groups: BTreeMap<(Reverse<bool>, String), Group>,
}

impl Tally {
    pub(super) fn add(&mut self, recipient: &str, judgment: Judgment, deliveries: u64) {
        let report = &mut self.report;
        if !matches!(judgment, Judgment::Differs(CAUSE_OUTGOING, _)) {
            report.compared += deliveries;
        }
        let (counter, is_rejected, cause, detail) = match judgment {
            Judgment::Same => return,
            Judgment::SameByCallout => return report.by_callout += deliveries,
            Judgment::Rejected(cause, reply) => (&mut report.rejected, true, cause, reply),
            Judgment::Differs(CAUSE_OUTGOING, how) => {
                (&mut report.skipped, false, CAUSE_OUTGOING.into(), how)
            }
            Judgment::Differs(cause, how) => (&mut report.different, false, cause.into(), how),
        };
        *counter += deliveries;
        let group = self.groups.entry((Reverse(is_rejected), cause)).or_default();
        group.deliveries += deliveries;
        let recipient = recipient.to_lowercase();
        count(&mut group.domains, domain_of(&recipient), String::new(), deliveries);
        count(&mut group.recipients, &recipient, detail, deliveries);
    }

    /// Completes the report, with at most `shown` domains and examples for each cause.
    pub(super) fn finish(self, shown: usize) -> Report {
        let causes = self.groups.into_iter().map(|((Reverse(rejected), cause), group)| {
            let (meaning, advice) = explanation(&cause);
            Cause {
                cause,
                rejected,
                deliveries: group.deliveries,
                meaning,
                advice,
                domain_count: group.domains.len(),
                recipient_count: group.recipients.len(),
                domains: most_frequent(group.domains, shown),
                examples: most_frequent(group.recipients, shown),
            }
        });
        Report { causes: causes.collect(), ..self.report }
    }
}

fn count(counts: &mut HashMap<String, Count>, name: &str, detail: String, deliveries: u64) {
    if let Some(count) = counts.get_mut(name) {
        count.deliveries += deliveries;
    } else if counts.len() < DISTINCT_MAX {
        counts.insert(name.to_owned(), Count { name: name.to_owned(), deliveries, detail });
    }
}

/// Returns the `shown` most frequent entries. The top entry of each domain comes first, so that a
/// large domain does not hide the others.
fn most_frequent(counts: HashMap<String, Count>, shown: usize) -> Vec<Count> {
    let mut counts: Vec<Count> = counts.into_values().collect();
    counts.sort_by(|a, b| (b.deliveries, &a.name).cmp(&(a.deliveries, &b.name)));
    let mut seen = HashSet::new();
    let (first, others): (Vec<_>, Vec<_>) =
        counts.into_iter().partition(|count| seen.insert(domain_of(&count.name).to_owned()));
    first.into_iter().chain(others).take(shown).collect()
}

impl Report {
    pub(super) fn text(&self) -> String {
        let mut lines: Vec<String> = self.causes.iter().flat_map(Cause::lines).collect();
        let Self { compared, rejected, different, .. } = self;
        lines.push(format!(
            "Compared {} in {}: the fleet would reject {rejected}, and deliver {different} \
             differently.",
            deliveries(*compared),
            pluralize(self.lines, "line"),
        ));
        for (count, what) in [
            (self.skipped, "of outgoing, local or filtered mail, or of bounces: not compared"),
            (self.by_callout, "with a callout: the server was not asked"),
        ] {
            lines.extend((count > 0).then(|| format!("{} {what}.", deliveries(count))));
        }
        lines.push("DNS lists, sender domains, filters and TLS were not compared.".to_owned());
        lines.join("\n")
    }
}

impl Cause {
    fn lines(&self) -> Vec<String> {
        let kind = match self.cause.as_str() {
            _ if self.rejected => "Would be rejected",
            CAUSE_OUTGOING => "Not compared",
            _ => "Would be delivered differently",
        };
        let more = |all: usize, shown: usize| {
            let at_least = if all >= DISTINCT_MAX { "at least " } else { "" };
            (all > shown).then(|| format!("and {at_least}{} more", all - shown))
        };
        let domains = self.domains.iter().map(|one| format!("{} ({})", one.name, one.deliveries));
        let domains: Vec<_> = domains.chain(more(self.domain_count, self.domains.len())).collect();
        let (count, Self { cause, meaning, advice, .. }) = (deliveries(self.deliveries), self);
        let mut lines = vec![
            format!("{kind}: {meaning} ({cause}, {count})"),
            format!("  What to do: {advice}"),
            format!("  Domains: {}", domains.join(", ")),
        ];
        let example =
            |one: &Count| format!("  {:>7}  {}  {}", one.deliveries, one.name, one.detail);
        lines.extend(self.examples.iter().map(example));
        let rest = more(self.recipient_count, self.examples.len());
        lines.extend(rest.map(|rest| format!("           {rest}; see --examples")));
        lines.push(String::new());
        lines
    }
}

fn deliveries(count: u64) -> String {
    format!("{count} {}", if count == 1 { "delivery" } else { "deliveries" })
}
