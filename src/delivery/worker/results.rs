//! What happens after an attempt: its results are reported, recorded, logged and scheduled.
//!
//! **Invariant:** a failure is reported before it is recorded, so that a crash in between leaves a
//! report without a record (which [`Recovery`](super::Recovery) completes) instead of a recipient
//! that nobody learns of. A delivery is recorded at once, so that a crash repeats nothing.

use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::share::Party;
use mxfleet_base::smtp::{Destination, Enhanced, Envelope, Failure};
use mxfleet_base::system::clock::{self, wall_us};
use mxfleet_base::telemetry::attempts;
use mxfleet_base::telemetry::delivery_log::{self, DuplicateCause, Status};
use mxfleet_spool::{EntryId, Queued, StatusUpdate};
use mxfleet_state::{settings, shorten_reply};

use super::Engine;
use super::state::{Job, QueueState};
use super::verdicts::is_spf_rejection;
use crate::attempt::{Attempt, AttemptResults, LoadedMessage, RecipientResult};
use crate::schedule::{DeferredBy, DeferredJob, Permit, Recipients, Ticket, retry};
use crate::verdict::{
    DeferralScope, Reason, RevisionCause, Verdict, pause_after_unconfirmed, revise,
};

/// The maximum length of a server's reply as it is stored in the spool.
const REPLY_BYTES_MAX: usize = 512;
/// The maximum bytes of a reply in the delivery log, if the reason for a missing bounce follows it.
const REPLY_LOGGED_MAX: usize = 300;

/// When the deferred recipients of a job are tried next, and why they were deferred.
pub(super) struct RetryPlan {
    deferred_by: DeferredBy,
    attempts: u32,
    due: Instant,
    due_us: u64,
}

/// The results of an attempt while they are being reported and recorded in the spool.
struct PendingResults {
    ticket: Ticket<EntryId>,
    attempt: Attempt,
    retry: RetryPlan,
    /// The results that are already recorded in the spool, or gathered for a later bounce.
    recorded: Vec<RecipientResult>,
    /// The results that must be reported, for example in a bounce, before they are recorded.
    unreported: Vec<RecipientResult>,
    untried: Vec<u32>,
    /// Whether the attempt made progress, so that untried recipients need not wait even if no
    /// result is final.
    has_progress: bool,
    generated: Vec<Queued>,
}

impl Engine {
    /// Processes the results of an attempt, and returns the next job of the connection. `sent` is
    /// the number of messages that the connection has sent, or `None` if it cannot send more.
    ///
    /// The connection does not wait for reports, which may need DNS lookups and a disk, unless too
    /// many are in progress.
    pub(super) async fn finish(
        self: &Arc<Self>,
        permit: &Permit,
        job: Job,
        attempt: Attempt,
        judged: AttemptResults,
        sent: Option<u32>,
    ) -> Option<Job> {
        let is_recorded = judged.is_interrupted;
        let mut ticket = job.ticket;
        ticket.is_separate = judged.is_separate && !judged.untried.is_empty();
        let unrecorded = self.begin_recording(ticket, attempt, judged);
        let record = |state: &mut QueueState, now: Instant| {
            if !is_recorded {
                state.schedule.record_success(permit, now);
            }
        };
        let select = |state: &mut QueueState, now: Instant| state.next(permit, sent, now);
        // This is the usual case: delivered or deferred, with nobody to notify.
        if unrecorded.unreported.is_empty() {
            return self.conclude_job(unrecorded, record, select).1;
        }
        // A failure is recorded only after its bounce is stored, so that a crash cannot lose the
        // notification (RFC 5321 section 6.1).
        let turn =
            self.reporting.take(Party::of_origin(&unrecorded.attempt.message.envelope)).await;
        let engine = Arc::clone(self);
        self.spawn_report(async move {
            let (id, work) = (unrecorded.attempt.id, pin!(engine.report_and_conclude(unrecorded)));
            engine.crashes.run_tracked(id, work).await;
            drop(turn);
        });
        self.update(|state, now| {
            record(state, now);
            select(state, now)
        })
    }

    /// Runs a report in the background. If a shutdown aborts it, the message stays queued as if it
    /// had not been tried.
    pub(super) fn spawn_report(&self, report: impl Future<Output = ()> + Send + 'static) {
        let report = self.aborting.clone().run_until_cancelled_owned(report);
        self.tasks.spawn_on(report, &self.runtime);
    }

