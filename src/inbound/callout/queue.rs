//! Tracks the waiting callouts of each domain, and the verifier tasks that make them. Does no I/O.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Destination, Recipient};
use tokio::sync::oneshot;

use super::Finding;

/// The callout queues of all domains that have pending callouts, verifier tasks, or a pause.
#[derive(Debug)]
pub(super) struct Queue {
    domains: HashMap<String, DomainQueue>,
    /// The maximum number of verifier tasks, and thus connections, for each domain.
    verifiers_max: usize,
    callouts_max: usize,
}

/// The result of [`Queue::push`].
#[derive(Debug)]
pub(super) enum Queued {
    /// The callout will be made.
    Waiting {
        /// Receives the result of the callout.
        finding: oneshot::Receiver<Finding>,
        /// The caller must start another verifier for the domain.
        needs_verifier: bool,
    },
    /// The server was unreachable recently, or has refused a callout.
    Paused(Finding),
    /// Too many callouts are left over from sessions that have stopped waiting.
    Full,
}

#[derive(Debug, Default)]
struct DomainQueue {
    /// The keys of the callouts that no verifier has taken yet, oldest first.
    waiting: VecDeque<String>,
    /// All callouts by key, including those in progress.
    callouts: HashMap<String, PendingCallout>,
    verifiers: usize,
    /// Why no callouts are made, and until when.
    pause: Option<(Finding, Instant)>,
}

impl DomainQueue {
    fn pause_at(&self, now: Instant) -> Option<Finding> {
        self.pause.filter(|(_, until)| now < *until).map(|(why, _)| why)
    }
}

/// A callout for one recipient, and all sessions that wait for its result.
#[derive(Debug)]
struct PendingCallout {
    recipient: Recipient,
    since: Instant,
    receivers: Vec<oneshot::Sender<Finding>>,
}

impl PendingCallout {
    fn is_awaited(&self) -> bool {
        self.receivers.iter().any(|receiver| !receiver.is_closed())
    }

    fn finish(self, finding: Finding) {
        for receiver in self.receivers {
            let _ = receiver.send(finding); // the session may have timed out
        }
    }
}

impl Queue {
    pub(super) fn new(verifiers_max: usize, callouts_max: usize) -> Self {
        Self { domains: HashMap::new(), verifiers_max: verifiers_max.max(1), callouts_max }
    }

    /// Adds a callout, or joins the pending callout for the same recipient.
    pub(super) fn push(
        &mut self,
        to: &Destination,
        recipient: &Recipient,
        key: String,
        now: Instant,
    ) -> Queued {
        let queue = self.domains.entry(to.to_string()).or_default();
        if let Some(why) = queue.pause_at(now) {
            return Queued::Paused(why);
        }
        let (sender, finding) = oneshot::channel();
        if let Some(callout) = queue.callouts.get_mut(&key) {
            // Dropping closed receivers bounds the list by the number of sessions.
            callout.receivers.retain(|receiver| !receiver.is_closed());
            callout.receivers.push(sender);
            return Queued::Waiting { finding, needs_verifier: false };
        }
        // Only abandoned callouts need a limit, because the number of sessions bounds the awaited
        // ones.
        let abandoned = queue.callouts.values().filter(|callout| !callout.is_awaited());
        if abandoned.take(self.callouts_max).count() >= self.callouts_max {
            return Queued::Full;
        }
        let callout =
            PendingCallout { recipient: recipient.clone(), since: now, receivers: vec![sender] };
        queue.callouts.insert(key.clone(), callout);
        queue.waiting.push_back(key);
        let needs_verifier = queue.verifiers < self.verifiers_max;
        queue.verifiers += usize::from(needs_verifier);
        Queued::Waiting { finding, needs_verifier }
    }

    /// Takes the next callout of `domain`, preferring those that a session waits for. Abandoned
    /// callouts are still made, because their senders will try again.
    pub(super) fn next(&mut self, domain: &str) -> Option<(String, Recipient)> {
        let DomainQueue { waiting, callouts, .. } = self.domains.get_mut(domain)?;
        let is_awaited = |key: &String| callouts.get(key).is_some_and(PendingCallout::is_awaited);
        let key = waiting.remove(waiting.iter().position(is_awaited).unwrap_or(0))?;
        let recipient = callouts.get(&key)?.recipient.clone();
        Some((key, recipient))
    }

    /// Removes the callout `key` and sends its result to all sessions that wait for it.
    pub(super) fn finish(&mut self, domain: &str, key: &str, finding: Finding) {
        let queue = self.domains.get_mut(domain);
        if let Some(callout) = queue.and_then(|queue| queue.callouts.remove(key)) {
            callout.finish(finding);
        }
    }

    /// Ends all callouts of `domain` with the finding `why`, and accepts no new ones before
    /// `until`.
    pub(super) fn pause(&mut self, domain: &str, why: Finding, until: Instant) {
        let Some(queue) = self.domains.get_mut(domain) else { return };
        queue.pause = Some((why, until));
        queue.waiting.clear();
        for callout in std::mem::take(&mut queue.callouts).into_values() {
            callout.finish(why);
        }
    }

    /// Returns whether enough callouts to occupy all verifiers have been pending for `time`, so
    /// that another client would get no answer in time.
    pub(super) fn is_stalled(&self, domain: &str, time: Duration, now: Instant) -> bool {
        let callouts = self.domains.get(domain).into_iter().flat_map(|of| of.callouts.values());
        callouts.filter(|callout| now >= callout.since + time).count() >= self.verifiers_max
    }

    /// Returns whether the callouts of `domain` are paused because its server was unreachable.
    pub(super) fn is_unreachable(&self, domain: &str, now: Instant) -> bool {
        self.domains.get(domain).and_then(|queue| queue.pause_at(now)) == Some(Finding::Unreachable)
    }

    /// Unregisters a verifier. Returns `false` if the verifier must continue, because a callout was
    /// added meanwhile.
    pub(super) fn remove_verifier(&mut self, domain: &str, now: Instant) -> bool {
        let Some(queue) = self.domains.get_mut(domain) else { return true };
        if !queue.waiting.is_empty() {
            return false;
        }
        queue.verifiers -= 1;
        self.domains.retain(|_, queue| {
            queue.verifiers > 0 || !queue.callouts.is_empty() || queue.pause_at(now).is_some()
        });
        true
    }
}
