//! Recipients that were listed in a domain for which no mail was ever accepted.
//!
//! Elsewhere, recipients that received mail before reveal a broken directory. Here nothing does,
//! and [`super::recheck`] only begins after a message was lost. So the host that saw the rejections
//! asks for one of these recipients at a time, with pauses that double, up to
//! `blacklist_check_interval`. Once the server accepts one, it asks for all of them.

use std::collections::{HashMap, VecDeque};

use mxfleet_base::smtp::Recipient;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::State;

use super::{Callout, Finding};

/// Domains with doubts at the same time. In others, only mail corrects a listing.
const DOMAINS_MAX: usize = 500;

/// The doubts of each domain that has a task.
#[derive(Debug, Default)]
pub(super) struct Doubts(HashMap<String, OfDomain>);

#[derive(Debug, Default)]
struct OfDomain {
    /// Keys of recipients that were rejected, and may be listed by now.
    rejected: VecDeque<String>,
    /// The one that the server is being asked for.
    asked: Option<String>,
}

impl Doubts {
    /// Whether a callout is made only because of a doubt. If it confirms the rejection, that is not
    /// reported, since it would put off the recheck that the next message starts.
    pub(super) fn is_asked(&self, domain: &str, key: &str) -> bool {
        self.0.get(domain).is_some_and(|doubts| doubts.asked.as_deref() == Some(key))
    }

    /// Add a recipient, in place of the oldest. Returns whether its domain needs a task.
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

    /// The next listed recipient to ask for.
    fn next(&mut self, domain: &str, state: &State) -> Option<String> {
        let (doubts, now) = (self.0.get_mut(domain)?, wall_time());
        doubts.rejected.retain(|key| state.blacklist().is_listed(key, now));
        doubts.asked = doubts.rejected.pop_front();
        doubts.asked.clone()
    }

    /// The recipient that was asked for goes to the end.
    fn put_back(&mut self, domain: &str) {
        if let Some(doubts) = self.0.get_mut(domain) {
            doubts.rejected.extend(doubts.asked.take());
        }
    }
}

impl Callout {
    /// The server has rejected a recipient that this may get listed. Returns at once.
    pub(super) fn doubt(&self, recipient: &Recipient) {
        let (parts, domain) = (&self.inner.parts, recipient.row());
        let view = parts.cluster.view();
        if view.blacklist().has_trusted(domain) || view.domains().uses_verp(domain) {
            return;
        }
        let keys_max = parts.limits.blacklist_checks_waiting_max;
        if self.inner.doubts.lock().add(domain, recipient.key(), keys_max) {
            tokio::spawn(self.clone().resolve_doubts(domain.to_owned()));
        }
    }

    async fn resolve_doubts(self, domain: String) {
        let (parts, doubts) = (&self.inner.parts, &self.inner.doubts);
        let (mut pause, mut is_repaired) = (parts.limits.blacklist_doubt_delay, false);
        while !is_repaired && pause <= parts.limits.blacklist_check_interval {
            tokio::time::sleep(pause).await;
            let Some(key) = doubts.lock().next(&domain, &parts.cluster.view()) else { break };
            is_repaired = self.verify_again(&key).await == Some(Finding::Valid);
            doubts.lock().put_back(&domain);
            pause = pause.saturating_mul(2);
        }
        let left = doubts.lock().0.remove(&domain).filter(|_| is_repaired).unwrap_or_default();
        for key in left.rejected {
            if parts.cluster.view().blacklist().is_listed(&key, wall_time()) {
                self.verify_again(&key).await;
                tokio::time::sleep(parts.limits.blacklist_check_pause).await;
            }
        }
    }
}
