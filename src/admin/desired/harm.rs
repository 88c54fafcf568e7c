//! The safety guard of `apply`, which estimates how much of the current mail a new state would
//! reject. This module does no I/O.
//!
//! The guard does not look at what has changed. It replays recent messages, and mail to the
//! addresses that have worked, against the old state and the new one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use mxfleet_base::smtp::Address;
use mxfleet_inbound::policy::{PastMail, Refused};
use mxfleet_state::domains::{Domain, Verify, address_of_key};
use mxfleet_state::sources::SourceRow;
use mxfleet_state::{State, abbreviated_list};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The percentage of mail that a run of `apply` may reject without consent. Some loss is normal,
/// because accounts are closed every day.
const LOSS_PERCENT_MAX: u64 = 10;
/// Fewer losses than this are excessive only if they are the majority, so that a small fleet can
/// remove a customer.
const SIGNIFICANT_COUNT: u64 = 5;
/// The percentage of a source's domains that must have received mail for that mail to be
/// representative.
const ACTIVE_PERCENT_MIN: u64 = 5;
/// The most known addresses that are replayed for each domain. Without a cap, one server that
/// accepts all junk would hide the losses of all other domains.
const ADDRESSES_MAX: usize = 200;

/// The mail that a run of `apply` would reject, where the loss needs the operator's consent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Harm {
    /// The measure and the size of the loss, if the run as a whole would reject too much.
    pub whole: Option<(Measure, Share)>,
    /// The one customer without whose losses the run would be acceptable, if any. Set only together
    /// with `whole`.
    pub outlier: Option<String>,
    /// If `whole` is set, all domains that lose mail. If not, the domains that stay in service but
    /// lose most of their working addresses.
    pub domains: Vec<HarmedDomain>,
}

/// The unit in which the harm of a run is counted.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, thiserror::Error,
)]
pub enum Measure {
    #[error("working addresses")]
    Addresses,
    #[error("recent messages")]
    Messages,
    #[error("domains that receive mail")]
    ActiveDomains,
    /// All domains are counted if too little mail has flowed to measure anything else, as at a
    /// backup MX.
    #[error("domains")]
    Domains,
    /// Domains that change owners are counted, because a new owner does not get the former owner's
    /// queued mail.
    #[error("domains' queued mail, by giving them to other customers")]
    Owners,
}

/// How many addresses, messages or domains would be lost, out of a total.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Share {
    lost: u64,
    total: u64,
}

impl Share {
    fn of(is_lost: bool) -> Self {
        Self { lost: is_lost.into(), total: 1 }
    }

    fn plus(self, other: Self) -> Self {
        Self { lost: self.lost + other.lost, total: self.total + other.total }
    }

    fn is_majority(self) -> bool {
        2 * self.lost > self.total
    }

    fn is_significant_majority(self) -> bool {
        self.lost >= SIGNIFICANT_COUNT && self.is_majority()
    }

    fn is_excessive(self) -> bool {
        self.is_majority()
            || (self.lost >= SIGNIFICANT_COUNT && 100 * self.lost > LOSS_PERCENT_MAX * self.total)
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.lost, self.total)
    }
}

/// A domain that would lose mail. The mail of its aliases counts as its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HarmedDomain {
    pub name: String,
    pub aliases: Vec<String>,
    /// The ID of the domain's customer.
    pub customer: String,
    /// A description of what would be rejected, and why.
    pub text: String,
}

/// The states before and after a run of `apply`, with the function that replays mail against them.
pub(super) struct HarmCheck<'a> {
    pub(super) before: &'a State,
    pub(super) after: &'a State,
    pub(super) source: Option<&'a str>,
    /// The domains whose mail the operator has agreed to reject. They are left out of all counts.
    pub(super) forced: &'a BTreeSet<String>,
    pub(super) replay: &'a dyn Fn(&State, &PastMail) -> Option<Refused>,
    pub(super) now: UnixTime,
}

/// The result of replaying one domain's mail against the new state.
struct DomainLoss<'a> {
    domain: &'a Domain,
    addresses: Share,
    messages: Share,
    /// The recipients of the rejected mail.
    rejected: BTreeMap<String, Refused>,
    /// Whether the domain would accept no recipient at all.
    is_closed: bool,
    /// Whether the domain would have another owner.
    is_moved: bool,
}

impl DomainLoss<'_> {
    /// Returns this domain's contribution to the count of active domains. It counts if it has
    /// working addresses, and is lost if most of them are.
    fn active_domain_share(&self) -> Share {
        if self.addresses.total == 0 {
            Share::default()
        } else {
            Share::of(self.addresses.is_majority())
        }
    }
}

