//! Applies the replies of customers' servers to the blacklist.

use mxfleet_util::UnixTime;

use super::leaf::{CLOCK_SKEW, History, RejectionTimes};
use super::{Blacklist, MessageKey, Policies, RecipientEvent, is_address, local_part};
use crate::domains::address_of_key;
use crate::{CommandError, CommandResult, HostId, domain_of};

/// The maximum number of trusted addresses in one domain. Without it, a server that accepts any
/// address could fill the table.
pub(super) const TRUSTED_MAX: u64 = 200_000;
const EVENTS_MAX: usize = 5_000;

/// Returns whether a recipient key stands for a postmaster, who is never blacklisted (RFC 5321
/// section 4.5.1).
fn is_postmaster(key: &str) -> bool {
    local_part(&address_of_key(key)) == "postmaster"
}

impl Blacklist {
    /// Applies a node's report, unless it was applied before. The outcome is the number of events
    /// that counted.
    pub(super) fn report(
        &mut self,
        policies: Policies<'_>,
        now: UnixTime,
        (node, id): (HostId, u128),
        events: &[RecipientEvent],
    ) -> CommandResult {
        if events.len() > EVENTS_MAX {
            return Err(CommandError::invalid("a report has at most 5000 events"));
        }
        if !self.rules.record_if_new(node, id) {
            return Ok(0);
        }
        // A late bounce names no owner, so the age of its message decides. An end of ownership in
        // the future comes from a wrong clock.
        let is_of_earlier_period = |address: &str, message: &MessageKey| {
            let ended_at = policies.domains.former.ended_at(domain_of(address));
            UnixTime::from_us(message.accepted_us) < ended_at && ended_at <= now
        };
        let mut counted = 0;
        for event in events {
            counted += u64::from(match event {
                RecipientEvent::Rejected { address, at, message, .. }
                    if self.has_counted(node, address, *message)
                        || is_of_earlier_period(address, message) =>
                {
                    false
                }
                RecipientEvent::Rejected { address, at, reply, message, .. } => {
                    let at = (*at).min(now);
                    let count = self.count_rejection(policies, address, (at, now));
                    if let Some(count) = count {
                        self.notes.add(address, count == 1, (node, at, reply), *message);
                    }
                    count.is_some()
                }
                RecipientEvent::Accepted { address, .. } => self.accept(policies, address, now),
            });
        }
        Ok(counted)
    }

    /// Returns whether this rejection was reported before. That happens if a host crashes or is
    /// lost before it records that the message failed, so that the message is delivered again.
    fn has_counted(&self, node: HostId, address: &str, message: MessageKey) -> bool {
        let Some(last_at) = self.last_rejection(address) else { return false };
        // Searching the replies is slow, so it is skipped for the usual message, which the
        // reporting node has accepted long after the last rejection of the address.
        let accepted_at = UnixTime::from_us(message.accepted_us);
        let is_possible = message.node != node || accepted_at <= last_at + CLOCK_SKEW;
        is_possible && self.notes.has(address, message)
    }

    /// Records a rejection, and returns how many rejections of the address count now. Returns
    /// `None` if the rejection is ignored.
    fn count_rejection(
        &mut self,
        policies: Policies<'_>,
        address: &str,
        (at, now): (UnixTime, UnixTime),
    ) -> Option<usize> {
        let domain = domain_of(address);
        let (policy, unfreeze_after) = (policies.for_domain(domain), policies.unfreeze_after());
        if policy.is_off || !is_address(address) || is_postmaster(address) {
            return None;
        }
        // A rejection during an exemption must not list the address afterwards.
        if self.is_allowed(address, at) {
            return None;
        }
        let recorded = self.history(address).unwrap_or_default();
        let before = recorded.valid_at(now);
        let mut history = before;
        match policy.listed_until(&before) {
            Some(until) if at < until => return None,
            Some(_) => history.rejected = RejectionTimes::one(at),
            None => history.rejected.insert(at),
        }
        let is_frozen = self.rules.guard.is_frozen(domain, at, unfreeze_after);
        if policy.trusts(&before, at) {
            let is_first = before.rejected.newest() < before.accepted_at;
            let trusted = self.domain_counts(domain).trusted.into();
            self.rules.guard.record_rejection(domain, is_first, trusted, (at, unfreeze_after));
            // In a frozen domain only the first rejection is kept, because more would blacklist the
            // address when its trust ends.
            if is_frozen && !is_first {
                return None;
            }
            let is_withheld = policy.is_over_threshold(&history.rejected);
            self.rules.guard.guarded.withheld += u64::from(is_withheld);
        } else if is_frozen {
            return None;
        }
        self.put(address, &recorded, &history);
        Some(history.rejected.as_slice().len())
    }

    /// Clears the rejections of an address whose server has accepted mail for it, and returns
    /// whether there were any. Trust is renewed only if the address had it before, since its server
    /// gives inconsistent answers.
    fn accept(&mut self, policies: Policies<'_>, address: &str, now: UnixTime) -> bool {
        self.rules.guard.record_accepted(domain_of(address), now, policies.unfreeze_after());
        let Some(before) = self.history(address) else { return false };
        let accepted_at = before.accepted_at.map(|_| now);
        self.put(address, &before, &History { rejected: RejectionTimes::default(), accepted_at });
        !before.rejected.is_empty()
    }

    /// Records that the server has accepted mail for an address without rejections, which makes the
    /// address trusted.
    pub(crate) fn record_accepted(
        &mut self,
        policies: Policies<'_>,
        address: &str,
        at: UnixTime,
        now: UnixTime,
    ) {
        if !is_address(address) || !self.should_record_accepted(policies, address, now) {
            return;
        }
        let (domain, at) = (domain_of(address), at.min(now));
        self.rules.guard.record_accepted(domain, at, policies.unfreeze_after());
        let before = self.history(address).unwrap_or_default();
        if before.accepted_at.is_some() || self.has_room_for_trusted(domain) {
            let accepted_at = before.valid_at(now).accepted_at.max(Some(at));
            self.put(address, &before, &History { accepted_at, ..before });
        }
    }

    /// Returns whether accepted mail for an address without rejections is worth recording, because
    /// it would renew trust or affect a frozen domain.
    pub(super) fn should_record_accepted(
        &self,
        policies: Policies<'_>,
        address: &str,
        now: UnixTime,
    ) -> bool {
        let domain = domain_of(address);
        let policy = policies.for_domain(domain);
        let history = self.history_at(address, now).unwrap_or_default();
        let may_be_trusted = history.accepted_at.is_some() || self.has_room_for_trusted(domain);
        !policy.is_off
            && (policy.is_stale(&history, now) && may_be_trusted
                || self.rules.guard.should_record_accepted(domain, now, policies.unfreeze_after()))
    }

    fn has_room_for_trusted(&self, domain: &str) -> bool {
        u64::from(self.domain_counts(domain).trusted) < TRUSTED_MAX
    }

    /// Takes an address off the blacklist because a callout at `at` found it valid, unless it was
    /// rejected again after that.
    pub(crate) fn correct(
        &mut self,
        policies: Policies<'_>,
        address: &str,
        at: UnixTime,
        now: UnixTime,
    ) {
        let newest = self.history_at(address, now).and_then(|known| known.rejected.newest());
        let is_later = newest.is_some_and(|newest| newest <= at + CLOCK_SKEW);
        if is_later && self.is_listed(policies, address, now) && self.clear(address) {
            self.rules.guard.guarded.corrected += 1;
        }
    }
}
