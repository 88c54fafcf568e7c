//! Everything that this host remembers about customers' servers, except when to connect next, which
//! the schedule decides.
//!
//! | File | For each | What | What follows |
//! | --- | --- | --- | --- |
//! | `outcomes.rs` | domain | Deliveries, refusals, slow messages | Rule 4, an incident |
//! | `uncounted.rs` | domain | Rejections that do not count | A line in `domain show` |
//! | `unknown.rs` | domain | Results for unknown recipients | Guesses are deferred at RCPT |
//! | `addresses.rs` | address | Failed connections | Another address is tried first |
//! | `workarounds.rs` | name and address | What helped | The next dialog begins with it |
//!
//! A domain is keyed by its [`Period`], so its next owner begins without a history.
//!
//! The files in the table do no I/O. `mod.rs` has the locks, and `saved.rs` keeps the workarounds
//! across a restart.

mod addresses;
mod outcomes;
mod saved;
mod streak;
mod symptom;
mod uncounted;
mod unknown;
mod workarounds;

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Failure;
use mxfleet_spool::EntryId;
use mxfleet_state::domains::Period;
use mxfleet_state::incidents::{Finding, ServerProblem};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
pub(crate) use outcomes::{MAILBOXES_ENOUGH, is_blocked};
pub use outcomes::{Observation, Standing};
use parking_lot::{Mutex, MutexGuard};
pub use symptom::Symptom;
pub(crate) use symptom::problem_kind;
pub use uncounted::Wording;
pub use workarounds::{ServerName, Workarounds};

use self::addresses::FailedAddresses;
use self::outcomes::Outcomes;
use self::saved::WorkaroundStore;
use self::streak::Streak;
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
    domains: Mutex<HashMap<Period, DomainHistory>>,
    addresses: Mutex<FailedAddresses>,
    workarounds: Mutex<WorkaroundCache>,
    saved: Option<WorkaroundStore>,
}

#[derive(Debug, Default)]
struct DomainHistory {
    last_at: UnixTime,
    /// What the server did before this time shows nothing about it now.
    reset_at: UnixTime,
    /// When the last incident began, or the first of the rejections that opened it.
    failing_since: Option<UnixTime>,
    outcomes: Outcomes,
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

/// Returns a hash that is the same on all hosts with this program.
fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

impl ServerHealth {
    /// Returns when this host last delivered to a domain, if that is known.
    pub fn last_delivery_at(&self, domain: &Period) -> Option<UnixTime> {
        self.read(domain, |row| row.outcomes.accepted_at)
    }

    /// Returns the problem for which mail of a domain waits. A deferral must have lasted for `after`,
    /// but a rejection counts at once.
    pub(crate) fn obstacle(&self, domain: &Period, after: Duration) -> Option<ServerProblem> {
        self.read(domain, |row| {
            let mut streaks = row.outcomes.streaks().filter(|it| it.waiting().next().is_some());
            streaks.find_map(|it| it.problem(after, row.last_at + after))
        })
    }

    /// Returns the messages that wait because the server of a domain has refused them.
    pub fn refused_messages(&self, domain: &Period) -> BTreeSet<EntryId> {
        self.read(domain, |row| row.outcomes.streaks().flat_map(Streak::waiting).collect())
    }

    /// Records how an attempt ended for a recipient, after all servers were tried. Returns whether
    /// the waiting mail of the domain should be retried, because its server accepts mail again.
    pub fn observe(&self, domain: &Period, seen: &Observation<'_>, now: UnixTime) -> bool {
        let is_counted = matches!(seen.verdict, Verdict::Fail { reason: Reason::UnknownUser, .. });
        let rejection = seen.verdict.failure().and_then(Failure::rejection_of_recipient);
        self.change(domain, now, |row| {
            if let Some(reply) = rejection.filter(|_| !is_counted) {
                row.uncounted.record(reply, now);
            }
            if !seen.is_known {
                row.unknown.record(seen.verdict, now);
            }
            row.outcomes.record(seen, now)
        })
    }

    /// Returns whether the server of a domain has lately rejected most of the unknown recipients;
    /// `None` without enough recent results.
    pub(crate) fn rejects_unknown(&self, domain: &Period, now: UnixTime) -> Option<bool> {
        self.read(domain, |row| row.unknown.are_rejected(now))
    }

