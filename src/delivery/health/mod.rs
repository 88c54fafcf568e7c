//! Everything that this host remembers about customers' servers, except when to connect next, which
//! the schedule decides.
//!
//! | File | For each | What | What follows |
//! | --- | --- | --- | --- |
//! | `relay.rs` | domain | Accepted and rejected senders | Rule 8, an incident |
//! | `recipients.rs` | domain | Refused recipients, slow messages | An incident |
//! | `uncounted.rs` | domain | Rejections that do not count | A line in `domain show` |
//! | `unknown.rs` | domain | Results for unknown recipients | Guesses are deferred at RCPT |
//! | `addresses.rs` | address | Failed connections | Another address is tried first |
//! | `workarounds.rs` | name and address | What helped | The next dialog begins with it |
//!
//! The files in the table do no I/O. `mod.rs` has the locks, and `saved.rs` keeps the workarounds
//! across a restart.

mod addresses;
mod recipients;
mod relay;
mod saved;
mod streak;
mod uncounted;
mod unknown;
mod workarounds;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Address, Failure};
use mxfleet_cluster::duration::days;
use mxfleet_cluster::{Finding, ServerProblem, UnixTime};
use mxfleet_spool::EntryId;
use parking_lot::{Mutex, MutexGuard};

use self::addresses::FailedAddresses;
use self::recipients::RecipientHistory;
pub(crate) use self::relay::RejectionContext;
use self::relay::RelayHistory;
use self::saved::WorkaroundStore;
use self::uncounted::UncountedRejections;
use self::unknown::UnknownResults;
use self::workarounds::WorkaroundCache;
use crate::verdict::{Reason, Verdict};

pub use recipients::Observation;
pub(crate) use recipients::{problem_kind, suspected_problem};
pub use uncounted::Wording;
pub use workarounds::{ServerName, Workarounds};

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
    /// When the first reply of the domain's server was recorded.
    first_at: UnixTime,
    last_at: UnixTime,
    relay: RelayHistory,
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
    /// Returns what the earlier replies of a domain's server mean for a rejection of `sender`, on a
    /// connection that was opened at `connected_at`.
    pub(crate) fn rejection_context(
        &self,
        domain: &str,
        sender: Option<&Address>,
        connected_at: UnixTime,
    ) -> RejectionContext {
        self.domains.lock().get(domain).map_or_else(RejectionContext::default, |row| {
            RejectionContext {
                watched_since: Some(row.first_at),
                ..row.relay.rejection_context(sender, connected_at)
            }
        })
    }

    /// Returns whether the server of a domain rejects this relay.
    pub(crate) fn is_rejecting(&self, domain: &str) -> bool {
        self.domains.lock().get(domain).is_some_and(|row| row.relay.problem().is_some())
    }

    /// Tries to make the rejected message `id` the one that is retried early to probe the server.
    /// Returns its pause, within `bounds`; `None` if another message is the probe.
    pub(crate) fn claim_probe(
        &self,
        domain: &str,
        id: EntryId,
        bounds: (Duration, Duration),
        now: UnixTime,
    ) -> Option<Duration> {
        self.domains.lock().get_mut(domain)?.relay.claim_probe(id, bounds, now)
    }

    /// Records how an attempt ended for a recipient, after all servers were tried.
    pub fn observe(&self, domain: &str, seen: &Observation<'_>, now: UnixTime) {
        let is_counted = matches!(seen.verdict, Verdict::Fail { reason: Reason::UnknownUser, .. });
        let rejection = seen.verdict.failure().and_then(Failure::rejection_of_recipient);
        self.change(domain, now, |row| {
            let is_credible = seen.is_reputable || row.relay.has_accepted(seen.sender);
            row.recipients.record(seen, is_credible, now);
            row.relay.record(seen, now);
            if let Some(reply) = rejection.filter(|_| !is_counted) {
                row.uncounted.record(reply, now);
            }
        });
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

    /// Returns the domains whose servers reject this relay, each with its problem.
    pub fn rejecting_domains(&self) -> HashMap<String, ServerProblem> {
        let domains = self.domains.lock();
        let rejecting = |(domain, row): (&String, &DomainHistory)| {
            row.relay.problem().map(|problem| (domain.clone(), problem))
        };
        domains.iter().filter_map(rejecting).collect()
    }

    /// Returns a finding for each domain whose server has worked recently, or has refused
    /// recipients or been slow for at least `after`. `frozen` has the domains whose servers the
    /// fleet knows to reject valid recipients.
    pub fn findings(
        &self,
        frozen: &BTreeSet<&str>,
        after: Duration,
        now: UnixTime,
    ) -> BTreeMap<String, Finding> {
        let finding = |(domain, row): (&String, &DomainHistory)| {
            let found = row.recipients.finding(after, frozen.contains(domain.as_str()), now)?;
            Some((domain.clone(), found))
        };
        self.domains.lock().iter().filter_map(finding).collect()
    }

    /// Forgets that a domain's server has rejected this relay or refused recipients.
    pub fn forget_problem(&self, domain: &str) {
        if let Some(row) = self.domains.lock().get_mut(domain) {
            row.relay.forget_rejections();
            row.recipients.forget_refusals();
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
            row.relay.forget_before(oldest);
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
            None => domains
                .entry(domain.to_owned())
                .insert_entry(DomainHistory { first_at: now, ..DomainHistory::default() })
                .into_mut(),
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
        let first_at = |time| health.change("a.test", time, |row| row.first_at);
        let ahead = first_at(now + days(40));
        assert_eq!(first_at(ahead - Duration::from_secs(1)), ahead);
        assert_eq!(first_at(now), now);
        health.expire(now - days(1));
        assert_eq!(health.last_reply_at("a.test"), UnixTime::EPOCH);
    }
}
