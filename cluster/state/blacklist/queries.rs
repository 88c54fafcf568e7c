//! Queries about the blacklist.

use std::collections::BTreeSet;
use std::time::Duration;

use mxfleet_util::UnixTime;

use super::guard::Guarded;
use super::leaf::AddressHistory;
use super::{
    Blacklist, BlacklistCounts, BlacklistEntry, Exemption, FrozenDomain, Policies,
    RejectedRecipient, RejectionNote,
};
use crate::{State, domain_of};

/// The blacklist with the settings in force. Addresses have the form that [`super::RecipientEvent`]
/// describes.
#[derive(Debug, Clone, Copy)]
pub struct BlacklistView<'a> {
    pub(crate) table: &'a Blacklist,
    pub(crate) policies: Policies<'a>,
}

impl<'a> BlacklistView<'a> {
    /// Returns whether an address is blacklisted at `now`.
    pub fn is_listed(self, address: &str, now: UnixTime) -> bool {
        self.table.is_listed(self.policies, address, now)
    }

    /// Returns whether an address has rejections, so that mail accepted for it must be reported.
    pub fn has_rejections(self, address: &str) -> bool {
        self.last_rejection(address).is_some()
    }

    /// Returns the time of the newest recorded rejection of `address`.
    pub fn last_rejection(self, address: &str) -> Option<UnixTime> {
        self.table.last_rejection(address)
    }

    /// Returns whether accepted mail for an address without rejections is worth recording, because
    /// it would renew trust or affect a frozen domain.
    pub fn should_record_accepted(self, address: &str, now: UnixTime) -> bool {
        self.table.should_record_accepted(self.policies, address, now)
    }

    /// Returns the record of an address, or `None` if the blacklist knows nothing about it.
    pub fn entry(self, address: &str, now: UnixTime) -> Option<BlacklistEntry> {
        let history = self.table.history_at(address, now);
        let exemption = self.table.rules.exemption(address, now).cloned();
        if history.is_none() && exemption.is_none() {
            return None;
        }
        let history = history.unwrap_or_default();
        let policy = self.policies.for_domain(domain_of(address));
        Some(BlacklistEntry {
            rejections: history.rejected.as_slice().to_vec(),
            listed_until: policy.listed_until(&history).filter(|_| exemption.is_none()),
            trusted_until: policy.trusted_until(&history),
            exemption,
        })
    }

    /// Returns the replies that are still stored for the rejections of an address, oldest first.
    /// This reads all replies, so it is too slow for the way of a message.
    pub fn notes(self, address: &str, now: UnixTime) -> Vec<RejectionNote> {
        let history = self.table.history_at(address, now).unwrap_or_default();
        self.table.notes.get(address, &history.rejected)
    }

    /// Returns the blacklisted addresses with the end of each listing, in no particular order.
    pub fn listed(self, now: UnixTime) -> impl Iterator<Item = (&'a str, UnixTime)> {
        self.table.records().filter_map(move |record| {
            let until = self.listed_until(&record, now)?;
            Some((record.address, until))
        })
    }

    /// Returns the recipients with rejections in `domains` (lowercase A-labels), in no particular
    /// order. This reads the whole table, unless the domains have no such recipients.
    pub fn rejected_in(
        self,
        domains: BTreeSet<&'a str>,
        now: UnixTime,
    ) -> impl Iterator<Item = RejectedRecipient<'a>> {
        let has_any = domains.iter().any(|domain| self.table.domain_counts(domain).tracked > 0);
        let records = has_any.then(|| self.table.records()).into_iter().flatten();
        let records = records.filter(move |record| domains.contains(domain_of(record.address)));
        records.filter_map(move |record| self.rejected_recipient(&record, now))
    }

    /// Returns the recipients with rejections in all domains, in no particular order.
    pub fn rejected(self, now: UnixTime) -> impl Iterator<Item = RejectedRecipient<'a>> {
        self.table.records().filter_map(move |record| self.rejected_recipient(&record, now))
    }

    fn rejected_recipient(
        self,
        record: &AddressHistory<'a>,
        now: UnixTime,
    ) -> Option<RejectedRecipient<'a>> {
        let rejected = record.history.valid_at(now).rejected;
        Some(RejectedRecipient {
            address: record.address,
            last_at: rejected.newest()?,
            times: rejected.as_slice().len(),
            listed_until: self.listed_until(record, now),
        })
    }

    /// Returns when the listing of an address ends, if it is blacklisted at `now`.
    fn listed_until(self, record: &AddressHistory<'_>, now: UnixTime) -> Option<UnixTime> {
        let policy = self.policies.for_domain(domain_of(record.address));
        let until = policy.listed_until(&record.history.valid_at(now))?;
        (now < until && !self.table.is_allowed(record.address, now)).then_some(until)
    }

    /// Returns whether a domain has recipients that accepted mail recently, and so can be frozen
    /// automatically.
    pub fn has_trusted(self, domain: &str) -> bool {
        self.table.domain_counts(domain).trusted > 0
    }

    /// Returns the size of the blacklist, and cumulative counts of its safeguards.
    pub fn counts(self) -> BlacklistCounts {
        self.table.counts()
    }

    /// Returns the addresses that are exempt from blacklisting, in sorted order.
    pub fn allowed(self, now: UnixTime) -> impl Iterator<Item = (&'a str, &'a Exemption)> {
        self.table.rules.exemptions(now)
    }

    /// Returns the domains in which no new recipients are blacklisted, in order of name.
    pub fn frozen(self, now: UnixTime) -> impl Iterator<Item = FrozenDomain<'a>> {
        self.table.rules.guard.frozen(now, self.policies.unfreeze_after())
    }
}

impl Blacklist {
    pub(super) fn is_listed(&self, policies: Policies<'_>, address: &str, now: UnixTime) -> bool {
        let Some(history) = self.history_at(address, now) else { return false };
        let until = policies.for_domain(domain_of(address)).listed_until(&history);
        until.is_some_and(|until| now < until) && !self.is_allowed(address, now)
    }

    pub(super) fn last_rejection(&self, address: &str) -> Option<UnixTime> {
        self.history(address)?.rejected.newest()
    }

    /// Returns whether an address is exempt from blacklisting at `now`.
    pub(crate) fn is_allowed(&self, address: &str, now: UnixTime) -> bool {
        self.rules.exemption(address, now).is_some()
    }

    /// Returns whether mail was accepted for an address within the last `period`, and none was
    /// rejected since.
    pub(crate) fn accepted_within(&self, address: &str, period: Duration, now: UnixTime) -> bool {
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

impl State {
    pub(crate) fn blacklist_mut(&mut self) -> (Policies<'_>, &mut Blacklist) {
        let policies = Policies { default: self.default_policy, domains: &self.domains };
        (policies, &mut self.blacklist)
    }

    /// Returns the recipients that are refused because their servers rejected them too often.
    pub fn blacklist(&self) -> BlacklistView<'_> {
        let policies = Policies { default: self.default_policy, domains: &self.domains };
        BlacklistView { table: &self.blacklist, policies }
    }
}
