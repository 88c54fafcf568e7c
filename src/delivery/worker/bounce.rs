//! Reports the gathered failures of a message (`gathered.rs`) in one bounce, and records them.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use mxfleet_base::system::clock;
use mxfleet_spool::{EntryId, Message, ReadError};
use mxfleet_state::settings;

use super::Engine;
use super::gathered::{Failures, Gathered, Step};
use super::state::QueueState;
use crate::attempt::{Attempt, LoadedMessage, RecipientResult};
use crate::verdict::{RevisionCause, revise};

impl QueueState {
    /// Forgets the `reported` failures of a message. Returns whether nothing of the message is left
    /// in the queue.
    fn end_report(&mut self, id: EntryId, reported: &[Failures]) -> bool {
        self.gathered.get_mut(&id).is_some_and(|gathered| gathered.end_report(reported))
            && self.gathered.remove(&id).is_some_and(|ended| !ended.is_queued(id, &self.schedule))
    }
}

impl Engine {
    /// Returns whether a result waits for the other recipients of its message.
    pub(super) fn must_gather(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        attempt.message.envelope.recipients.len() > 1
            && self.handlers.reporter.may_bounce(attempt, result)
    }

    /// Keeps failures for their message's bounce.
    pub(super) fn gather(&self, attempt: &Attempt, results: Vec<RecipientResult>) {
        let (mut state, now) = (self.lock(), clock::now());
        let new = || Gathered::new(&attempt.message.envelope, &self.gathering, now);
        state.gathered.entry(attempt.id).or_insert_with(new).add(attempt, results, now);
    }

    /// Starts the reports that are due. Jobs also stop being untried without a result, as when
    /// their server goes down.
    pub(super) fn report_all_gathered(self: &Arc<Self>) {
        let ids: Vec<EntryId> = self.lock().gathered.keys().copied().collect();
        ids.into_iter().for_each(|id| self.report_gathered(id));
    }

    /// Starts to report the failures of a message, unless they still wait.
    pub(super) fn report_gathered(self: &Arc<Self>, id: EntryId) {
        let mut state = self.lock();
        let QueueState { gathered, schedule, is_running, .. } = &mut *state;
        let Some(gathered) = gathered.get_mut(&id) else { return };
        let now = clock::now();
        if !*is_running {
            gathered.hasten(now);
        }
        let Some(step) = gathered.begin_step(id, schedule, now) else { return };
        let (engine, party) = (Arc::clone(self), gathered.party);
        drop(state);
        self.spawn_report(async move {
            let _turn = engine.reporting.take(party).await;
            engine.crashes.run_tracked(id, pin!(engine.take_step(id, step))).await;
        });
    }

    async fn take_step(self: &Arc<Self>, id: EntryId, step: Step) {
        let retry_at = match step {
            Step::Report(failures) if self.try_report(id, &failures).await => return,
            Step::Report(_) => {
                let pause = self.host.cluster.view().settings().get(settings::queue::RETRY_MIN);
                Some(clock::now() + pause)
            }
            Step::Show(failures) => {
                self.show_as_deferred(id, &failures).await;
                None
            }
        };
        if let Some(gathered) = self.lock().gathered.get_mut(&id) {
            gathered.end_step(retry_at);
        }
        self.report_gathered(id);
    }

    /// Records the replies for recipients that wait for their bounce.
    async fn show_as_deferred(self: &Arc<Self>, id: EntryId, failures: &[Failures]) {
        // A message that cannot be read is dealt with by its report.
        let Ok(Some(message)) = self.read(id).await else { return };
        for (attempt, mut results) in open_failures(message, failures) {
            results.iter_mut().for_each(|it| revise(&mut it.verdict, RevisionCause::BounceWaits));
            self.record_reported(&attempt, &results, &self.plan_retry(&attempt, &results));
        }
    }

    /// Reports and records the oldest `failures` of a message. Returns `false` if that must be
    /// repeated, because the message cannot be read or its bounce cannot be stored.
    async fn try_report(self: &Arc<Self>, id: EntryId, failures: &[Failures]) -> bool {
        let message = match self.read(id).await {
            Ok(Some(message)) if !message.hold.is_copy() => message,
            // Another host has taken the message over, and will try these recipients itself.
            Ok(_) | Err(ReadError::Corrupt(_)) => {
                self.lock().gathered.remove(&id);
                return true;
            }
            Err(ReadError::Io { .. }) => return false,
        };
        let envelope = Arc::clone(&message.envelope);
        let mut attempts = open_failures(message, failures);
        let generated = self.report(&mut attempts).await;
        let mut results = attempts.iter().flat_map(|(_, results)| results);
        if let Some(result) = results.find(|result| result.outcome().is_none()) {
            tracing::warn!(%id, "cannot report failed recipients yet: {}", result.verdict.text());
            return false;
        }
        for (attempt, results) in &attempts {
            self.record_reported(attempt, results, &self.plan_retry(attempt, results));
        }
        generated.into_iter().for_each(|message| self.accept(message));
        if self.lock().end_report(id, failures) {
            self.note_removed(id, &envelope);
        }
        self.report_gathered(id);
        true
    }
}

/// Returns the failures of the recipients that still have no outcome, each with its attempt.
fn open_failures(message: Message, failures: &[Failures]) -> Vec<(Attempt, Vec<RecipientResult>)> {
    let pending = message.pending().destinations.into_iter();
    let mut open: BTreeSet<u32> = pending.flat_map(|to| to.recipients).collect();
    let (id, message) = (message.id, Arc::new(LoadedMessage::from_spool(message)));
    let with_attempt = |Failures { relay, encryption, domain, delays, at_us, mut results }| {
        results.retain(|result| open.remove(&result.recipient));
        let message = Arc::clone(&message);
        (
            Attempt { id, message, relay, encryption, domain, offers_dsn: false, delays, at_us },
            results,
        )
    };
    failures.iter().cloned().map(with_attempt).collect()
}
