//! Applies the rules about senders and clients at RCPT, and checks that the sender's domain exists.
//!
//! | Order | Check | If it decides |
//! | --- | --- | --- |
//! | 1 | The rules of the recipient's domain | rejected, or allowed |
//! | 2 | The rules of the fleet | rejected, or allowed |
//! | 3 | `sender.unknown_domain` | rejected |
//!
//! Within each rule table, a blocked sender outweighs an allowed client, and a blocked client
//! outweighs an allowed sender.
//!
//! **Invariant:** a sender is allowed only if SPF confirms it. Without that, its rule is only an
//! exception from wider rules in the same table and from check 3. A forger gains nothing by that:
//! any other name passes them, too.

use std::fmt::Display;
use std::net::IpAddr;

use mxfleet_base::authentication::Client;
use mxfleet_base::resolver::{Dns, LookupError};
use mxfleet_base::smtp::{Address, Enhanced, Reply, ReversePath};
use mxfleet_state::domains::Domain;
use mxfleet_state::senders::{RuleTable, SenderRule};
use mxfleet_state::settings::{FilterKind, UnknownDomain};
use mxfleet_state::{State, settings};

use super::{Filters, Refusal};

/// The cached DNS results of one transaction. Each value is looked up when it is first needed.
#[derive(Default)]
pub(super) struct SenderLookups {
    /// Whether SPF confirms the sender.
    is_confirmed: Option<bool>,
    client_name: Option<Option<String>>,
    sender_domain: Option<SenderDomain>,
}

/// Whether a table of sender rules belongs to the recipient's domain or to the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RuleScope {
    Domain,
    Fleet,
}

/// The result of matching a sender and its client against the sender rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Ruling {
    BlockedSender(RuleScope),
    BlockedClient(RuleScope),
    /// A rule allows the sender or client, so DNS lists and the spam score do not count.
    Allowed(RuleScope),
    /// A rule allows the sender, but its address may be forged.
    Unconfirmed,
    NoRule,
}

/// Whether mail can be sent to the domain of a sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SenderDomain {
    Exists,
    /// The domain has no MX record and no address.
    Missing,
    /// The domain declares with a null MX record that it accepts no mail (RFC 7505).
    NullMx,
    /// The DNS lookup of the domain failed.
    Unknown,
}

/// A reason to refuse mail, before it is worded as the reply for a particular recipient.
pub(super) struct RefusalReason {
    pub(super) check: FilterKind,
    code: u16,
    enhanced: Enhanced,
    pub(super) why: String,
}

impl RefusalReason {
    /// Creates a permanent policy rejection (`550 5.7.1`).
    pub(super) fn policy(check: FilterKind, why: &str) -> Self {
        Self { check, code: 550, enhanced: Enhanced(5, 7, 1), why: why.to_owned() }
    }

    pub(super) fn refusal_for(&self, recipient: &Address) -> Refusal {
        let text = format!("<{recipient}>... {}", self.why);
        Refusal { reply: Reply::new(self.code, self.enhanced, text), check: self.check }
    }
}

impl Ruling {
    /// Explains whether a rule allows mail from `sender`. `proofs` names what would have had to
    /// confirm that address.
    pub(super) fn note(self, sender: impl Display, proofs: &str) -> Option<String> {
        match self {
            Self::Allowed(_) => Some(format!("a rule allows this mail from <{sender}>")),
            Self::Unconfirmed => Some(format!(
                "the rule that allows <{sender}> does not apply: {proofs} confirms that address"
            )),
            Self::BlockedSender(_) | Self::BlockedClient(_) | Self::NoRule => None,
        }
    }

    pub(super) fn refusal_reason(self) -> Option<RefusalReason> {
        let (check, why) = match self {
            Self::BlockedSender(RuleScope::Domain) | Self::BlockedClient(RuleScope::Domain) => {
                (FilterKind::BlockedSender, "the recipient does not accept mail from this sender")
            }
            Self::BlockedSender(RuleScope::Fleet) => {
                (FilterKind::FleetBlockedSender, "this relay does not accept mail from this sender")
            }
            Self::BlockedClient(RuleScope::Fleet) => {
                (FilterKind::FleetBlockedClient, "this relay does not accept mail from your server")
            }
            Self::Allowed(_) | Self::Unconfirmed | Self::NoRule => return None,
        };
        Some(RefusalReason::policy(check, why))
    }
}

/// Returns the rule in `rules` that matches the sender address `from`, if any.
pub(super) fn rule_for(view: &State, rules: &dyn RuleTable, from: &Address) -> Option<SenderRule> {
    let delimiters = view.settings().get(settings::recipient::DELIMITER);
    rules.sender_rule(&from.plain_local_part(), from.domain(), delimiters)
}

