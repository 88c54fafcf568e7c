//! Detects domains whose server rejects valid recipients.
//!
//! A server with a broken directory rejects everybody with a perfect `550 5.1.1`. A healthy server
//! does the same in a dictionary attack, which is most of the traffic. The difference is that the
//! recipients of an attack never accepted mail. A domain is *frozen* when several trusted
//! recipients are rejected within `blacklist.unfreeze_after`: rejections in it do not count, so no
//! new recipients are listed, until there was no sign of trouble for that long.
//!
//! A sign of trouble is the first rejection of a trusted recipient since it accepted mail, so a
//! removed mailbox is one sign, however many messages it gets. While a frozen domain accepts no
//! mail at all, every rejection of a trusted recipient is a sign.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::ADDRESS_BYTES_MAX;
use super::leaf::CLOCK_SKEW;
use crate::table::{Table, save_fields, save_whole};
use crate::{CommandError, CommandResult};

const DOMAINS_MAX: usize = 100_000;
/// The number of rejected trusted recipients that freezes a domain of any size.
const FREEZE_THRESHOLD_MAX: u64 = 10;
/// The number of rejected trusted recipients that freezes a small domain. With fewer than 5 trusted
/// recipients, more than half of them suffice.
const FREEZE_THRESHOLD_SMALL: u64 = 3;
/// The number of trusted recipients for each rejection that it takes to freeze a larger domain,
/// where some mailboxes are removed daily.
const TRUSTED_PER_SIGN: u64 = 100;

/// The state of a frozen domain, in which rejections do not count toward blacklisting.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Freeze {
    since: UnixTime,
    /// The rejections of trusted recipients that froze the domain. `None` means that an operator
    /// froze it, and must also unfreeze it.
    signs: Option<Signs>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Signs {
    count: u64,
    newest: UnixTime,
    /// When the server last accepted mail, if it did since the domain was frozen.
    accepted_at: Option<UnixTime>,
}

/// A domain in which no new recipients are blacklisted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrozenDomain<'a> {
    pub domain: &'a str,
    pub since: UnixTime,
    /// When the domain is unfrozen unless more trusted recipients are rejected, or `None` if an
    /// operator froze it.
    pub until: Option<UnixTime>,
    /// The number of rejections of trusted recipients that caused or extended the freeze, or 0 if
    /// an operator froze the domain.
    pub signs: u64,
}

/// The frozen domains, and the domains that may be frozen soon because their servers have rejected
/// trusted recipients.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct FreezeGuard {
    pub(super) frozen: Arc<BTreeMap<String, Freeze>>,
    /// The times at which trusted recipients were recently rejected, for each domain that is not
    /// frozen.
    pub(super) suspects: Arc<BTreeMap<String, Vec<UnixTime>>>,
    pub(super) guarded: Guarded,
}

impl Table for FreezeGuard {
    save_fields!(frozen, suspects, guarded);
}

/// Cumulative counts of the safeguards against blacklisting valid recipients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Guarded {
    /// How often a domain was frozen automatically.
    pub(super) freezes: u64,
    /// The number of rejections that would have blacklisted a recipient if it were not trusted.
    pub(super) withheld: u64,
    /// The number of recipients that left the blacklist because a callout found them valid again.
    pub(super) corrected: u64,
}

impl Table for Guarded {
    save_whole!();
}

impl Freeze {
    fn until(&self, unfreeze_after: Duration) -> Option<UnixTime> {
        self.signs.as_ref().map(|signs| signs.newest + unfreeze_after)
    }

    fn is_in_effect(&self, at: UnixTime, unfreeze_after: Duration) -> bool {
        // An automatic freeze that starts in the future comes from a wrong clock. It is ignored,
        // since it would last until then.
        let is_started = self.since <= at + CLOCK_SKEW;
        self.until(unfreeze_after).is_none_or(|until| is_started && at < until)
    }
}

impl FreezeGuard {
    pub(super) fn is_frozen(&self, domain: &str, at: UnixTime, unfreeze_after: Duration) -> bool {
        self.frozen.get(domain).is_some_and(|freeze| freeze.is_in_effect(at, unfreeze_after))
    }

