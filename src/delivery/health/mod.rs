//! Everything that this host remembers about customers' servers, except when to connect next, which
//! the schedule decides.
//!
//! | File | For each | What | What follows |
//! | --- | --- | --- | --- |
//! | `recipients.rs` | domain | Deliveries, refusals, slow messages | Rule 4, an incident |
//! | `uncounted.rs` | domain | Rejections that do not count | A line in `domain show` |
//! | `unknown.rs` | domain | Results for unknown recipients | Guesses are deferred at RCPT |
//! | `addresses.rs` | address | Failed connections | Another address is tried first |
//! | `workarounds.rs` | name and address | What helped | The next dialog begins with it |
//!
//! The files in the table do no I/O. `mod.rs` has the locks, and `saved.rs` keeps the workarounds
//! across a restart.

mod addresses;
mod recipients;
mod saved;
mod streak;
mod symptom;
mod uncounted;
mod unknown;
mod workarounds;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Failure;
use mxfleet_spool::EntryId;
use mxfleet_state::incidents::{Finding, ServerProblem};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use parking_lot::{Mutex, MutexGuard};
pub use recipients::Observation;
pub use symptom::Symptom;
pub(crate) use symptom::problem_kind;
pub use uncounted::Wording;
pub use workarounds::{ServerName, Workarounds};

use self::addresses::FailedAddresses;
use self::recipients::RecipientHistory;
use self::saved::WorkaroundStore;
use self::streak::{Evidence, Streak};
use self::uncounted::UncountedRejections;
use self::unknown::UnknownResults;
use self::workarounds::WorkaroundCache;
use crate::verdict::{Reason, Verdict};

/// How long the replies of a server are remembered.
const FORGET_AFTER: Duration = days(1);
/// If the wall clock goes back by more than this, it has been set. Smaller steps occur because
/// threads read the clock at slightly different times.
const CLOCK_STEP_MAX: Duration = Duration::from_mins(1);

/// What this host has learned about servers.
#[derive(Debug, Default)]
pub struct ServerHealth {
    /// The history of each domain's server. The map is bounded, because mail is relayed only to
    /// customers' domains.
    domains: Mutex<HashMap<String, DomainHistory>>,
    addresses: Mutex<FailedAddresses>,
    workarounds: Mutex<WorkaroundCache>,
    saved: Option<WorkaroundStore>,
}

#[derive(Debug, Default)]
struct DomainHistory {
    last_at: UnixTime,
    recipients: RecipientHistory,
    uncounted: UncountedRejections,
    unknown: UnknownResults,
}

impl DomainHistory {
    /// Returns whether the clock has been set back since the last reply. A problem that began in
    /// the future would never last long enough to be reported.
    fn is_in_future(&self, now: UnixTime) -> bool {
        self.last_at > now + CLOCK_STEP_MAX
    }
}

impl ServerHealth {
    /// Returns when this host last delivered to a domain, if that is known.
    pub(crate) fn last_delivery_at(&self, domain: &str) -> Option<UnixTime> {
        self.domains.lock().get(domain)?.recipients.accepted_at
    }

    /// Returns the rejection or the reported problem for which mail of a domain waits, even if it
    /// has not lasted long.
    pub(crate) fn obstacle(&self, domain: &str) -> Option<ServerProblem> {
        let domains = self.domains.lock();
        let mut waiting =
            domains.get(domain)?.recipients.streaks().filter(|it| !it.waiting.is_empty());
        waiting.find(|it| it.is_reported || it.evidence >= Evidence::Relay).map(Streak::problem)
    }

    /// Returns the messages that wait because the server of a domain has refused them.
    pub fn refused_messages(&self, domain: &str) -> BTreeSet<EntryId> {
        let domains = self.domains.lock();
        let streaks = domains.get(domain).into_iter().flat_map(|row| row.recipients.streaks());
        streaks.flat_map(|streak| streak.waiting.keys()).map(|(id, _)| *id).collect()
    }

    /// Records how an attempt ended for a recipient, after all servers were tried. Returns whether
    /// the waiting mail of the domain should be retried, because its server accepts mail again.
    pub fn observe(&self, domain: &str, seen: &Observation<'_>, now: UnixTime) -> bool {
        let is_counted = matches!(seen.verdict, Verdict::Fail { reason: Reason::UnknownUser, .. });
        let rejection = seen.verdict.failure().and_then(Failure::rejection_of_recipient);
        self.change(domain, now, |row| {
            if let Some(reply) = rejection.filter(|_| !is_counted) {
                row.uncounted.record(reply, now);
            }
            row.recipients.record(seen, now)
        })
    }

    /// Records how an attempt ended for a recipient that was unknown when its mail was accepted.
    pub(crate) fn observe_unknown(&self, domain: &str, verdict: &Verdict, now: UnixTime) {
        self.change(domain, now, |row| row.unknown.record(verdict, now));
    }

    /// Returns whether the server of a domain has lately rejected most of the unknown recipients;
    /// `None` without enough recent results.
    pub(crate) fn rejects_unknown(&self, domain: &str, now: UnixTime) -> Option<bool> {
        self.domains.lock().get(domain)?.unknown.are_rejected(now)
    }

