//! Collects the facts for a verdict, and passes the verdict on to the server health and to the
//! reporter. The rules themselves are in `verdict/judge.rs`.

use std::time::Duration;

use mxfleet_base::smtp::{Destination, Failure, Response, Stage};
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_cluster::{Route, State, UnixTime, domain_of};
use mxfleet_spool::Queued;

use super::Engine;
use super::servers::ServerConnection;
use crate::attempt::{Attempt, AttemptResults, LoadedMessage, RecipientResult};
use crate::health::{Observation, RejectionContext};
use crate::verdict::{
    ControlOutcome, DeferralScope, FailureContext, Reason, RevisionCause, Verdict, revise,
};

impl Engine {
    /// Turns the responses of one server into verdicts. `sees_client` and `has_other_server` supply
    /// the fields of those names in [`FailureContext`].
    pub(super) fn judge(
        &self,
        attempt: &Attempt,
        responses: Vec<(u32, Response)>,
        sees_client: bool,
        has_other_server: impl Fn(u32) -> bool,
    ) -> AttemptResults {
        let (message, domain) = (&attempt.message, attempt.domain.as_deref());
        let RejectionContext { watched_since, accepted_at, is_suspect, was_blocking } =
            attempt.standing;
        let is_accepted = |(to, response): &(u32, Response)| {
            let to = message.envelope.recipients.get(*to as usize);
            matches!(response, Response::Accepted { .. })
                && to.is_some_and(|to| !to.address.is_postmaster())
        };
        // Nobody will fix a stranger's server so that it accepts our bounces, so they do not wait
        // for a fix.
        let accepts_relay = domain.is_none() || responses.iter().any(is_accepted);
        AttemptResults::judge(responses, |recipient, failure| {
            let (rejection, view) = (failure.rejection_of_recipient(), self.parts.cluster.view());
            let before = previous_refusal_at(attempt, recipient, failure);
            FailureContext {
                last: message.last_failure(recipient),
                control: attempt.control,
                has_accepted_since: before.is_some_and(|at| accepted_at > at),
                accepts_relay,
                is_suspect,
                was_blocking,
                is_repeated: watched_since.zip(before).is_some_and(|(since, at)| since <= at),
                has_other_server: has_other_server(recipient),
                sees_client,
                is_smarthost: attempt.is_smarthost,
                is_declared_unknown: domain
                    .zip(rejection)
                    .is_some_and(|(row, reply)| view.is_unknown_recipient_reply(row, reply)),
            }
        })
    }

    /// Returns what is known from a server's earlier replies, for judging a rejection of `message`.
    pub(super) fn reply_history(
        &self,
        to: &Destination,
        server: &ServerConnection,
        message: &LoadedMessage,
    ) -> RejectionContext {
        let (sender, age) = (message.envelope.mail_from.as_ref(), clock::now() - server.since);
        let of = |domain| self.health().rejection_context(domain, sender, wall_time() - age);
        to.relayed_domain().map(of).unwrap_or_default()
    }

    /// Returns whether the server now seems to reject all senders, counting attempts that ran in
    /// parallel.
    pub(super) fn rejects_everybody(&self, attempt: &Attempt) -> bool {
        let of = |domain| self.health().rejection_context(domain, None, wall_time()).is_suspect;
        attempt.domain.as_deref().is_some_and(of)
    }

    /// Returns whether [`Engine::report`] must run before a result is recorded.
    pub(super) fn must_report(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        is_spf_rejection(result) || self.parts.reporter.must_report(attempt, result)
    }

