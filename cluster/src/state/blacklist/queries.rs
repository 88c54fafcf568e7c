//! Queries about the blacklist.

use std::collections::BTreeSet;
use std::time::Duration;

use super::guard::Guarded;
use super::leaf::Record;
use super::{
    Blacklist, BlacklistCounts, BlacklistEntry, Exemption, FrozenDomain, Policies,
    RejectedRecipient,
};
use crate::clocks::UnixTime;
use crate::state::{HostId, domain_of};

/// The blacklist with the settings in force. Addresses have the form that [`super::RecipientEvent`]
/// describes.
#[derive(Debug, Clone, Copy)]
pub struct BlacklistView<'a> {
    pub(in crate::state) table: &'a Blacklist,
    pub(in crate::state) policies: Policies<'a>,
}

impl<'a> BlacklistView<'a> {
    /// The incarnation and the sequence number of a node's last report. Reports with lower ones are
    /// ignored.
    pub fn last_report(&self, node: HostId) -> Option<(u64, u64)> {
        self.table.rules.last_report(node)
    }

    /// Whether an address is listed at `now`.
    pub fn is_listed(self, address: &str, now: UnixTime) -> bool {
        self.table.is_listed(self.policies, address, now)
    }

    /// Whether an address has rejections, so that mail accepted for it has to be reported.
    pub fn has_rejections(self, address: &str) -> bool {
        self.last_rejection(address).is_some()
    }

    /// The time of the newest rejection that counts.
    pub fn last_rejection(self, address: &str) -> Option<UnixTime> {
        self.table.last_rejection(address)
    }

    /// Whether it matters that mail was accepted for an address without rejections.
    pub fn wants_accepted(self, address: &str, now: UnixTime) -> bool {
        self.table.wants_accepted(self.policies, address, now)
    }

    /// Everything about an address; `None` if there is nothing.
    pub fn entry(self, address: &str, now: UnixTime) -> Option<BlacklistEntry> {
        let history = self.table.history_at(address, now);
        let exemption = self.table.rules.exemption(address, now).cloned();
        if history.is_none() && exemption.is_none() {
            return None;
        }
        let history = history.unwrap_or_default();
        let policy = self.policies.of(domain_of(address));
        Some(BlacklistEntry {
            rejections: history.rejected.as_slice().to_vec(),
            notes: self.table.notes.get(address, &history.rejected),
            listed_until: policy.listed_until(&history).filter(|_| exemption.is_none()),
            trusted_until: policy.trusted_until(&history),
            exemption,
        })
    }

    /// Listed addresses with the end of their listing, in no useful order.
    pub fn listed(self, now: UnixTime) -> impl Iterator<Item = (&'a str, UnixTime)> {
        self.table.records().filter_map(move |record| {
            let until = self.listed_until(&record, now)?;
            Some((record.address, until))
        })
    }

    /// Recipients of these domains (lowercase A-labels) with rejections, in no useful order. Reads
    /// the whole table, unless the domains have none.
    pub fn rejected_in(
        self,
        domains: &'a BTreeSet<&str>,
        now: UnixTime,
    ) -> impl Iterator<Item = RejectedRecipient<'a>> {
        let has_any = domains.iter().any(|domain| self.table.domain_counts(domain).tracked > 0);
        let records = has_any.then(|| self.table.records()).into_iter().flatten();
        records.filter_map(move |record| {
            let rejected = record.history.at(now).rejected;
            let last_at = rejected.newest()?;
            domains.contains(domain_of(record.address)).then(|| RejectedRecipient {
                address: record.address,
                last_at,
                times: rejected.as_slice().len(),
                listed_until: self.listed_until(&record, now),
            })
        })
    }

    /// When the listing of an address ends, if it is listed at `now`.
    fn listed_until(self, record: &Record<'_>, now: UnixTime) -> Option<UnixTime> {
        let policy = self.policies.of(domain_of(record.address));
        let until = policy.listed_until(&record.history.at(now))?;
        (now < until && !self.table.is_allowed(record.address, now)).then_some(until)
    }

    /// Whether a domain has recipients that accepted mail recently, and so can be frozen.
    pub fn has_trusted(self, domain: &str) -> bool {
        self.table.domain_counts(domain).trusted > 0
    }

    /// The size of the table, and what happened so far.
    pub fn counts(self) -> BlacklistCounts {
        self.table.counts()
    }

    /// Addresses that are never listed, in order.
    pub fn allowed(self, now: UnixTime) -> impl Iterator<Item = (&'a str, &'a Exemption)> {
        self.table.rules.exemptions(now)
    }

    /// Domains in which no new recipients are listed, in order.
    pub fn frozen(self, now: UnixTime) -> impl Iterator<Item = FrozenDomain<'a>> {
        self.table.rules.guard.frozen(now, self.policies.unfreeze_after())
    }
}

impl Blacklist {
    pub(super) fn is_listed(&self, policies: Policies<'_>, address: &str, now: UnixTime) -> bool {
        let Some(history) = self.history_at(address, now) else { return false };
        let until = policies.of(domain_of(address)).listed_until(&history);
        until.is_some_and(|until| now < until) && !self.is_allowed(address, now)
    }

    pub(super) fn last_rejection(&self, address: &str) -> Option<UnixTime> {
        self.history(address)?.rejected.newest()
    }

    /// Whether an address is never listed.
    pub(in crate::state) fn is_allowed(&self, address: &str, now: UnixTime) -> bool {
        self.rules.exemption(address, now).is_some()
    }

    /// Whether mail was accepted for an address in this time, and nothing rejected since.
    pub(in crate::state) fn accepted_within(
        &self,
        address: &str,
        period: Duration,
        now: UnixTime,
    ) -> bool {
        self.history_at(address, now).is_some_and(|history| {
            let accepted_at = history.accepted_at.filter(|_| history.rejected.is_empty());
            accepted_at.is_some_and(|at| now < at + period)
        })
    }

    pub(super) fn counts(&self) -> BlacklistCounts {
        let Guarded { freezes, withheld, corrected } = self.rules.guard.guarded;
        let (tracked, trusted) = (self.total.tracked.into(), self.total.trusted.into());
        let exempt = self.rules.exemption_count();
        BlacklistCounts { tracked, trusted, exempt, freezes, withheld, corrected }
    }
}