    /// Returns the most frequent rejections of a domain's recipients that do not count for the
    /// blacklist.
    pub fn uncounted_rejections(&self, domain: &str) -> Vec<Wording> {
        self.domains.lock().get(domain).map(|row| row.uncounted.0.clone()).unwrap_or_default()
    }

    /// Returns when the server of a domain last replied to anything; the epoch if that is not
    /// known.
    pub(crate) fn last_reply_at(&self, domain: &str) -> UnixTime {
        self.domains.lock().get(domain).map_or(UnixTime::EPOCH, |row| row.last_at)
    }

    /// Returns whether the server of a domain has worked recently, or has refused recipients or
    /// been slow for at least `after`. `is_frozen` means that the fleet knows it to reject valid
    /// recipients.
    pub fn finding(
        &self,
        domain: &str,
        is_frozen: bool,
        after: Duration,
        now: UnixTime,
    ) -> Option<Finding> {
        self.domains.lock().get(domain)?.recipients.finding(after, is_frozen, now)
    }

    /// Returns whether the server of a domain refuses recipients or is slow. Its finding may then
    /// change with time alone.
    pub fn has_streak(&self, domain: &str) -> bool {
        self.domains.lock().get(domain).is_some_and(|row| row.recipients.has_streak())
    }

    /// Returns the domains whose servers have replied within `FORGET_AFTER`.
    pub(crate) fn domains(&self) -> Vec<String> {
        self.domains.lock().keys().cloned().collect()
    }

    /// Forgets the refusals that no mail waits for any longer, because it has moved, expired or
    /// been deleted at least `after` ago.
    pub(crate) fn forget_departed(
        &self,
        domain: &str,
        is_queued: impl Fn(EntryId) -> bool,
        after: Duration,
        now: UnixTime,
    ) {
        let mut domains = self.domains.lock();
        for slot in domains.get_mut(domain).into_iter().flat_map(|row| row.recipients.slots()) {
            slot.take_if(|streak| {
                streak.forget_departed(&is_queued, after, now);
                streak.is_over(now)
            });
        }
    }

    /// Forgets that a domain's server has rejected this relay or refused recipients.
    pub fn forget_problem(&self, domain: &str) {
        if let Some(row) = self.domains.lock().get_mut(domain) {
            row.recipients.slots().into_iter().for_each(|slot| *slot = None);
        }
    }

    /// Forgets the history of the domains that `is_meant` selects, because they have another owner
    /// now.
    pub(crate) fn forget(&self, is_meant: impl Fn(&str) -> bool) {
        self.domains.lock().retain(|domain, _| !is_meant(domain));
    }

    /// Forgets the replies that are older than `FORGET_AFTER`.
    pub fn expire(&self, now: UnixTime) {
        let oldest = now - FORGET_AFTER;
        self.domains.lock().retain(|_, row| {
            row.uncounted.forget_before(oldest);
            row.last_at > oldest && !row.is_in_future(now)
        });
    }

    fn change<R>(
        &self,
        domain: &str,
        now: UnixTime,
        change: impl FnOnce(&mut DomainHistory) -> R,
    ) -> R {
        let mut domains = self.domains.lock();
        let row = match domains.get_mut(domain).filter(|row| !row.is_in_future(now)) {
            Some(row) => row,
            None => {
                domains.entry(domain.to_owned()).insert_entry(DomainHistory::default()).into_mut()
            }
        };
        row.last_at = now;
        change(row)
    }

    /// Locks and returns the addresses at which connections have failed.
    pub(super) fn addresses(&self) -> MutexGuard<'_, FailedAddresses> {
        self.addresses.lock()
    }

    /// Returns the workarounds for a server, and until when they are used.
    pub fn workarounds(&self, server: &ServerName, now: Instant) -> Option<(Workarounds, Instant)> {
        self.workarounds.lock().get(server, now)
    }

    /// Remembers and saves the workarounds that have helped with a server.
    pub(super) fn learn(self: &Arc<Self>, server: &ServerName, helped: Workarounds, now: Instant) {
        self.workarounds.lock().learn(server, helped, now);
        self.save(server.clone());
    }

    /// Remembers untried workarounds that may help, for the next attempt.
    pub(super) fn remember_untried(&self, server: &ServerName, untried: Workarounds, now: Instant) {
        self.workarounds.lock().remember_untried(server, untried, now);
    }

    /// Forgets the workarounds for a server, so that it gets the usual dialog again.
    pub(super) fn forget_workarounds(self: &Arc<Self>, server: &ServerName) {
        if self.workarounds.lock().forget(server) {
            self.save(server.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_begins_anew_when_the_clock_is_set_back() {
        let (health, now) = (ServerHealth::default(), UnixTime::EPOCH + days(100));
        let last_delivery = |time| {
            health.change("a.test", time, |row| *row.recipients.accepted_at.get_or_insert(time))
        };
        let ahead = last_delivery(now + days(40));
        assert_eq!(last_delivery(ahead - Duration::from_secs(1)), ahead);
        assert_eq!(last_delivery(now), now);
        health.expire(now - days(1));
        assert_eq!(health.last_reply_at("a.test"), UnixTime::EPOCH);
    }
}
