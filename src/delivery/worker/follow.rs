//! Makes queued mail follow its mailbox, between the first and the second route of its domain.
//!
//! A job is *misrouted* if one of its recipients has the other route now. That happens when a
//! mailbox moves, and to mail from the spool, which is scheduled without reading its envelope.
//!
//! **Invariant:** a misrouted job gets no attempt and does not expire. It waits until its message
//! has been regrouped, which needs both of the domain's jobs to be idle.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::share::{Author, Party};
use mxfleet_base::smtp::{Destination, Envelope};
use mxfleet_cluster::timers;
use mxfleet_spool::{EntryId, Message, ReadError};
use mxfleet_state::{State, settings};
use mxfleet_util::workers::idle;

use super::Engine;
use super::servers::{RouteServers, connection_limit};
use super::state::QueueState;
use crate::attempt::{Attempt, AttemptResults, RecipientResult};
use crate::schedule::{Due, Flow, JobState, NewJob, Recipients, Ticket};
use crate::verdict::{Reason, RevisionCause, Verdict, revise};

/// How long a misrouted job waits, and the pause before busy messages are regrouped again.
pub(super) const MISROUTED_PAUSE: Duration = Duration::from_millis(250);

impl Engine {
    /// Regroups the messages that may be misrouted, until this future is dropped.
    pub(super) async fn follow_mailboxes(self: Arc<Self>) {
        loop {
            let ids = std::mem::take(&mut self.lock().misrouted);
            let mut busy = Vec::new();
            for id in ids {
                let is_done = match self.read(id).await {
                    Ok(Some(message)) => self.update(|queue, now| {
                        queue.regroup(&self.host.cluster.view(), &message, now)
                    }),
                    // The next attempt reads the message again, and notes it if it is misrouted.
                    Ok(None) | Err(ReadError::Corrupt(_) | ReadError::Io { .. }) => true,
                };
                busy.extend((!is_done).then_some(id));
            }
            if busy.is_empty() {
                idle(self.has_misrouted.notified()).await;
            } else {
                self.lock().misrouted.extend(busy);
                tokio::time::sleep(MISROUTED_PAUSE).await;
            }
        }
    }

    /// Notes that these messages may be misrouted.
    pub(super) fn note_misrouted(&self, ids: impl IntoIterator<Item = EntryId>) {
        self.lock().misrouted.extend(ids);
        self.has_misrouted.notify_one();
    }

    /// Notes the messages of the domains in which mailboxes have moved between `old` and `new`.
    pub(super) fn find_misrouted(&self, old: &State, new: &State) {
        let has_moves = |to: &Destination| {
            let [old, new] = [old, new].map(|at| at.second_list_version(to.routed_by(at)?));
            old != new
        };
        let ids = self.lock().schedule.jobs.ids_where(has_moves);
        self.note_misrouted(ids);
    }

    /// Returns whether a job is misrouted, and if so notes its message.
    pub(super) fn is_misrouted(&self, ticket: &Ticket<EntryId>, envelope: &Envelope) -> bool {
        let view = self.host.cluster.view();
        let mut recipients = ticket.recipients.as_slice().iter();
        let is_misrouted = recipients.any(|at| has_left(&view, &ticket.destination, envelope, *at));
        if is_misrouted {
            self.note_misrouted([ticket.id]);
        }
        is_misrouted
    }

    /// Turns a rejection into a deferral if the server may no longer be that of the mailbox.
    pub(super) async fn excuse_moved(
        &self,
        to: &Destination,
        servers: &mut RouteServers,
        attempt: &Attempt,
        judged: &mut AttemptResults,
    ) {
        let is_certain = self.learn_of_moves(to, judged).await;
        for result in &mut judged.results {
            let Verdict::Fail { reason, .. } = result.verdict else { continue };
            let view = self.host.cluster.view();
            if to.routed_by(&view).is_none() {
                return;
            }
            if (reason == Reason::UnknownUser && !is_certain)
                || has_left(&view, to, &attempt.message.envelope, result.recipient)
                || !servers.route.is_current(to, view)
            {
                revise(&mut result.verdict, RevisionCause::Moved);
            }
        }
    }

