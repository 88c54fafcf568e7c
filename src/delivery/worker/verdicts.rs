//! Collects the facts for a verdict, and passes the verdict on to the server health and to the
//! reporter. The rules themselves are in `verdict/judge.rs`.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Destination, Failure, Recipient, Response};
use mxfleet_base::system::clock::wall_time;
use mxfleet_spool::Queued;
use mxfleet_state::domains::{Domain, Period, domain_of_route};
use mxfleet_state::{Route, State, domain_of};
use mxfleet_util::UnixTime;

use super::Engine;
use crate::attempt::{Attempt, AttemptResults, RecipientResult};
use crate::health::{MAILBOXES_ENOUGH, Observation, Standing, Symptom, is_blocked};
use crate::verdict::{
    DeferralScope, FailureContext, HopRole, Reason, RevisionCause, Verdict, revise,
};

impl Engine {
    /// Turns the responses of one server into verdicts. `delivered_at` is this host's last delivery
    /// to the domain before the attempt: a later one may follow a repair that came too late for it.
    pub(super) fn judge(
        &self,
        attempt: &Attempt,
        responses: Vec<(u32, Response)>,
        (role, delivered_at): (HopRole, Option<UnixTime>),
        has_other_server: impl Fn(u32) -> bool,
    ) -> AttemptResults {
        let (message, domain) = (&attempt.message, attempt.domain.as_ref().map(Period::domain));
        let (view, is_reputable) = (self.host.cluster.view(), message.envelope.is_reputable());
        AttemptResults::judge(responses, |recipient, failure| {
            let to = message.envelope.recipients.get(recipient as usize);
            let refused_at = previous_rejection_at(attempt, recipient, failure);
            FailureContext {
                role,
                last: message.last_failure(recipient),
                is_reputable,
                is_known: to.is_some_and(|to| !to.is_unknown),
                has_delivered_since: refused_at.is_some() && delivered_at > refused_at,
                has_other_server: has_other_server(recipient),
                is_declared_unknown: domain
                    .zip(failure.rejection_of_recipient())
                    .is_some_and(|(row, reply)| view.is_unknown_recipient_reply(row, reply)),
            }
        })
    }

    /// Returns whether [`Engine::report`] must run before a result is recorded.
    pub(super) fn must_report(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        is_spf_rejection(result) || self.handlers.reporter.must_report(attempt, result)
    }

    /// Reports the results of one attempt like [`Engine::report`], and returns them revised.
    pub(super) async fn report_one(
        self: &Arc<Self>,
        attempt: &Attempt,
        mut results: Vec<RecipientResult>,
    ) -> (Vec<RecipientResult>, Vec<Queued>) {
        let doubtful: Vec<usize> =
            (0..results.len()).filter(|at| is_spf_rejection(&results[*at])).collect();
        if !doubtful.is_empty() && self.handlers.reporter.is_forged(&attempt.message).await {
            results.iter_mut().for_each(|it| revise(&mut it.verdict, RevisionCause::Forged));
        }
        self.update_server_health(attempt, doubtful.iter().map(|at| &results[*at]));
        let mut attempts = [(attempt.clone(), results)];
        let generated = self.report(&mut attempts).await;
        let [(_, results)] = attempts;
        (results, generated)
    }

    /// Notifies the sender and the fleet of the results of attempts at one message, and revises the
    /// verdicts if the bounce cannot be stored. Returns the messages to queue once the results are
    /// recorded.
    pub(super) async fn report(
        &self,
        attempts: &mut [(Attempt, Vec<RecipientResult>)],
    ) -> Vec<Queued> {
        let reported = self.handlers.reporter.report(attempts).await;
        for result in attempts.iter_mut().flat_map(|(_, results)| results) {
            match &reported.no_bounces {
                Ok(reasons) => {
                    let own = reasons.iter().find(|(recipient, _)| *recipient == result.recipient);
                    result.no_bounce = own.map(|(_, why)| *why);
                }
                Err(why) => revise(&mut result.verdict, RevisionCause::NotReported(why)),
            }
        }
        reported.generated
    }

