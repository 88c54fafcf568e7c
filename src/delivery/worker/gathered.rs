//! Gathers the failures of a message, so that its sender gets one bounce, as from Postfix.
//!
//! A long list of recipients takes many transactions, to several domains. A failure that will cause
//! a bounce leaves its job, and waits here until no recipient of the message is left untried. The
//! spool has no outcome for it meanwhile, so after a crash the recipient is simply tried again.
//! This module does no I/O; `bounce.rs` makes the reports.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::share::{Party, Pool, Portion};
use mxfleet_base::smtp::{Destination, Envelope};
use mxfleet_base::telemetry::delivery_log::{Delays, Encryption};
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
/// Failures that wait longer than this are recorded as deferred, so that people see their replies.
const SHOWN_AFTER: Duration = Duration::from_secs(3);
/// A job that has given way to other mail is due at once, but the schedule rounds that time up.
const DUE_MARGIN: Duration = Duration::from_millis(10);

/// The failures of one message that have not been reported yet.
pub(super) struct Gathered {
    failures: Vec<Failures>,
    /// How many of `failures` were recorded as deferred, and from when further ones are.
    shown: usize,
    shown_from: Instant,
    /// All destinations of the message.
    destinations: Vec<Destination>,
    /// The network that the message came from, which is charged for `failures` and their report.
    pub(super) party: Party,
    memory: Portion,
    /// Until then, the report waits for any other job of the message, even one that was tried.
    earliest: Instant,
    /// From then on, the report waits for nothing.
    latest: Instant,
    /// Until then, no report begins, because the last one has failed.
    paused_until: Option<Instant>,
    /// Whether a task is recording the failures.
    is_busy: bool,
}

/// How failures are recorded.
pub(super) enum Step {
    /// They are reported in one bounce, and their recipients end.
    Report(Vec<Failures>),
    /// They still wait, and their recipients are shown as deferred.
    Show(Vec<Failures>),
}

/// The failures of one attempt. They do not keep the message in memory.
#[derive(Clone)]
pub(super) struct Failures {
    pub(super) relay: Option<Arc<str>>,
    pub(super) encryption: Option<Arc<Encryption>>,
    pub(super) domain: Option<mxfleet_state::domains::Period>,
    pub(super) delays: Delays,
    pub(super) at_us: u64,
    pub(super) results: Vec<RecipientResult>,
}

impl Gathered {
    /// Begins to gather the failures of a message, with memory from `pool`.
    pub(super) fn new(envelope: &Envelope, pool: &Pool, now: Instant) -> Self {
        let party = Party::of_origin(envelope);
        Self {
            failures: Vec::new(),
            shown: 0,
            shown_from: now + SHOWN_AFTER,
            destinations: envelope.possible_destinations(),
            party,
            memory: pool.portion(party),
            earliest: now,
            latest: now + WAIT_MAX,
            paused_until: None,
            is_busy: false,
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
        self.failures.push(Failures {
            relay,
            encryption: attempt.encryption.clone(),
            domain,
            delays: attempt.delays,
            at_us: attempt.at_us,
            results,
        });
    }

    /// Stops waiting for other recipients.
    pub(super) fn hasten(&mut self, now: Instant) {
        self.latest = now;
    }

    /// Returns what must be done now about the failures of the message `id`, if anything.
    pub(super) fn begin_step(
        &mut self,
        id: EntryId,
        schedule: &Schedule<EntryId>,
        now: Instant,
    ) -> Option<Step> {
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
        let waits = || now < self.latest && self.destinations.iter().any(is_awaited);
        let step = if self.is_busy {
            return None;
        } else if self.paused_until.is_none_or(|until| now >= until) && !waits() {
            Step::Report(self.failures.clone())
        } else if now >= self.shown_from && self.shown < self.failures.len() {
            let shown = std::mem::replace(&mut self.shown, self.failures.len());
            Step::Show(self.failures[shown..].to_vec())
        } else {
            return None;
        };
        self.is_busy = true;
        Some(step)
    }

    /// Forgets the failures that [`Step::Report`] had. Returns whether there are no newer ones.
    pub(super) fn end_report(&mut self, reported: &[Failures]) -> bool {
        self.failures.drain(..reported.len());
        self.paused_until = None;
        (self.is_busy, self.shown) = (false, self.shown.saturating_sub(reported.len()));
        self.failures.is_empty()
    }

    /// Ends a step after which the failures still wait: [`Step::Show`], or a report that has failed
    /// and is repeated at `retry_at`. The servers need not be asked again for that.
    pub(super) fn end_step(&mut self, retry_at: Option<Instant>) {
        self.is_busy = false;
        self.paused_until = retry_at.or(self.paused_until);
    }

    pub(super) fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Returns whether the last report has failed, and the next one has not begun. If the message is
    /// unreadable, none will succeed, so the failures must not keep it from moving to its holder.
    pub(super) fn is_stalled(&self) -> bool {
        self.paused_until.is_some() && !self.is_busy
    }

    /// Returns the indexes of the failed recipients in the envelope.
    pub(super) fn recipients(&self) -> impl Iterator<Item = u32> {
        self.failures.iter().flat_map(|failures| &failures.results).map(|result| result.recipient)
    }

    /// Returns whether the message `id` still has a job.
    pub(super) fn is_queued(&self, id: EntryId, schedule: &Schedule<EntryId>) -> bool {
        self.destinations.iter().any(|to| schedule.jobs.state(id, to).is_some())
    }
}
