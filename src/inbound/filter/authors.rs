//! Applies the rules that block senders to the From field, which is what people see of a sender.
//!
//! The From field is easy to forge, so it is never matched against rules that allow a sender.

use std::sync::Arc;

use mxfleet_base::mime::Entity;
use mxfleet_base::smtp::{Address, Enhanced, Recipient, Reply};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::settings::{BlockScope, FilterKind, sender};
use mxfleet_cluster::{Domain, RuleTable, SenderRule, State};

use super::senders::{RuleScope, Ruling, rule_for};
use super::text::{RereadableText, read_header};
use super::{Filters, Refusal, may_reject_author, unreadable};

/// The maximum number of addresses in From fields that are checked. Genuine mail has one, rarely a
/// few.
const AUTHORS_MAX: usize = 100;

/// The tables of sender rules that can reject a message because of its From field.
#[derive(Debug, Clone, Default)]
pub(super) struct AuthorRules {
    /// The domain as it was at RCPT: later changes must not affect other customers' recipients.
    domain: Option<Arc<Domain>>,
    has_fleet: bool,
}

impl AuthorRules {
    /// Selects the rule tables that apply to a recipient in `domain`.
    pub(super) fn new(view: &State, domain: &Domain, ruling: Ruling) -> Self {
        let own = Some(domain).filter(|domain| domain.senders.blocks_senders());
        Self {
            domain: own.and_then(|domain| view.domains().shared(domain)),
            has_fleet: view.senders().blocks_senders()
                && view.settings().get(sender::BLOCK_SCOPE) == BlockScope::Author
                && ruling != Ruling::Allowed(RuleScope::Domain),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.domain.is_none() && !self.has_fleet
    }

    /// Returns whether `self` and `other` reject the same messages.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let [one, two] = [self, other].map(|rules| rules.domain.as_ref().map(|row| &row.senders));
        one == two && self.has_fleet == other.has_fleet
    }

    /// Returns the rule table that blocks one of the `authors`, if any does.
    fn blocking_table(&self, view: &State, authors: &[Address]) -> Option<RuleScope> {
        let blocks = |rules: &dyn RuleTable| {
            authors.iter().any(|from| rule_for(view, rules, from) == Some(SenderRule::Block))
        };
        if self.domain.as_ref().is_some_and(|domain| blocks(&domain.senders)) {
            return Some(RuleScope::Domain);
        }
        (self.has_fleet && blocks(view.senders())).then_some(RuleScope::Fleet)
    }
}

impl Filters {
    /// Rejects a message with a blocked author, unless it is only for postmasters and operators.
    pub(super) async fn check_authors(
        &self,
        rules: &AuthorRules,
        id: &str,
        recipients: &[Recipient],
        text: &mut dyn RereadableText,
    ) -> Result<(), Refusal> {
        let view = self.cluster.view();
        if !may_reject_author(&view, recipients) {
            return Ok(());
        }
        let read = read_header(text).await;
        let (header, ..) =
            read.map_err(|error| unreadable(id, FilterKind::BlockedSender, &error))?;
        let table = rules.blocking_table(&view, &authors(&header));
        let Some(objection) = table.and_then(|table| Ruling::BlockedSender(table).refusal_reason())
        else {
            return Ok(());
        };
        METRICS.policy_decisions_total.with_label_values(&[objection.check.into(), "reject"]).inc();
        let reply = Reply::new(550, Enhanced(5, 7, 1), format!("{} (From field)", objection.why));
        Err(Refusal { reply, check: objection.check })
    }
}

/// Returns the addresses in all From fields, ignoring display names and comments.
fn authors(header: &[u8]) -> Vec<Address> {
    let header = Entity::parse(header);
    let texts = header.addresses("From").filter(|text| !text.is_empty());
    texts.take(AUTHORS_MAX).filter_map(|text| Address::parse_sender(text.trim()).ok()).collect()
}