    /// Records results in the server health, from which incidents are detected. Retries the waiting
    /// mail of the domain if its server accepts mail again.
    pub(super) fn update_server_health<'a>(
        self: &Arc<Self>,
        attempt: &Attempt,
        results: impl Iterator<Item = &'a RecipientResult>,
    ) {
        let Attempt { message, delays, domain: Some(domain), .. } = attempt else { return };
        let results: Vec<&RecipientResult> = results.collect();
        if results.is_empty() {
            return;
        }
        let (view, now) = (self.host.cluster.view(), wall_time());
        let Some(row) = domain.row(&view) else { return };
        let age = Duration::from_micros(delays.total_us());
        let ((standing, mailboxes), mut is_repaired) = (standing(&view, row, now), false);
        // Recipients that share a reply share its classification.
        for alike in results.chunk_by(|one, next| one.verdict == next.verdict) {
            let sender = message.envelope.reputable_sender();
            let credible = Some(&alike[0].verdict).filter(|it| sender.is_some() || is_blocked(it));
            let symptom = credible.and_then(|verdict| Symptom::of(verdict, age));
            for RecipientResult { recipient: index, verdict, .. } in alike {
                let Some(to) = message.envelope.recipients.get(*index as usize) else { continue };
                let is_denied =
                    matches!(verdict, Verdict::Fail { reason: Reason::UnknownUser, .. });
                let seen = Observation {
                    key: (attempt.id, *index),
                    sender,
                    recipient: &to.address,
                    is_known: !to.is_unknown,
                    verdict,
                    symptom: symptom.filter(|_| !is_denied || surely_exists(&view, to, now)),
                    standing,
                    mailboxes,
                    reported: view.incidents().reported_problem(&row.name),
                    age,
                    bytes: message.bytes,
                    took: Duration::from_micros(
                        delays.connect_us.saturating_add(delays.transmit_us),
                    ),
                };
                is_repaired |= self.health().observe(domain, &seen, now);
            }
        }
        if is_repaired {
            let all = Destination::for_domain(&view, &row.name);
            self.update(|state, now| state.schedule.retry_for_client(&all, now));
        }
    }
}

/// Returns the time of a recipient's previous attempt, if the server then rejected it at the same
/// stage. A deferral does not count.
fn previous_rejection_at(attempt: &Attempt, recipient: u32, failure: &Failure) -> Option<UnixTime> {
    let state = attempt.message.state(recipient)?;
    // The stored status of a waiting recipient is always 4.x.x, so only the reply code shows that.
    let was_rejected = state.last_reply.as_ref().is_some_and(|reply| reply.starts_with('5'));
    let is_same = was_rejected && state.failure == Some(failure.kind());
    state.at_us.filter(|_| is_same).map(UnixTime::from_us)
}

/// Returns whether a result has a meaning only when it is known whether the message is forged.
pub(super) fn is_spf_rejection(result: &RecipientResult) -> bool {
    result.verdict.scope() == Some(DeferralScope::Authentication)
}

/// Returns the standing of a domain's server, and the number of its mailboxes.
fn standing(view: &State, row: &Domain, now: UnixTime) -> (Standing, usize) {
    let known = view.recipients().known_local_parts(domain_of_route(&row.name), now);
    let known = known.take(MAILBOXES_ENOUGH).count();
    let list = view.recipients().list(&row.name);
    let listed = list.map_or(0, |list| list.iter().take(MAILBOXES_ENOUGH).count());
    let standing = match known {
        _ if row.route == Route::Mx => Standing::Primary,
        // The recipients of a domain with VERP never become known.
        0 if !view.domains().uses_verp(&row.name) => Standing::Untried,
        _ => Standing::Proven,
    };
    (standing, known.max(listed))
}

/// Returns whether a recipient exists against its server's word. That takes a recipient list or a
/// recent delivery.
fn surely_exists(view: &State, to: &Recipient, now: UnixTime) -> bool {
    let address = to.key();
    let entry = view.blacklist().entry(&address, now);
    let is_trusted = entry.is_some_and(|entry| entry.trusted_until > Some(now));
    view.recipients().list(domain_of(&address)).is_some() || is_trusted
}
