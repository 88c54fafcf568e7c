//! The settings that decide which recipients are listed, and for how long.

use super::leaf::{History, Times};
use crate::duration::millis;
use crate::state::domains::Domains;
use crate::state::settings::{Settings, blacklist};

/// The fleet's settings, parsed once instead of at each lookup.
#[derive(Debug, Clone, Copy)]
pub(in crate::state) struct DefaultPolicy {
    policy: Policy,
    thaw_ms: u64,
}

impl DefaultPolicy {
    pub(in crate::state) fn of(settings: &Settings) -> Self {
        let threshold = settings.get(blacklist::THRESHOLD);
        Self {
            policy: Policy {
                is_off: false,
                threshold: usize::try_from(threshold).unwrap_or(usize::MAX),
                window_ms: settings.ms(blacklist::WINDOW),
                hold_ms: settings.ms(blacklist::HOLD),
            },
            thaw_ms: settings.ms(blacklist::UNFREEZE_AFTER),
        }
    }
}

impl Default for DefaultPolicy {
    fn default() -> Self {
        Self::of(&Settings::default())
    }
}

/// The fleet's settings, and those of single domains.
#[derive(Debug, Clone, Copy)]
pub(in crate::state) struct Policies<'a> {
    pub(in crate::state) default: DefaultPolicy,
    pub(in crate::state) domains: &'a Domains,
}

impl Policies<'_> {
    /// The policy for a domain.
    pub(super) fn of(&self, domain: &str) -> Policy {
        let mut policy = self.default.policy;
        if let Some(own) = self.domains.get(domain).map(|row| &row.options) {
            let threshold = own.blacklist_threshold.and_then(|count| usize::try_from(count).ok());
            policy.is_off = !own.blacklist;
            policy.threshold = threshold.unwrap_or(policy.threshold);
            policy.window_ms = own.blacklist_window.map_or(policy.window_ms, millis);
            policy.hold_ms = own.blacklist_hold.map_or(policy.hold_ms, millis);
        }
        policy
    }

    /// How long a frozen domain must be without signs of trouble to be unfrozen.
    pub(super) fn thaw_ms(&self) -> u64 {
        self.default.thaw_ms
    }
}

/// The blacklist settings of a domain.
#[derive(Debug, Clone, Copy)]
pub(super) struct Policy {
    /// Rejections do not count, and no recipient is listed.
    pub(super) is_off: bool,
    threshold: usize,
    window_ms: u64,
    hold_ms: u64,
}

impl Policy {
    /// When the listing of an address with this history ends or ended.
    ///
    /// An address that was trusted at its last rejection is not listed: its server changed its mind
    /// about a working mailbox, and may do so again.
    pub(super) fn listed_until(&self, history: &History) -> Option<u64> {
        let newest = history.rejected.newest()?;
        let is_listed = self.is_over_threshold(&history.rejected) && !self.trusts(history, newest);
        is_listed.then(|| newest.saturating_add(self.hold_ms))
    }

    /// Whether these rejections list an address that is not trusted.
    pub(super) fn is_over_threshold(&self, rejected: &Times) -> bool {
        let ends = rejected.newest().zip(rejected.nth_newest(self.threshold));
        !self.is_off && ends.is_some_and(|(newest, nth)| newest - nth < self.window_ms)
    }

    /// Whether an address is trusted: it accepted mail within the window before `at_ms`.
    pub(super) fn trusts(&self, history: &History, at_ms: u64) -> bool {
        self.trusted_until(history).is_some_and(|until| at_ms < until)
    }

    /// When the trust in an address with this history ends or ended.
    pub(super) fn trusted_until(&self, history: &History) -> Option<u64> {
        history.accepted_ms.map(|at_ms| at_ms.saturating_add(self.window_ms))
    }

    /// Whether accepted mail should be recorded again: the last record is missing or old.
    pub(super) fn is_stale(&self, history: &History, now_ms: u64) -> bool {
        history.accepted_ms.is_none_or(|at_ms| at_ms.saturating_add(self.window_ms / 4) <= now_ms)
    }

    /// How long a history may matter.
    pub(super) fn keep_ms(&self) -> u64 {
        self.window_ms.max(self.hold_ms)
    }
}
