//! The settings that decide which recipients are listed, and for how long.

use std::time::Duration;

use mxfleet_util::UnixTime;

use super::leaf::{History, RejectionTimes};
use crate::domains::Domains;
use crate::settings::{Settings, blacklist};

/// The fleet's blacklist settings, parsed once instead of at each lookup.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DefaultPolicy {
    policy: Policy,
    unfreeze_after: Duration,
}

impl DefaultPolicy {
    pub(crate) fn of(settings: &Settings) -> Self {
        let threshold = settings.get(blacklist::THRESHOLD);
        Self {
            policy: Policy {
                is_off: false,
                threshold: usize::try_from(threshold).unwrap_or(usize::MAX),
                window: settings.get(blacklist::WINDOW),
                hold: settings.get(blacklist::HOLD),
            },
            unfreeze_after: settings.get(blacklist::UNFREEZE_AFTER),
        }
    }
}

impl Default for DefaultPolicy {
    fn default() -> Self {
        Self::of(&Settings::default())
    }
}

/// The fleet's blacklist settings, with the domains whose options may override them.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Policies<'a> {
    pub(crate) default: DefaultPolicy,
    pub(crate) domains: &'a Domains,
}

impl Policies<'_> {
    /// Returns the blacklist policy of a domain: the fleet's settings, overridden by the domain's
    /// options.
    pub(super) fn for_domain(&self, domain: &str) -> Policy {
        let mut policy = self.default.policy;
        if let Some(own) = self.domains.get(domain).map(|row| &row.options) {
            let threshold = own.blacklist_threshold.and_then(|count| usize::try_from(count).ok());
            policy.is_off = !own.blacklist;
            policy.threshold = threshold.unwrap_or(policy.threshold);
            policy.window = own.blacklist_window.unwrap_or(policy.window);
            policy.hold = own.blacklist_hold.unwrap_or(policy.hold);
        }
        policy
    }

    /// Returns how long a domain stays frozen after the last sign that its server rejects valid
    /// recipients.
    pub(super) fn unfreeze_after(&self) -> Duration {
        self.default.unfreeze_after
    }
}

/// The blacklist settings of a domain.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy {
    /// Whether the blacklist is disabled for the domain, so that rejections do not count.
    pub(super) is_off: bool,
    threshold: usize,
    window: Duration,
    hold: Duration,
}

impl Policy {
    /// Returns when the blacklisting of an address with this history ends or ended.
    ///
    /// An address that was trusted at its last rejection is not listed: its server changed its mind
    /// about a working mailbox, and may do so again.
    pub(super) fn listed_until(&self, history: &History) -> Option<UnixTime> {
        let newest = history.rejected.newest()?;
        let is_listed = self.is_over_threshold(&history.rejected) && !self.trusts(history, newest);
        is_listed.then(|| newest + self.hold)
    }

    /// Returns whether these rejections are enough to blacklist an address that is not trusted.
    pub(super) fn is_over_threshold(&self, rejected: &RejectionTimes) -> bool {
        let ends = rejected.newest().zip(rejected.nth_newest(self.threshold));
        !self.is_off && ends.is_some_and(|(newest, nth)| newest - nth < self.window)
    }

    /// Returns whether an address is trusted, which means that it accepted mail within the window
    /// before `at`.
    pub(super) fn trusts(&self, history: &History, at: UnixTime) -> bool {
        self.trusted_until(history).is_some_and(|until| at < until)
    }

    /// Returns when the trust in an address with this history ends or ended.
    pub(super) fn trusted_until(&self, history: &History) -> Option<UnixTime> {
        history.accepted_at.map(|at| at + self.window)
    }

    /// Returns whether the time of the last accepted mail is missing or old enough to be recorded
    /// again.
    pub(super) fn is_stale(&self, history: &History, now: UnixTime) -> bool {
        history.accepted_at.is_none_or(|at| at + self.window / 4 <= now)
    }

    /// Returns how long a history can affect the blacklist after its newest event.
    pub(super) fn retention(&self) -> Duration {
        self.window.max(self.hold)
    }
}
