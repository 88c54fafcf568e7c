//! Everything that this host remembers about customers' servers, except when to connect next, which
//! is the matter of the schedule.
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
//! These files are pure. This one has the locks, and `saved.rs` keeps the workarounds across a
//! restart.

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
use self::relay::RelayHistory;
pub(crate) use self::relay::Standing;
use self::saved::Saved;
use self::uncounted::Uncounted;
use self::unknown::UnknownResults;
use self::workarounds::Known;
use crate::verdict::{Reason, Verdict};

pub use recipients::Observation;
pub(crate) use recipients::{problem_kind, suspicion};
pub use uncounted::Wording;
pub use workarounds::{ServerName, Workarounds};

/// What a server did is forgotten after this time.
const FORGET_AFTER: Duration = days(1);
/// If the wall clock goes back by more, it has been set. Threads read it at slightly different times.
const CLOCK_STEP_MAX: Duration = Duration::from_mins(1);

/// What this host has learned about servers.
#[derive(Debug, Default)]
pub struct ServerHealth {
    /// Only customers' domains are relayed to, which limits the size.
    domains: Mutex<HashMap<String, DomainHistory>>,
    addresses: Mutex<FailedAddresses>,
    workarounds: Mutex<Known>,
    saved: Option<Saved>,
}

#[derive(Debug, Default)]
struct DomainHistory {
    /// When its server first replied to anything, and when it last did.
    first_at: UnixTime,
    last_at: UnixTime,
    relay: RelayHistory,
    recipients: RecipientHistory,
    uncounted: Uncounted,
    unknown: UnknownResults,
}

impl DomainHistory {
    /// Whether the clock has been set back since the last reply. A problem that began in the future
    /// would never last long enough to be reported.
    fn is_in_future(&self, now: UnixTime) -> bool {
        self.last_at > now + CLOCK_STEP_MAX
    }
}

impl ServerHealth {
    /// What the earlier replies of a domain's server mean for a rejection of this sender, on a
    /// connection that was opened at this time.
    pub(crate) fn standing(
        &self,
        domain: &str,
        sender: Option<&Address>,
        connected_at: UnixTime,
    ) -> Standing {
        self.domains.lock().get(domain).map_or_else(Standing::default, |row| Standing {
            watched_since: Some(row.first_at),
            ..row.relay.standing(sender, connected_at)
        })
    }

    /// Whether the server of a domain turns this relay away.
    pub(crate) fn is_rejecting(&self, domain: &str) -> bool {
        self.domains.lock().get(domain).is_some_and(|row| row.relay.problem().is_some())
    }

    /// The pause of a rejected message, between these bounds, if it is to probe the server.
    pub(crate) fn claim_probe(
        &self,
        domain: &str,
        id: EntryId,
        bounds: (Duration, Duration),
        now: UnixTime,
    ) -> Option<Duration> {
        self.domains.lock().get_mut(domain)?.relay.claim_probe(id, bounds, now)
    }

    /// Record how an attempt ended for a recipient, after all servers were tried.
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

    /// Record how an attempt ended for a recipient that was unknown when it was accepted.
    pub(crate) fn observe_unknown(&self, domain: &str, verdict: &Verdict, now: UnixTime) {
        self.change(domain, now, |row| row.unknown.record(verdict, now));
    }

    /// Whether the server of a domain has lately rejected most of the unknown recipients.
    pub(crate) fn rejects_unknown(&self, domain: &str, now: UnixTime) -> Option<bool> {
        self.domains.lock().get(domain)?.unknown.are_rejected(now)
    }

    /// The most frequent rejections of a domain's recipients that do not count for the blacklist.
    pub fn uncounted(&self, domain: &str) -> Vec<Wording> {
        self.domains.lock().get(domain).map(|row| row.uncounted.0.clone()).unwrap_or_default()
    }

    /// When the server of a domain last replied to anything; the epoch if that is not known.
    pub(crate) fn last_reply_at(&self, domain: &str) -> UnixTime {
        self.domains.lock().get(domain).map_or(UnixTime::EPOCH, |row| row.last_at)
    }

    /// The domains whose servers turn this relay away.
    pub fn rejecting(&self) -> HashMap<String, ServerProblem> {
        let domains = self.domains.lock();
        let rejecting = |(domain, row): (&String, &DomainHistory)| {
            row.relay.problem().map(|problem| (domain.clone(), problem))
        };
        domains.iter().filter_map(rejecting).collect()
    }

    /// The domains whose servers have worked recently, or have refused recipients or been slow for
    /// at least `after`. `frozen`: those whose servers reject valid recipients, as the fleet knows.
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

    /// Forget the refusals of a domain's server.
    pub fn forget_problem(&self, domain: &str) {
        if let Some(row) = self.domains.lock().get_mut(domain) {
            row.relay.forget_rejections();
            row.recipients.forget_refusals();
        }
    }

    /// Forget the replies about domains that have another owner now.
    pub(crate) fn forget(&self, is_meant: impl Fn(&str) -> bool) {
        self.domains.lock().retain(|domain, _| !is_meant(domain));
    }

    /// Forget what is too old to mean anything.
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

    /// The addresses at which connections have failed.
    pub(super) fn addresses(&self) -> MutexGuard<'_, FailedAddresses> {
        self.addresses.lock()
    }

    /// The workarounds for a server, and until when they are used.
    pub fn workarounds(&self, server: &ServerName, now: Instant) -> Option<(Workarounds, Instant)> {
        self.workarounds.lock().get(server, now)
    }

    /// Remember what has helped with a server.
    pub(super) fn learn(self: &Arc<Self>, server: &ServerName, helped: Workarounds, now: Instant) {
        self.workarounds.lock().learn(server, helped, now);
        self.save(server.clone());
    }

    /// Remember what may help, for the next attempt.
    pub(super) fn suppose(&self, server: &ServerName, untried: Workarounds, now: Instant) {
        self.workarounds.lock().suppose(server, untried, now);
    }

    /// Use the usual dialog with a server again.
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