    /// Notifies the sender and the fleet, and revises the verdicts if the message turns out to be
    /// forged or its bounce cannot be stored. Returns the messages to queue once the results are
    /// recorded.
    pub(super) async fn report(
        &self,
        attempt: &Attempt,
        results: &mut [RecipientResult],
    ) -> Vec<Queued> {
        let reporter = &self.parts.reporter;
        if results.iter().any(is_spf_rejection) && reporter.is_forged(&attempt.message).await {
            results
                .iter_mut()
                .for_each(|result| revise(&mut result.verdict, RevisionCause::Forged));
        }
        let reported = reporter.report(attempt, results).await;
        for result in results {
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

    /// Records a recipient's result in the server health, from which incidents are detected.
    pub(super) fn update_server_health(&self, attempt: &Attempt, result: &RecipientResult) {
        let Attempt { message, delays, domain: Some(domain), control, .. } = attempt else {
            return;
        };
        let Some(recipient) = message.envelope.recipients.get(result.recipient as usize) else {
            return;
        };
        let now = wall_time();
        let is_unknown =
            matches!(result.verdict, Verdict::Fail { reason: Reason::UnknownUser, .. });
        let is_backup = || {
            let view = self.parts.cluster.view();
            view.domains().get(domain).is_some_and(|row| row.route == Route::Mx)
        };
        let seen = Observation {
            sender: message.envelope.mail_from.as_ref(),
            is_reputable: message.envelope.is_reputable(),
            recipient: &recipient.address,
            control: *control,
            earlier: message.state(result.recipient).and_then(|state| state.failure.zip(state.dsn)),
            is_overdue: message.attempts(result.recipient) > 0 && !is_backup(),
            is_valid: !is_unknown
                || is_valid_recipient(&self.parts.cluster.view(), &recipient.key(), now),
            verdict: &result.verdict,
            age: Duration::from_micros(delays.total_us()),
            bytes: message.bytes,
            took: Duration::from_micros(delays.connect_us.saturating_add(delays.transmit_us)),
        };
        self.health().observe(domain, &seen, now);
        if recipient.is_unknown {
            self.health().observe_unknown(domain, &result.verdict, now);
        }
    }
}

/// Returns whether a deferral stands for the rejection of a message that is probably junk, rather
/// than for a problem of the server.
pub(super) fn is_junk(attempt: &Attempt, scope: DeferralScope) -> bool {
    let is_credible = attempt.control == Some(ControlOutcome::Refused)
        || attempt.standing.is_suspect
        || attempt.message.envelope.is_reputable();
    scope == DeferralScope::Unclear || (scope == DeferralScope::Relay && !is_credible)
}

/// Returns the longest pause for probable junk. It exceeds `retry_max` only if each attempt costs
/// the server a whole text, and the next delivery to the domain ends the pause.
pub(super) fn junk_pause_max(
    attempt: &Attempt,
    results: &[RecipientResult],
    retry_max: Duration,
) -> Duration {
    /// By default, a server then receives a rejected text 18 times in five days instead of 120.
    const REJECTED_TEXT_FACTOR: u32 = 8;
    let is_rejected_text = |result: &RecipientResult| {
        result.verdict.scope() == Some(DeferralScope::Relay)
            && result.verdict.failure().is_some_and(|failure| failure.stage == Stage::FinalDot)
            && is_blocked(attempt, result)
    };
    match results.iter().filter(|result| result.outcome().is_none()).all(is_rejected_text) {
        true => retry_max.saturating_mul(REJECTED_TEXT_FACTOR),
        false => retry_max,
    }
}

/// Returns whether a recipient should be retried as soon as the server accepts other mail. If it
/// was rejected again after such a delivery, the next delivery will not help either.
pub(super) fn is_blocked(attempt: &Attempt, result: &RecipientResult) -> bool {
    let Verdict::Retry { scope, failure } = &result.verdict else { return false };
    let may_be_server = matches!(scope, DeferralScope::Relay | DeferralScope::Unclear)
        || attempt.control == Some(ControlOutcome::Refused);
    let before = previous_refusal_at(attempt, result.recipient, failure);
    may_be_server
        && attempt.domain.is_some()
        && before.is_none_or(|at| attempt.standing.accepted_at <= at)
}

/// Returns the time of a recipient's previous attempt, if that attempt failed at the same stage and
/// in the same way as `failure`.
fn previous_refusal_at(attempt: &Attempt, recipient: u32, failure: &Failure) -> Option<UnixTime> {
    let state = attempt.message.state(recipient)?;
    state.at_us.filter(|_| state.failure == Some(failure.kind())).map(UnixTime::from_us)
}

fn is_spf_rejection(result: &RecipientResult) -> bool {
    result.verdict.scope() == Some(DeferralScope::Authentication)
}

/// Returns whether a recipient exists as far as the fleet knows: its domain has a recipient list,
/// or its server has recently accepted mail for it.
fn is_valid_recipient(view: &State, address: &str, now: UnixTime) -> bool {
    let entry = || view.blacklist().entry(address, now);
    let is_trusted = || entry().is_some_and(|entry| entry.trusted_until > Some(now));
    view.recipients().list(domain_of(address)).is_some() || is_trusted()
}