    /// Records the final results from one server before the message goes to the next server, and
    /// leaves the other results in `judged`. Returns `false` if a bounce could not be stored.
    pub(super) async fn record_final_results(
        self: &Arc<Self>,
        attempt: &Attempt,
        judged: &mut AttemptResults,
    ) -> bool {
        let results = std::mem::take(&mut judged.results);
        let (left, done): (Vec<_>, Vec<_>) =
            results.into_iter().partition(|result| result.verdict.may_try_next_server());
        judged.results = left;
        let retry = self.plan_retry(attempt, &done);
        let (unreported, recorded) = self.record_ready(attempt, done, &retry);
        judged.has_progress |= !recorded.is_empty();
        if unreported.is_empty() {
            return true;
        }
        let (unreported, generated) = self.report_one(attempt, unreported).await;
        let (done, failed): (Vec<_>, Vec<_>) =
            unreported.into_iter().partition(|result| result.outcome().is_some());
        self.record_reported(attempt, &done, &retry);
        judged.has_progress |= !done.is_empty();
        generated.into_iter().for_each(|message| self.accept(message));
        let is_settled = failed.is_empty();
        judged.results.extend(failed);
        is_settled
    }

    /// Fails the recipients of an expired job. `error` returns the last error of each recipient.
    /// Returns `false` if some recipients remain and must be expired again later.
    pub(super) async fn expire_recipients(
        self: &Arc<Self>,
        ticket: Ticket<EntryId>,
        attempt: Attempt,
        error: impl Fn(u32) -> String,
    ) -> bool {
        let recipients = ticket.recipients.as_slice().iter();
        let result = |recipient: &u32| {
            let failure = Failure::local(Enhanced(4, 0, 0), error(*recipient));
            RecipientResult::new(*recipient, Verdict::Fail { reason: Reason::Expired, failure })
        };
        let results = recipients.map(result).collect();
        let judged = AttemptResults { results, ..AttemptResults::default() };
        let unrecorded = self.begin_recording(ticket, attempt, judged);
        self.report_and_conclude(unrecorded).await
    }

    /// Records the results that need no report, and returns the work that remains.
    fn begin_recording(
        self: &Arc<Self>,
        ticket: Ticket<EntryId>,
        attempt: Attempt,
        judged: AttemptResults,
    ) -> PendingResults {
        let AttemptResults { mut results, untried, has_progress, generated, .. } = judged;
        let retry = self.plan_retry(&attempt, &results);
        if self.is_expired(&attempt, &results) {
            for result in &mut results {
                revise(&mut result.verdict, RevisionCause::Expired);
            }
        }
        let (unreported, recorded) = self.record_ready(&attempt, results, &retry);
        PendingResults {
            ticket,
            attempt,
            retry,
            recorded,
            unreported,
            untried,
            has_progress,
            generated,
        }
    }

    /// Reports and records the remaining results, and finishes the job. Returns whether every
    /// recipient of the job has a final outcome.
    async fn report_and_conclude(self: &Arc<Self>, mut unrecorded: PendingResults) -> bool {
        let results = std::mem::take(&mut unrecorded.unreported);
        let attempt = &unrecorded.attempt;
        let (results, generated) = self.report_one(attempt, results).await;
        self.record_reported(attempt, &results, &unrecorded.retry);
        unrecorded.recorded.extend(results);
        unrecorded.generated.extend(generated);
        self.conclude_job(unrecorded, |_, _| (), |_, _| ()).0
    }

    /// Finishes a job whose results are all recorded: queues the generated messages, and returns
    /// the remaining recipients to the schedule. Returns whether no recipient remains, and the
    /// result of `select`.
    ///
    /// `record` runs before the job returns to the schedule, because a job that must be repeated at
    /// once does not wait for a server that has just failed. `select` runs afterward, under the
    /// same lock.
    fn conclude_job<R>(
        self: &Arc<Self>,
        unrecorded: PendingResults,
        record: impl FnOnce(&mut QueueState, Instant),
        select: impl FnOnce(&mut QueueState, Instant) -> R,
    ) -> (bool, R) {
        let PendingResults {
            ticket,
            attempt,
            retry,
            recorded,
            mut untried,
            has_progress,
            generated,
            ..
        } = unrecorded;
        generated.into_iter().for_each(|message| self.accept(message));
        let (done, deferred): (Vec<_>, Vec<_>) =
            recorded.iter().partition(|result| result.outcome().is_some());
        // Untried recipients are due at once if the last attempt made progress. Deferred recipients
        // are retried with them, so this is safe only if no delivery is unconfirmed.
        let is_due = !untried.is_empty()
            && (has_progress || !done.is_empty())
            && !deferred.iter().any(|result| result.is_unconfirmed());
        let due = if is_due { clock::now() } else { retry.due };
        untried.extend(deferred.iter().map(|result| result.recipient));
        untried.sort_unstable();
        let remaining = Recipients::new(&untried).map(|recipients| DeferredJob {
            recipients,
            due,
            deferred_by: retry.deferred_by,
        });
        let is_done = remaining.is_none();
        // Most messages have a single recipient, so there are no other jobs to look for.
        let envelope = &attempt.message.envelope;
        let destinations = match is_done && envelope.recipients.len() > 1 {
            true => envelope.possible_destinations(),
            false => Vec::new(),
        };
        let id = attempt.id;
        let (has_gathered, has_ended, result) = self.update(|state, now| {
            record(state, now);
            state.schedule.finish(ticket, remaining, now);
            let is_queued = |to: &Destination| state.schedule.jobs.state(id, to).is_some();
            let has_ended = is_done && !destinations.iter().any(is_queued);
            (state.gathered.contains_key(&id), has_ended, select(state, now))
        });
        if has_gathered {
            self.report_gathered(id);
        } else if has_ended {
            self.note_removed(id, &attempt.message.envelope);
        }
        (is_done, result)
    }