    /// Returns the most frequent rejections of a domain's recipients that do not count for the
    /// blacklist.
    pub fn uncounted_rejections(&self, domain: &Period) -> Vec<Wording> {
        self.read(domain, |row| row.uncounted.0.clone())
    }

    /// Returns when the server of a domain last replied to anything; the epoch if that is not
    /// known.
    pub(crate) fn last_reply_at(&self, domain: &Period) -> UnixTime {
        self.read(domain, |row| row.last_at)
    }

    /// Returns whether the server of a domain has worked recently, or has refused mail or been slow
    /// for at least `after`. Waiting mail counts while `is_queued` finds it.
    pub fn finding(
        &self,
        domain: &Period,
        is_queued: impl Fn(EntryId) -> bool,
        after: Duration,
        now: UnixTime,
    ) -> Option<Finding> {
        let mut domains = self.domains.lock();
        let outcomes = &mut domains.get_mut(domain)?.outcomes;
        outcomes.prune(is_queued, after, now);
        outcomes.finding(after, now)
    }

    /// Returns whether the finding about a domain may change with time alone.
    pub fn is_undecided(&self, domain: &Period) -> bool {
        self.read(domain, |row| row.outcomes.is_undecided())
    }

    /// Returns the domains whose servers have replied within `FORGET_AFTER`.
    pub(crate) fn domains(&self) -> Vec<Period> {
        self.domains.lock().keys().cloned().collect()
    }

    /// Disregards how the server of a domain has failed until `now`, because it may be repaired.
    pub fn reset(&self, domain: &Period, now: UnixTime) {
        self.change(domain, now, |row| {
            row.reset_at = now;
            row.outcomes.streaks_mut().into_iter().for_each(|it| *it = Streak::default());
        });
    }

    /// Notes that an incident has begun at `since`. It takes several rejections to open one, and
    /// those belong to it, too.
    pub fn begin_incident(&self, domain: &Period, since: UnixTime) {
        if let Some(row) = self.domains.lock().get_mut(domain) {
            let failed = row.outcomes.streaks().filter_map(Streak::first_failure_at);
            row.failing_since = failed.chain([since]).min();
        }
    }

    /// Returns since when mail has failed on this host because of a domain's last incident.
    pub fn failing_since(&self, domain: &Period) -> Option<UnixTime> {
        self.read(domain, |row| row.failing_since)
    }

    /// Returns the time of the last [`Self::reset`] of a domain, or the epoch.
    pub(crate) fn reset_at(&self, domain: &Period) -> UnixTime {
        self.read(domain, |row| row.reset_at)
    }

    /// Forgets the replies that are older than `FORGET_AFTER`.
    pub fn expire(&self, now: UnixTime) {
        let oldest = now - FORGET_AFTER;
        self.domains.lock().retain(|_, row| {
            row.uncounted.forget_before(oldest);
            row.last_at > oldest && !row.is_in_future(now)
        });
    }

    fn read<R: Default>(&self, domain: &Period, read: impl FnOnce(&DomainHistory) -> R) -> R {
        self.domains.lock().get(domain).map(read).unwrap_or_default()
    }

    fn change<R>(
        &self,
        domain: &Period,
        now: UnixTime,
        change: impl FnOnce(&mut DomainHistory) -> R,
    ) -> R {
        let mut domains = self.domains.lock();
        let row = domains.entry(domain.clone()).or_default();
        if row.is_in_future(now) {
            *row = DomainHistory::default();
        }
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

    /// Forgets the workarounds for a server, so that it gets the usual dialog again.
    pub(super) fn forget_workarounds(self: &Arc<Self>, server: &ServerName) {
        if self.workarounds.lock().forget(server) {
            self.save(server.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_state::Route;
    use mxfleet_state::domains::Domain;

    use super::*;

    #[test]
    fn a_history_begins_anew_when_the_clock_is_set_back() {
        let (health, now) = (ServerHealth::default(), UnixTime::EPOCH + days(100));
        let domain = Domain::new("a.test", "acme", Route::Mx).period();
        let last_delivery = |time| {
            health.change(&domain, time, |row| *row.outcomes.accepted_at.get_or_insert(time))
        };
        let ahead = last_delivery(now + days(40));
        assert_eq!(last_delivery(ahead - Duration::from_secs(1)), ahead);
        assert_eq!(last_delivery(now), now);
        health.expire(now - days(1));
        assert_eq!(health.last_reply_at(&domain), UnixTime::EPOCH);
    }
}
