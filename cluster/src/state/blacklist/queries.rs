//! Queries about the blacklist.

use std::collections::BTreeSet;

use super::guard::Guarded;
use super::leaf::Record;
use super::{
    Blacklist, BlacklistCounts, BlacklistEntry, Exemption, FrozenDomain, Policies,
    RejectedRecipient,
};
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

    /// Whether an address is listed at `now_ms`.
    pub fn is_listed(self, address: &str, now_ms: u64) -> bool {
        self.table.is_listed(self.policies, address, now_ms)
    }

    /// Whether an address has rejections, so that mail accepted for it has to be reported.
    pub fn has_rejections(self, address: &str) -> bool {
        self.last_rejection(address).is_some()
    }

    /// The time of the newest rejection that counts: milliseconds since 1970, UTC.
    pub fn last_rejection(self, address: &str) -> Option<u64> {
        self.table.last_rejection(address)
    }

    /// Whether it matters that mail was accepted for an address without rejections.
    pub fn wants_accepted(self, address: &str, now_ms: u64) -> bool {
        self.table.wants_accepted(self.policies, address, now_ms)
    }

    /// Everything about an address; `None` if there is nothing.
    pub fn entry(self, address: &str, now_ms: u64) -> Option<BlacklistEntry> {
        let history = self.table.history_at(address, now_ms);
        let exemption = self.table.rules.exemption(address, now_ms).cloned();
        if history.is_none() && exemption.is_none() {
            return None;
        }
        let history = history.unwrap_or_default();
        let policy = self.policies.of(domain_of(address));
        Some(BlacklistEntry {
            rejections_ms: history.rejected.as_slice().to_vec(),
            notes: self.table.notes.get(address, &history.rejected),
            listed_until_ms: policy.listed_until(&history).filter(|_| exemption.is_none()),
            trusted_until_ms: policy.trusted_until(&history),
            exemption,
        })
    }

    /// Listed addresses with the end of their listing, in no useful order.
    pub fn listed(self, now_ms: u64) -> impl Iterator<Item = (&'a str, u64)> {
        self.table.records().filter_map(move |record| {
            let until_ms = self.listed_until(&record, now_ms)?;
            Some((record.address, until_ms))
        })
    }

    /// Recipients of these domains (lowercase A-labels) with rejections, in no useful order. Reads
    /// the whole table, unless the domains have none.
    pub fn rejected_in(
        self,
        domains: &'a BTreeSet<&str>,
        now_ms: u64,
    ) -> impl Iterator<Item = RejectedRecipient<'a>> {
        let has_any = domains.iter().any(|domain| self.table.domain_counts(domain).tracked > 0);
        let records = has_any.then(|| self.table.records()).into_iter().flatten();
        records.filter_map(move |record| {
            let rejected = record.history.at(now_ms).rejected;
            let last_ms = rejected.newest()?;
            domains.contains(domain_of(record.address)).then(|| RejectedRecipient {
                address: record.address,
                last_ms,
                times: rejected.as_slice().len(),
                listed_until_ms: self.listed_until(&record, now_ms),
            })
        })
    }

    /// When the listing of an address ends, if it is listed at `now_ms`.
    fn listed_until(self, record: &Record<'_>, now_ms: u64) -> Option<u64> {
        let policy = self.policies.of(domain_of(record.address));
        let until_ms = policy.listed_until(&record.history.at(now_ms))?;
        (now_ms < until_ms && !self.table.is_allowed(record.address, now_ms)).then_some(until_ms)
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
    pub fn allowed(self, now_ms: u64) -> impl Iterator<Item = (&'a str, &'a Exemption)> {
        self.table.rules.exemptions(now_ms)
    }

    /// Domains in which no new recipients are listed, in order.
    pub fn frozen(self, now_ms: u64) -> impl Iterator<Item = FrozenDomain<'a>> {
        self.table.rules.guard.frozen(now_ms, self.policies.thaw_ms())
    }
}

impl Blacklist {
    pub(super) fn is_listed(&self, policies: Policies<'_>, address: &str, now_ms: u64) -> bool {
        let Some(history) = self.history_at(address, now_ms) else { return false };
        let until = policies.of(domain_of(address)).listed_until(&history);
        until.is_some_and(|until| now_ms < until) && !self.is_allowed(address, now_ms)
    }

    pub(super) fn last_rejection(&self, address: &str) -> Option<u64> {
        self.history(address)?.rejected.newest()
    }

    /// Whether an address is never listed.
    pub(in crate::state) fn is_allowed(&self, address: &str, now_ms: u64) -> bool {
        self.rules.exemption(address, now_ms).is_some()
    }

    /// Whether mail was accepted for an address in this time, and nothing rejected since.
    pub(in crate::state) fn accepted_within(
        &self,
        address: &str,
        period_ms: u64,
        now_ms: u64,
    ) -> bool {
        self.history_at(address, now_ms).is_some_and(|history| {
            let accepted_ms = history.accepted_ms.filter(|_| history.rejected.is_empty());
            accepted_ms.is_some_and(|at_ms| now_ms < at_ms.saturating_add(period_ms))
        })
    }

    pub(super) fn counts(&self) -> BlacklistCounts {
        let Guarded { freezes, withheld, corrected } = self.rules.guard.guarded;
        let (tracked, trusted) = (self.total.tracked.into(), self.total.trusted.into());
        let exempt = self.rules.exemption_count();
        BlacklistCounts { tracked, trusted, exempt, freezes, withheld, corrected }
    }
}