    /// Notes that a message has left the queue.
    pub(super) fn note_removed(&self, id: EntryId, envelope: &Envelope) {
        self.handlers.recovery.on_removed(id, envelope);
        self.host.log.removed(&id.to_string());
    }

    /// Records successful deliveries, and results that need no report, and gathers the failures that
    /// wait for others. Returns the results that need a report now, and then the rest.
    fn record_ready(
        self: &Arc<Self>,
        attempt: &Attempt,
        results: Vec<RecipientResult>,
        retry: &RetryPlan,
    ) -> (Vec<RecipientResult>, Vec<RecipientResult>) {
        // What a server has said counts at once, however long its report waits.
        self.update_server_health(attempt, results.iter().filter(|it| !is_spf_rejection(it)));
        let must_report = |result: &RecipientResult| self.must_report(attempt, result);
        let (unreported, mut ready): (Vec<_>, Vec<_>) = results.into_iter().partition(must_report);
        let (gathered, unreported): (Vec<_>, Vec<_>) =
            unreported.into_iter().partition(|result| self.must_gather(attempt, result));
        // A delivery is recorded before its success notice, because a crash in between would repeat
        // the message.
        let delivered = unreported.iter().filter(|result| result.is_delivered());
        self.record(attempt, ready.iter().chain(delivered), retry);
        if !gathered.is_empty() {
            ready.extend_from_slice(&gathered);
            self.gather(attempt, gathered);
        }
        (unreported, ready)
    }

    /// Records results after they have been reported, except successful deliveries, which are
    /// already recorded.
    pub(super) fn record_reported(
        self: &Arc<Self>,
        attempt: &Attempt,
        results: &[RecipientResult],
        retry: &RetryPlan,
    ) {
        self.record(attempt, results.iter().filter(|result| !result.is_delivered()), retry);
    }

