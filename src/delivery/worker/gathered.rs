//! Gathers the failures of a message, so that its sender gets one bounce, as from Postfix.
//!
//! A long list of recipients takes many transactions, to several domains. A failure that will cause
//! a bounce leaves its job, and waits here until no recipient of the message is left untried. The
//! spool has no result for it meanwhile, so after a crash the recipient is simply tried again.
//! This module does no I/O; `bounce.rs` makes the reports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::share::{Party, Pool, Portion};
use mxfleet_base::smtp::{Destination, Envelope};
use mxfleet_base::telemetry::delivery_log::Delays;
use mxfleet_spool::EntryId;

use crate::attempt::{Attempt, RecipientResult};
use crate::schedule::{JobState, Schedule};
use crate::verdict::{Reason, Verdict};

/// The most failures that wait, of all messages. Each takes up to 2 KiB. A party without room gets
/// its failures reported at once.
pub(super) const RECIPIENTS_MAX: usize = 100_000;
/// The longest time that a failure waits for other recipients, whose server may have a backlog.
const WAIT_MAX: Duration = Duration::from_mins(15);
/// How long an expired recipient waits for the other domains of its message to expire, too. Each
/// gets a last attempt first.
const EXPIRY_WAIT: Duration = Duration::from_mins(1);
/// A job that has given way to other mail is due at once, but the schedule rounds that time up.
const DUE_MARGIN: Duration = Duration::from_millis(10);

/// The failures of one message that have not been reported yet.
pub(super) struct Gathered {
    failures: Vec<Failures>,
    /// All destinations of the message.
    destinations: Vec<Destination>,
    /// The network that the message came from, which is charged for `failures` and their report.
    pub(super) party: Party,
    memory: Portion,
    /// Until then, the report waits for any other job of the message, even one that was tried.
    earliest: Instant,
    /// From then on, the report waits for nothing.
    latest: Instant,
    is_being_reported: bool,
}

/// The failures of one attempt. They do not keep the message in memory.
#[derive(Clone)]
pub(super) struct Failures {
    pub(super) relay: Option<Arc<str>>,
    pub(super) domain: Option<Arc<str>>,
    pub(super) delays: Delays,
    pub(super) results: Vec<RecipientResult>,
}

impl Gathered {
    /// Begins to gather the failures of a message, with memory from `pool`.
    pub(super) fn new(envelope: &Envelope, pool: &Pool, now: Instant) -> Self {
        let party = Party::of_origin(envelope);
        Self {
            failures: Vec::new(),
            destinations: envelope.by_destination(|_| true).into_iter().map(|(to, _)| to).collect(),
            party,
            memory: pool.portion(party),
            earliest: now,
            latest: now + WAIT_MAX,
            is_being_reported: false,
        }
    }

    pub(super) fn add(&mut self, attempt: &Attempt, results: Vec<RecipientResult>, now: Instant) {
        if !self.memory.grow_to(self.memory.amount() + results.len() as u64) {
            self.hasten(now);
        }
        let is_expiry = |result: &RecipientResult| {
            matches!(result.verdict, Verdict::Fail { reason: Reason::Expired, .. })
        };
        if results.iter().any(is_expiry) {
            self.earliest = now + EXPIRY_WAIT;
        }
        let (relay, domain) = (attempt.relay.clone(), attempt.domain.clone());
        self.failures.push(Failures { relay, domain, delays: attempt.delays, results });
    }

    /// Stops waiting for other recipients.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.latest = now;
    }

    /// Returns the failures of the message `id` if their report must begin now.
    pub(super) fn begin_report(
        &mut self,
        id: EntryId,
        schedule: &Schedule<EntryId>,
        now: Instant,
    ) -> Option<Vec<Failures>> {
        let is_awaited = |to: &Destination| {
            let is_due = match schedule.jobs.state(id, to) {
                None => return false,
                Some(JobState::Running) => return true,
                Some(JobState::Due) => true,
                Some(JobState::Waiting(until)) => until <= now + DUE_MARGIN,
                Some(JobState::Held) => false,
            };
            // Mail for a server that is down gets no attempt, which counts as a deferral.
            (is_due && schedule.last_error(to).is_none()) || now < self.earliest
        };
        if self.is_being_reported || (now < self.latest && self.destinations.iter().any(is_awaited))
        {
            return None;
        }
        self.is_being_reported = true;
        Some(self.failures.clone())
    }

    /// Forgets the failures that [`Self::begin_report`] has returned. Returns whether there are no
    /// newer ones.
    pub(super) fn end_report(&mut self, reported: &[Failures]) -> bool {
        self.failures.drain(..reported.len());
        self.is_being_reported = false;
        self.failures.is_empty()
    }

    /// Returns whether the message `id` still has a job.
    pub(super) fn is_queued(&self, id: EntryId, schedule: &Schedule<EntryId>) -> bool {
        self.destinations.iter().any(|to| schedule.jobs.state(id, to).is_some())
    }
}