impl<'a> HarmCheck<'a> {
    /// Assesses what the new state would reject. `recent` holds the last messages that the fleet
    /// has delivered.
    pub(super) fn harm(&self, recent: &[PastMail]) -> Harm {
        let mut by_domain = BTreeMap::<&str, Vec<&PastMail>>::new();
        for mail in recent {
            let row =
                self.before.row_of(mail.to.domain()).filter(|row| !self.forced.contains(&row.name));
            if let Some(row) = row {
                by_domain.entry(&self.before.domains().target(row).name).or_default().push(mail);
            }
        }
        let domains = open_domains(self.before).filter(|row| !self.forced.contains(&row.name));
        let tally =
            |row: &'a Domain| self.tally(row, &by_domain.remove(&*row.name).unwrap_or_default());
        let all: Vec<DomainLoss<'_>> = domains.map(tally).collect();
        let whole = self.overall_harm(&Vec::from_iter(&all));
        let worst = all.iter().max_by_key(|tally| tally.addresses.lost + tally.messages.lost);
        let worst = worst.filter(|tally| whole.is_some() && !tally.rejected.is_empty());
        let outlier = worst.map(|tally| tally.domain.customer.clone()).filter(|id| {
            self.overall_harm(&Vec::from_iter(all.iter().filter(|it| it.domain.customer != *id)))
                .is_none()
        });
        let is_harmed = |tally: &&DomainLoss<'_>| match whole {
            Some((Measure::Domains, _)) => tally.is_closed,
            Some((Measure::Owners, _)) => tally.is_moved,
            Some(_) => !tally.rejected.is_empty(),
            None => {
                tally.addresses.is_significant_majority()
                    && tally.rejected.values().any(|why| *why == Refused::Recipient)
            }
        };
        Harm {
            whole,
            outlier,
            domains: all.iter().filter(is_harmed).map(|it| self.describe(it)).collect(),
        }
    }

    /// Returns the first measure by which the run would do too much harm to the domains in `all`.
    fn overall_harm(&self, all: &[&DomainLoss<'_>]) -> Option<(Measure, Share)> {
        // The source's own domains are judged separately, so that a large fleet does not hide their
        // loss. All domains are judged too, because settings affect every source.
        let own: Vec<_> =
            all.iter().copied().filter(|it| self.is_own(self.before, it.domain)).collect();
        let moved = sum(&own, |tally| Share::of(tally.is_moved));
        excessive_loss(&own)
            .or_else(|| excessive_loss(all))
            .or_else(|| self.idle_source_harm(&own))
            .or(moved.is_significant_majority().then_some((Measure::Owners, moved)))
    }

    fn tally(&self, domain: &'a Domain, recent: &[&PastMail]) -> DomainLoss<'a> {
        let known = self.before.recipients().known_sample(&domain.name, self.now, ADDRESSES_MAX);
        let known = known.iter().map(|key| address_of_key(key).into_owned());
        let working: BTreeSet<String> =
            known.chain(recent.iter().map(|mail| mail.to.canonical())).collect();
        let working = working.iter().filter_map(|text| Address::parse(text, true).ok());
        let mut rejected = BTreeMap::new();
        let mut count = |share: Share, mail: &PastMail| {
            if (self.replay)(self.before, mail).is_some() {
                return share;
            }
            let refused = (self.replay)(self.after, mail);
            rejected.extend(refused.map(|why| (mail.to.canonical(), why)));
            share.plus(Share::of(refused.is_some()))
        };
        let empty = working.map(|to| PastMail { to, from: None, client: None, bytes: 0 });
        let addresses = empty.fold(Share::default(), |share, mail| count(share, &mail));
        let messages = recent.iter().copied().fold(Share::default(), count);
        let after = self.after.row_of(&domain.name);
        let is_closed = after.is_none_or(|row| !accepts_recipients(self.after, row));
        let is_moved = after.is_some_and(|row| row.owner != domain.owner);
        DomainLoss { domain, addresses, messages, rejected, is_closed, is_moved }
    }

    /// Returns the loss if a source with almost no mail so far would close most or all of its
    /// domains.
    fn idle_source_harm(&self, own: &[&DomainLoss<'_>]) -> Option<(Measure, Share)> {
        let share = sum(own, |tally| Share::of(tally.is_closed));
        let is_emptied =
            share.lost > 0 && !open_domains(self.after).any(|row| self.is_own(self.after, row));
        let is_idle = sum(own, |tally| tally.addresses).total < SIGNIFICANT_COUNT
            || 100 * sum(own, |tally| tally.active_domain_share()).total
                < ACTIVE_PERCENT_MIN * share.total;
        (is_idle && (share.is_significant_majority() || is_emptied))
            .then_some((Measure::Domains, share))
    }

    fn is_own(&self, state: &State, domain: &Domain) -> bool {
        state.sources().source_of(&SourceRow::Domain(domain.name.clone())) == self.source
    }

    fn describe(
        &self,
        DomainLoss { domain, rejected, is_moved, .. }: &DomainLoss<'_>,
    ) -> HarmedDomain {
        let addresses = abbreviated_list(&rejected.keys().map(String::as_str).collect::<Vec<_>>());
        let text = match rejected.values().next() {
            Some(why) => format!("mail to {addresses} would be rejected: {why}"),
            None if *is_moved => "it would go to another customer".to_owned(),
            None => "all its mail would be rejected".to_owned(),
        };
        let aliases = self.before.domains().aliases_of(&domain.name).into_iter().map(str::to_owned);
        HarmedDomain {
            name: domain.name.clone(),
            aliases: aliases.collect(),
            customer: domain.customer.clone(),
            text,
        }
    }
}

/// Returns the first measure by which the domains in `tallies` would lose too much.
fn excessive_loss(tallies: &[&DomainLoss<'_>]) -> Option<(Measure, Share)> {
    let shares = [
        (Measure::Addresses, sum(tallies, |tally| tally.addresses)),
        (Measure::Messages, sum(tallies, |tally| tally.messages)),
        (Measure::ActiveDomains, sum(tallies, |tally| tally.active_domain_share())),
    ];
    shares.into_iter().find(|(_, share)| share.is_excessive())
}

fn sum(tallies: &[&DomainLoss<'_>], share: impl Fn(&DomainLoss<'_>) -> Share) -> Share {
    tallies.iter().map(|tally| share(tally)).fold(Share::default(), Share::plus)
}

/// Returns the domains that accept at least one recipient, excluding aliases.
fn open_domains(state: &State) -> impl Iterator<Item = &Domain> {
    state.domains().iter().filter(|row| row.alias_of().is_none() && accepts_recipients(state, row))
}

fn accepts_recipients(state: &State, domain: &Domain) -> bool {
    domain.options.verify == Verify::Callout
        || state.recipients().list(&domain.name).is_none_or(|list| list.iter().next().is_some())
}