    fn record<'a>(
        self: &Arc<Self>,
        attempt: &Attempt,
        results: impl Iterator<Item = &'a RecipientResult>,
        retry: &RetryPlan,
    ) {
        let results: Vec<&RecipientResult> = results.collect();
        if results.is_empty() {
            return;
        }
        let mut updates = Vec::new();
        for result in &results {
            self.log(attempt, result);
            self.handlers.reporter.on_record(attempt, result);
            updates.push(status_update(&attempt.message, result, retry));
        }
        if results.iter().any(|result| result.is_delivered()) {
            self.count_late_delivery(attempt);
        }
        self.store_results(attempt.id, &attempt.message.envelope, updates);
    }

    fn is_expired(&self, attempt: &Attempt, results: &[RecipientResult]) -> bool {
        let envelope = &attempt.message.envelope;
        // Only recipients that were deferred can expire.
        let deferred = results.iter().find(|result| result.outcome().is_none());
        let first = deferred.and_then(|result| envelope.recipients.get(result.recipient as usize));
        let Some(destination) = first.map(|recipient| envelope.destination(recipient)) else {
            return false;
        };
        let view = self.host.cluster.view();
        let lifetime = view.incidents().queue_lifetime(destination.row(&view));
        // An outdated state may lack a longer lifetime or a maintenance window, so it expires
        // nothing.
        self.host.cluster.is_current() && self.clock.age(attempt.id.time()) >= lifetime
    }

    pub(super) fn plan_retry(&self, attempt: &Attempt, results: &[RecipientResult]) -> RetryPlan {
        let made = results.iter().map(|result| attempt.message.attempts(result.recipient)).max();
        let attempts = made.unwrap_or(0).saturating_add(1);
        let view = self.host.cluster.view();
        let min = view.settings().get(settings::queue::RETRY_MIN);
        let max = view.settings().get(settings::queue::RETRY_MAX);
        // The jitter comes from the queue ID, so that messages that failed together do not return
        // together.
        let pause = retry::backoff(attempts, min, max, attempt.id.micros() ^ u64::from(attempts));
        let (deferred_by, pause) = if results.iter().any(RecipientResult::is_unconfirmed) {
            (DeferredBy::Unconfirmed, unconfirmed_pause(&attempt.message, results, pause))
        } else {
            (DeferredBy::Message, pause)
        };
        let due_us = wall_us().saturating_add(clock::micros(pause));
        RetryPlan { deferred_by, attempts, due: clock::now() + pause, due_us }
    }

    /// Writes a result to the delivery log, and counts it in the metrics.
    pub(super) fn log(&self, attempt: &Attempt, result: &RecipientResult) {
        self.handlers.reporter.on_attempt(attempt, result);
        let (verdict, relay) = (&result.verdict, attempt.relay.as_deref());
        let (status, reply) = match (verdict, result.no_bounce) {
            (Verdict::Delivered { .. }, _) => {
                attempts::count_delivered(relay, &attempt.delays);
                (Status::Sent, verdict.text())
            }
            (Verdict::Retry { scope, .. }, _) => {
                match scope {
                    DeferralScope::Unconfirmed => attempts::count_unconfirmed(relay),
                    _ => attempts::count_deferred(relay, verdict.enhanced_status()),
                }
                (Status::Deferred, verdict.text())
            }
            (Verdict::Fail { reason, .. }, no_bounce) => {
                let text = verdict.text();
                attempts::count_failed(relay, reason.as_str());
                match no_bounce {
                    None => (Status::Bounced, text),
                    Some(why) => {
                        // The log truncates long texts, so the reply is shortened to leave room for
                        // the reason why no bounce was sent.
                        let text = shorten_reply(&text, REPLY_LOGGED_MAX);
                        (Status::Failed, format!("{text}, no bounce: {why}"))
                    }
                }
            }
        };
        let encryption = attempt.encryption.as_deref();
        let encryption = encryption.and_then(|it| self.host.cluster.view().hosts().since(it).ok());
        self.host.log.attempt(&delivery_log::Attempt {
            failed_at: None,
            id: &attempt.id.to_string(),
            envelope: &attempt.message.envelope,
            recipient: result.recipient,
            relay,
            encryption: encryption.map(Into::into).unwrap_or_default(),
            delays: attempt.delays,
            dsn: verdict.enhanced_status(),
            status,
            reply: &reply,
            is_unknown_user: matches!(verdict, Verdict::Fail { reason: Reason::UnknownUser, .. }),
            duplicate: result.is_unconfirmed().then_some(DuplicateCause::Unconfirmed),
            failure: verdict.failure().map(Failure::kind),
        });
    }
}

/// Returns the pause before the next attempt: `usual`, or longer if the server has repeatedly
/// received the message without confirming it.
fn unconfirmed_pause(
    message: &LoadedMessage,
    results: &[RecipientResult],
    usual: Duration,
) -> Duration {
    let pauses = results.iter().filter(|result| result.is_unconfirmed()).map(|result| {
        let state = message.state(result.recipient);
        let last = state.and_then(|state| {
            let pause_us = state.due_us.saturating_sub(state.at_us?);
            Some((state.failure?, Duration::from_micros(pause_us)))
        });
        pause_after_unconfirmed(last, usual)
    });
    pauses.max().unwrap_or(usual)
}

fn status_update(
    message: &LoadedMessage,
    result: &RecipientResult,
    retry: &RetryPlan,
) -> StatusUpdate {
    let (recipient, dsn) = (result.recipient, result.verdict.enhanced_status());
    let (reply, at_us) = (truncate_reply(&result.verdict.text()), wall_us());
    match result.outcome() {
        Some(outcome) => StatusUpdate::Final { recipient, outcome, dsn, reply, at_us },
        None => StatusUpdate::Deferred {
            recipient,
            attempts: retry.attempts,
            due_us: retry.due_us,
            dsn,
            reply,
            at_us,
            failure: result.verdict.failure().map(Failure::kind),
            warned: message.state(recipient).is_some_and(|state| state.warned),
        },
    }
}

/// Truncates a reply to the length that is stored in the spool.
pub fn truncate_reply(reply: &str) -> String {
    shorten_reply(reply, REPLY_BYTES_MAX)
}