/// Returns the refusal if the rules of the domain or the fleet would block logged mail. No DNS is
/// used: `client` comes with its name, and no sender counts as confirmed by SPF.
pub fn blocked_by_rules(
    view: &State,
    recipient: &Address,
    sender: &ReversePath,
    client: Option<(IpAddr, Option<&str>)>,
) -> Option<Refusal> {
    let domain = view.target_of(recipient.domain()).filter(|_| !recipient.is_postmaster())?;
    let tables: [(RuleScope, &dyn RuleTable); 2] =
        [(RuleScope::Domain, &domain.senders), (RuleScope::Fleet, view.senders())];
    let ruling = tables.into_iter().find_map(|(table, rules)| {
        let named = sender.as_ref().and_then(|sender| rule_for(view, rules, sender));
        match (named, client.and_then(|(ip, name)| rules.client_rule(ip, name))) {
            (Some(SenderRule::Block), _) => Some(Ruling::BlockedSender(table)),
            (_, Some(SenderRule::Block)) => Some(Ruling::BlockedClient(table)),
            (_, Some(SenderRule::Allow)) => Some(Ruling::Allowed(table)),
            (_, None) => None,
        }
    });
    Some(ruling?.refusal_reason()?.refusal_for(recipient))
}

impl Filters {
    /// Matches the sender and client against the rules of `domain`, then against those of the
    /// fleet.
    pub(super) async fn match_rules(
        &self,
        known: &mut SenderLookups,
        view: &State,
        domain: &Domain,
        client: Client<'_>,
        sender: &ReversePath,
    ) -> Ruling {
        let tables: [(RuleScope, &(dyn RuleTable + Sync), bool); 2] = [
            (RuleScope::Domain, &domain.senders, domain.senders.is_empty()),
            (RuleScope::Fleet, view.senders(), view.senders().is_empty()),
        ];
        let mut ruling = Ruling::NoRule;
        for (table, rules, is_empty) in tables {
            if is_empty {
                continue;
            }
            let named = sender.as_ref().and_then(|sender| rule_for(view, rules, sender));
            if named == Some(SenderRule::Block) {
                return Ruling::BlockedSender(table);
            }
            match (self.client_rule(known, rules, client.ip).await, named.and(sender.as_ref())) {
                (Some(SenderRule::Block), _) => return Ruling::BlockedClient(table),
                (Some(SenderRule::Allow), _) => return Ruling::Allowed(table),
                (None, Some(sender)) => match self.spf_confirms(known, client, sender).await {
                    true => return Ruling::Allowed(table),
                    false => ruling = Ruling::Unconfirmed,
                },
                (None, None) => {}
            }
        }
        ruling
    }

    async fn client_rule(
        &self,
        known: &mut SenderLookups,
        rules: &(dyn RuleTable + Sync),
        client: IpAddr,
    ) -> Option<SenderRule> {
        // The address is unspecified when an operator tests a recipient without naming a client.
        if client.is_unspecified() {
            return None;
        }
        if known.client_name.is_none() && rules.has_client_names() {
            known.client_name = Some(self.client_name(client).await);
        }
        rules.client_rule(client, known.client_name.as_ref().and_then(Option::as_deref))
    }

    async fn spf_confirms(
        &self,
        known: &mut SenderLookups,
        client: Client<'_>,
        sender: &Address,
    ) -> bool {
        if known.is_confirmed.is_none() {
            known.is_confirmed = Some(self.authenticator.passes_spf(client, sender).await);
        }
        known.is_confirmed == Some(true)
    }

    /// Applies `sender.unknown_domain` to a sender whose domain cannot receive mail, with the
    /// status codes of Postfix. The null sender and address literals pass.
    pub(super) async fn check_sender_domain(
        &self,
        known: &mut SenderLookups,
        view: &State,
        sender: &ReversePath,
    ) -> Option<RefusalReason> {
        let is_final = match view.filters().unknown_domain {
            UnknownDomain::Accept => return None,
            UnknownDomain::Defer => false,
            UnknownDomain::Reject => true,
        };
        let domain = sender.as_ref().map(Address::domain).filter(|name| !name.starts_with('['))?;
        if known.sender_domain.is_none() {
            let found = look_up(&self.dns, domain).await;
            known.sender_domain = Some(found.unwrap_or(SenderDomain::Unknown));
        }
        let (is_final, (subject, detail), why) = match known.sender_domain? {
            SenderDomain::Exists => return None,
            SenderDomain::Missing => (is_final, (1, 8), "has no MX record and no address"),
            SenderDomain::NullMx => (is_final, (7, 27), "does not accept mail (null MX)"),
            SenderDomain::Unknown => (false, (1, 8), "cannot be looked up, try again later"),
        };
        let (code, class) = if is_final { (550, 5) } else { (450, 4) };
        let (enhanced, why) =
            (Enhanced(class, subject, detail), format!("the sender's domain {why}"));
        Some(RefusalReason { check: FilterKind::SenderDomain, code, enhanced, why })
    }
}

/// Looks up whether `domain` can receive mail, as a server would before sending a bounce (RFC 5321
/// section 5.1).
async fn look_up(dns: &Dns, domain: &str) -> Result<SenderDomain, LookupError> {
    let exchangers = dns.mx_records(domain).await?;
    if !exchangers.is_empty() {
        let is_null = exchangers.iter().all(|(_, host)| host.trim_end_matches('.').is_empty());
        return Ok(if is_null { SenderDomain::NullMx } else { SenderDomain::Exists });
    }
    let (_, addresses) = dns.aliases_and_addresses(domain).await?;
    Ok(if addresses.is_empty() { SenderDomain::Missing } else { SenderDomain::Exists })
}
