//! Applies the rules about senders to the From field, which is what people see of a sender.
//!
//! **Invariant:** the From field is easy to forge, so it allows a message only if SPF or DKIM
//! confirms its domain.

use std::sync::Arc;

use mxfleet_base::mime::Entity;
use mxfleet_base::smtp::{Address, Enhanced, Envelope, Reply};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::State;
use mxfleet_state::domains::Domain;
use mxfleet_state::senders::{RuleTable, SenderRule};
use mxfleet_state::settings::{BlockScope, FilterKind, sender};

use super::senders::{RuleScope, Ruling, rule_for};
use super::text::{RereadableText, read_header};
use super::{Refusal, may_reject_author, unreadable};

/// The maximum number of addresses in From fields that are checked. Genuine mail has one, rarely a
/// few.
const AUTHORS_MAX: usize = 100;

/// The tables of sender rules that can reject or allow a message because of its From field.
#[derive(Debug, Clone, Default)]
pub(super) struct AuthorRules {
    /// The domain as it was at RCPT: later changes must not affect other customers' recipients.
    domain: Option<Arc<Domain>>,
    fleet_blocks: bool,
}

impl AuthorRules {
    /// Selects the rule tables that apply to a recipient in `domain`.
    pub(super) fn new(view: &State, domain: &Domain, ruling: Ruling) -> Self {
        let fleet_blocks = view.senders().has_senders(SenderRule::Block)
            && view.settings().get(sender::BLOCK_SCOPE) == BlockScope::Author
            && ruling != Ruling::Allowed(RuleScope::Domain);
        // A domain with rules needs a transaction of its own, so those without effect are left out.
        let can_exempt = fleet_blocks || view.filters().text || view.filters().dns_lists;
        let has_effect = domain.senders.has_senders(SenderRule::Block)
            || (can_exempt && domain.senders.has_senders(SenderRule::Allow));
        Self { domain: view.domains().shared(domain).filter(|_| has_effect), fleet_blocks }
    }

    /// Returns whether `self` and `other` reject and allow the same messages.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        let [one, two] = [self, other].map(|rules| rules.domain.as_ref().map(|row| &row.senders));
        one == two && self.fleet_blocks == other.fleet_blocks
    }

    /// Returns whether a rule allows the author of message `id`, and notes that in its envelope.
    ///
    /// # Errors
    ///
    /// Rejects a blocked author, unless the message is only for postmasters and operators. Defers
    /// the message if its text cannot be read.
    pub(super) async fn check(
        &self,
        view: &State,
        id: &str,
        envelope: &mut Envelope,
        text: &mut dyn RereadableText,
    ) -> Result<bool, Refusal> {
        let fleet_allows = view.senders().has_senders(SenderRule::Allow);
        if self.domain.is_none() && !self.fleet_blocks && !fleet_allows {
            return Ok(false);
        }
        let read = read_header(text).await;
        let (header, ..) =
            read.map_err(|error| unreadable(id, FilterKind::BlockedSender, &error))?;
        let authors = authors(&Entity::parse(&header));
        let ruling = self.ruling(view, &authors, confirmed_author(&authors, envelope).is_some());
        let note = authors.first().and_then(|author| ruling.note(author, "neither SPF nor DKIM"));
        let is_allowed = matches!(ruling, Ruling::Allowed(_));
        if is_allowed {
            envelope.filter_notes.clear(); // it no longer matters why MAIL FROM was not allowed
        }
        envelope.filter_notes.extend(note);
        let objection = ruling.refusal_reason();
        let Some(objection) = objection.filter(|_| may_reject_author(view, &envelope.recipients))
        else {
            return Ok(is_allowed);
        };
        METRICS.policy_decisions_total.with_label_values(&[objection.check.into(), "reject"]).inc();
        let reply = Reply::new(550, Enhanced(5, 7, 1), format!("{} (From field)", objection.why));
        Err(Refusal { reply, check: objection.check })
    }

    fn ruling(&self, view: &State, authors: &[Address], is_confirmed: bool) -> Ruling {
        let own = self.domain.iter().map(|row| (RuleScope::Domain, &row.senders as &dyn RuleTable));
        let mut ruling = Ruling::NoRule;
        for (table, rules) in own.chain([(RuleScope::Fleet, view.senders() as _)]) {
            let has = |rule| authors.iter().any(|from| rule_for(view, rules, from) == Some(rule));
            if has(SenderRule::Block) && (table == RuleScope::Domain || self.fleet_blocks) {
                return Ruling::BlockedSender(table);
            }
            match (has(SenderRule::Allow), is_confirmed) {
                (true, true) => return Ruling::Allowed(table),
                (true, false) => ruling = Ruling::Unconfirmed,
                (false, _) => {}
            }
        }
        ruling
    }
}

/// Returns the addresses in all From fields, ignoring display names and comments.
pub(super) fn authors(header: &Entity<'_>) -> Vec<Address> {
    let texts = header.addresses("From").filter(|text| !text.is_empty());
    texts.take(AUTHORS_MAX).filter_map(|text| Address::parse_sender(text.trim()).ok()).collect()
}

/// Returns the author if there is only one, and SPF or DKIM confirms its domain.
pub(super) fn confirmed_author<'a>(
    authors: &'a [Address],
    envelope: &Envelope,
) -> Option<&'a Address> {
    let ([author], Some(results)) = (authors, &envelope.authentication) else { return None };
    let sender = envelope.mail_from.as_ref().map_or("", Address::domain);
    results.confirms_author(author.domain(), sender).then_some(author)
}