    pub(super) fn frozen(
        &self,
        now: UnixTime,
        unfreeze_after: Duration,
    ) -> impl Iterator<Item = FrozenDomain<'_>> {
        let frozen =
            self.frozen.iter().filter(move |(_, freeze)| freeze.is_in_effect(now, unfreeze_after));
        frozen.map(move |(domain, freeze)| FrozenDomain {
            domain,
            since: freeze.since,
            until: freeze.until(unfreeze_after),
            signs: freeze.signs.as_ref().map_or(0, |signs| signs.count),
        })
    }

    /// Records the rejection of a trusted recipient, which may freeze its domain. `is_first` is
    /// true for the first rejection since it accepted mail, and `trusted` is the domain's number of
    /// trusted recipients.
    pub(super) fn record_rejection(
        &mut self,
        domain: &str,
        is_first: bool,
        trusted: u64,
        (at, unfreeze_after): (UnixTime, Duration),
    ) {
        if self.is_frozen(domain, at, unfreeze_after) {
            let freeze = Arc::make_mut(&mut self.frozen).get_mut(domain);
            if let Some(signs) = freeze.and_then(|freeze| freeze.signs.as_mut())
                && (is_first || signs.accepted_at.is_none_or(|at| at < signs.newest))
            {
                signs.count += 1;
                signs.newest = signs.newest.max(at);
            }
        } else if is_first {
            self.suspect(domain, trusted, at, unfreeze_after);
        }
    }

    fn suspect(&mut self, domain: &str, trusted: u64, at: UnixTime, unfreeze_after: Duration) {
        let suspects = Arc::make_mut(&mut self.suspects);
        if suspects.len() >= DOMAINS_MAX && !suspects.contains_key(domain) {
            return;
        }
        let times = suspects.entry(domain.to_owned()).or_default();
        times.retain(|time| at < *time + unfreeze_after);
        times.push(at);
        let count = times.len() as u64;
        if count < freeze_threshold(trusted) {
            return;
        }
        suspects.remove(domain);
        let signs = Signs { count, newest: at, accepted_at: None };
        let freeze = Freeze { since: at, signs: Some(signs) };
        Arc::make_mut(&mut self.frozen).insert(domain.to_owned(), freeze);
        self.guarded.freezes += 1;
    }

    /// Returns whether the domain was frozen automatically and has no accepted mail on record since
    /// the last rejection that extended the freeze.
    pub(super) fn should_record_accepted(
        &self,
        domain: &str,
        now: UnixTime,
        unfreeze_after: Duration,
    ) -> bool {
        let freeze =
            self.frozen.get(domain).filter(|freeze| freeze.is_in_effect(now, unfreeze_after));
        let signs = freeze.and_then(|freeze| freeze.signs.as_ref());
        signs.is_some_and(|signs| signs.accepted_at.is_none_or(|at| at < signs.newest))
    }

    /// Records that the server of a frozen domain has accepted mail, so that repeated rejections no
    /// longer extend the freeze.
    pub(super) fn record_accepted(&mut self, domain: &str, at: UnixTime, unfreeze_after: Duration) {
        if self.should_record_accepted(domain, at, unfreeze_after) {
            let freeze = Arc::make_mut(&mut self.frozen).get_mut(domain);
            if let Some(signs) = freeze.and_then(|freeze| freeze.signs.as_mut()) {
                signs.accepted_at = signs.accepted_at.max(Some(at));
            }
        }
    }

    /// Freezes or unfreezes a domain for an operator. Such a freeze does not expire.
    pub(super) fn set(
        &mut self,
        domain: &str,
        frozen: bool,
        (now, unfreeze_after): (UnixTime, Duration),
    ) -> CommandResult {
        let was_frozen = self.is_frozen(domain, now, unfreeze_after);
        let since = self.frozen.get(domain).filter(|_| was_frozen).map(|f| f.since);
        let table = Arc::make_mut(&mut self.frozen);
        if !frozen {
            table.remove(domain);
            Arc::make_mut(&mut self.suspects).remove(domain);
            return Ok(u64::from(was_frozen));
        }
        if domain.is_empty() || domain.len() > ADDRESS_BYTES_MAX || table.len() >= DOMAINS_MAX {
            return Err(CommandError::invalid("this domain cannot be frozen"));
        }
        let freeze = Freeze { since: since.unwrap_or(now), signs: None };
        let before = table.insert(domain.to_owned(), freeze.clone());
        Ok(u64::from(before != Some(freeze)))
    }

    /// Deletes the expired freezes and suspects.
    pub(super) fn sweep(&mut self, now: UnixTime, unfreeze_after: Duration) {
        if self.frozen.values().any(|freeze| !freeze.is_in_effect(now, unfreeze_after)) {
            Arc::make_mut(&mut self.frozen)
                .retain(|_, freeze| freeze.is_in_effect(now, unfreeze_after));
        }
        let has_expired = |times: &Vec<UnixTime>| {
            times.last().is_none_or(|newest| *newest + unfreeze_after <= now)
        };
        if self.suspects.values().any(has_expired) {
            Arc::make_mut(&mut self.suspects).retain(|_, times| !has_expired(times));
        }
    }
}

/// Returns how many trusted recipients must be rejected to freeze a domain that has `trusted` of
/// them.
fn freeze_threshold(trusted: u64) -> u64 {
    let share = (trusted / TRUSTED_PER_SIGN).clamp(FREEZE_THRESHOLD_SMALL, FREEZE_THRESHOLD_MAX);
    share.min(trusted / 2 + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_signs_grows_with_the_domain() {
        let needed = [1, 2, 3, 4, 50, 399, 400, 999, 1000, 1_000_000].map(freeze_threshold);
        assert_eq!(needed, [1, 2, 2, 3, 3, 3, 4, 9, 10, 10]);
    }
}