    /// Waits until this host knows of each move that can explain the unknown users in `judged`.
    /// Returns `false` if it may have missed one, because it has no quorum.
    async fn learn_of_moves(&self, to: &Destination, judged: &mut AttemptResults) -> bool {
        let cluster = &self.host.cluster;
        let is_unknown = |result: &RecipientResult| {
            matches!(result.verdict, Verdict::Fail { reason: Reason::UnknownUser, .. })
        };
        let has_two_routes = |view: &State| {
            to.routed_by(view).is_some_and(|row| view.domains().second_route(row).is_some())
        };
        if !judged.results.iter().any(is_unknown) || !has_two_routes(&cluster.view()) {
            return true;
        }
        if !cluster.is_current() {
            return false;
        }
        // A delivery must be recorded at once, so the unknown users get the next transaction.
        if judged.results.iter().any(RecipientResult::is_delivered) {
            let unknown = judged.results.extract_if(.., |result| is_unknown(result));
            judged.untried.extend(unknown.map(|result| result.recipient));
            return true;
        }
        cluster.catch_up(timers::ANSWER_TIMEOUT).await
    }
}

/// Returns whether the recipient at `index` has another route than the destination `to`.
fn has_left(view: &State, to: &Destination, envelope: &Envelope, index: u32) -> bool {
    let recipient = envelope.recipients.get(index as usize);
    recipient.is_some_and(|recipient| to.has_on_second_route(view, recipient) != to.is_second())
}

impl QueueState {
    /// Puts each queued recipient of a message into the job of its route. Returns `false` if that
    /// must be repeated, because an attempt is running.
    fn regroup(&mut self, view: &State, message: &Message, now: Instant) -> bool {
        let domains = message.envelope.by_destination(|_| true);
        let busy = domains.iter().filter(|(to, _)| !self.regroup_domain(view, message, to, now));
        busy.count() == 0
    }

    fn regroup_domain(
        &mut self,
        view: &State,
        message: &Message,
        first: &Destination,
        now: Instant,
    ) -> bool {
        let (id, envelope, jobs) = (message.id, &*message.envelope, &self.schedule.jobs);
        let routes = [first.clone(), first.on_second_route()];
        let states = routes.each_ref().map(|to| jobs.state(id, to));
        let had = routes.each_ref().map(|to| jobs.recipients(id, to));
        let mut all = had.concat();
        all.sort_unstable();
        let wanted = envelope.by_route(view, first, &all);
        if wanted.iter().map(|(_, recipients)| recipients).eq(&had) {
            return true;
        }
        if states.contains(&Some(JobState::Running)) {
            return false;
        }
        let delimiters = view.settings().get(settings::recipient::DELIMITER);
        for (((destination, indexes), had), state) in wanted.iter().zip(had).zip(states) {
            let has_gained = indexes.iter().any(|index| had.binary_search(index).is_err());
            let due = match state {
                _ if states.contains(&Some(JobState::Held)) => Due::Held,
                Some(JobState::Waiting(until)) if !has_gained => Due::At(until),
                Some(_) | None => Due::At(now),
            };
            self.schedule.remove(id, destination, now);
            let Some(recipients) = Recipients::new(indexes) else { continue };
            let job = NewJob {
                id,
                destination,
                recipients,
                bytes: message.bytes,
                flow: Flow::of(envelope, indexes, delimiters),
                is_reputable: envelope.is_reputable(),
                due,
                limit: connection_limit(view, destination),
                party: Party::of_mail(destination.owner(), Author::of(envelope)),
            };
            self.schedule.add(job, now);
        }
        self.evict_cached(id);
        true
    }
}
