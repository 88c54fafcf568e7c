//! Rechecks doubtful blacklist entries: those in a domain whose server has never accepted mail.
//!
//! In other domains, rejections of recipients that received mail before reveal a broken user
//! directory. These domains have no such recipients, and [`super::recheck`] only begins after a
//! message was lost. So the host that saw the rejections verifies one blacklisted recipient at a
//! time, with pauses that double up to `blacklist_check_interval`. Once the server accepts one
//! recipient, the host verifies all the others.

use std::collections::{HashMap, VecDeque};

use mxfleet_base::smtp::Recipient;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::State;

use super::{Callout, Finding};

/// The maximum number of domains whose blacklist entries are rechecked at the same time. In further
/// domains, only new mail triggers a recheck.
const DOMAINS_MAX: usize = 500;

/// The recipients that may be wrongly blacklisted, by domain. One task per domain rechecks them.
#[derive(Debug, Default)]
pub(super) struct Doubts(HashMap<String, DomainDoubts>);

#[derive(Debug, Default)]
struct DomainDoubts {
    /// The keys of the recipients that were rejected, and may be blacklisted by now.
    rejected: VecDeque<String>,
    /// The key of the recipient whose callout is in progress.
    asked: Option<String>,
}

impl Doubts {
    /// Returns whether the callout for `key` only checks a doubtful blacklist entry. A rejection in
    /// such a callout is not reported, because it would postpone the recheck that the next message
    /// starts.
    pub(super) fn is_being_checked(&self, domain: &str, key: &str) -> bool {
        self.0.get(domain).is_some_and(|doubts| doubts.asked.as_deref() == Some(key))
    }

    /// Adds a rejected recipient, evicting the oldest if the domain has `keys_max`. Returns whether
    /// the caller must start a task for the domain.
    fn add(&mut self, domain: &str, key: String, keys_max: usize) -> bool {
        let is_new = !self.0.contains_key(domain);
        if keys_max == 0 || is_new && self.0.len() >= DOMAINS_MAX {
            return false;
        }
        let rejected = &mut self.0.entry(domain.to_owned()).or_default().rejected;
        if !rejected.contains(&key) {
            if rejected.len() >= keys_max {
                rejected.pop_front();
            }
            rejected.push_back(key);
        }
        is_new
    }

    /// Takes the next recipient of `domain` to verify, skipping those that are not blacklisted.
    fn next(&mut self, domain: &str, state: &State) -> Option<String> {
        let (doubts, now) = (self.0.get_mut(domain)?, wall_time());
        doubts.rejected.retain(|key| state.blacklist().is_listed(key, now));
        doubts.asked = doubts.rejected.pop_front();
        doubts.asked.clone()
    }

    /// Moves the recipient that was just verified to the end of its domain's queue.
    fn put_back(&mut self, domain: &str) {
        if let Some(doubts) = self.0.get_mut(domain) {
            doubts.rejected.extend(doubts.asked.take());
        }
    }
}

impl Callout {
    /// Schedules background callouts for a recipient whose rejection may get it blacklisted. Does
    /// nothing if the domain has trusted recipients or uses VERP.
    pub(super) fn doubt_rejection(&self, recipient: &Recipient) {
        let (host, domain) = (&self.inner.host, recipient.domain_or_wildcard());
        let state = host.cluster.view();
        if state.blacklist().has_trusted(domain) || state.domains().uses_verp(domain) {
            return;
        }
        let keys_max = host.limits.blacklist_checks_waiting_max;
        if self.inner.doubts.lock().add(domain, recipient.key(), keys_max) {
            tokio::spawn(self.clone().resolve_doubts(domain.to_owned()));
        }
    }

    async fn resolve_doubts(self, domain: String) {
        let (host, doubts) = (&self.inner.host, &self.inner.doubts);
        let (mut pause, mut is_repaired) = (host.limits.blacklist_doubt_delay, false);
        while !is_repaired && pause <= host.limits.blacklist_check_interval {
            tokio::time::sleep(pause).await;
            let Some(key) = doubts.lock().next(&domain, &host.cluster.view()) else { break };
            is_repaired = self.verify_again(&key).await == Some(Finding::Valid);
            doubts.lock().put_back(&domain);
            pause = pause.saturating_mul(2);
        }
        let left = doubts.lock().0.remove(&domain).filter(|_| is_repaired).unwrap_or_default();
        for key in left.rejected {
            if host.cluster.view().blacklist().is_listed(&key, wall_time()) {
                self.verify_again(&key).await;
                tokio::time::sleep(host.limits.blacklist_check_pause).await;
            }
        }
    }
}
