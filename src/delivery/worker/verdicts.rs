//! Collects the facts for a verdict, and passes the verdict on to the memory of servers and to the
//! reporter. The rules themselves are in `verdict/judge.rs`.

use std::time::Duration;

use mxfleet_base::smtp::{Address, Failure, Response};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{State, UnixTime, domain_of};
use mxfleet_spool::Queued;

use super::Engine;
use crate::attempt::{Attempt, AttemptResults, RecipientResult};
use crate::health::{Effect, Observation};
use crate::verdict::{FailureContext, Later, Reason, Scope, Verdict, revise};

impl Engine {
    /// Judge the responses of one server, and remember what they show about it. `sees_client` and
    /// `has_other_server` are those of [`FailureContext`].
    pub(super) fn judge(
        &self,
        attempt: &Attempt,
        responses: Vec<(u32, Response)>,
        sees_client: bool,
        has_other_server: impl Fn(u32) -> bool,
    ) -> AttemptResults {
        let (health, message) = (self.health(), &attempt.message);
        let domain = attempt.domain.as_deref();
        let sender = message.envelope.mail_from.as_ref().map_or("", Address::as_str);
        // Nobody repairs a stranger's server for our bounces, so they do not wait for that.
        let accepts_relay = domain.is_none()
            || responses.iter().any(|(_, one)| matches!(one, Response::Accepted { .. }));
        let watched_since = domain.and_then(|to| health.watched_since(to));
        let last_us = |recipient| message.state(recipient)?.at_us;
        let is_declared = |response: &Response| {
            let rejection = response.failure().and_then(Failure::rejection_of_recipient);
            let view = || self.parts.cluster.view();
            domain.zip(rejection).is_some_and(|(row, reply)| view().is_unknown_reply(row, reply))
        };
        let declared: Vec<u32> =
            responses.iter().filter(|(_, one)| is_declared(one)).map(|(to, _)| *to).collect();
        let mut judged = AttemptResults::judge(responses, |recipient| FailureContext {
            attempt: message.attempts(recipient).saturating_add(1),
            last: message.last_failure(recipient),
            accepts_relay,
            rejects_everybody: domain.is_some_and(|to| health.would_reject_everybody(to, sender)),
            has_watched: watched_since
                .zip(last_us(recipient))
                .is_some_and(|(since, last_us)| since <= UnixTime::from_us(last_us)),
            has_other_server: has_other_server(recipient),
            sees_client,
            is_smarthost: attempt.is_smarthost,
            is_declared_unknown: declared.contains(&recipient),
        });
        let verdicts: Vec<&Verdict> = judged.results.iter().map(|result| &result.verdict).collect();
        judged.effect = match domain {
            Some(domain) => health.record(domain, sender, &verdicts, wall_time()),
            None => Effect::of(&verdicts),
        };
        judged
    }

    /// Whether [`Engine::report`] must run before a result is recorded.
    pub(super) fn must_report(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        is_spf_rejection(result) || self.parts.reporter.must_report(attempt, result)
    }

    /// Notify the sender and the fleet, and revise the verdicts by what that brings to light.
    /// Returns the messages to queue once the results are recorded.
    pub(super) async fn report(
        &self,
        attempt: &Attempt,
        results: &mut [RecipientResult],
    ) -> Vec<Queued> {
        let reporter = &self.parts.reporter;
        if let Some(failure) = results
            .iter()
            .rfind(|result| is_spf_rejection(result))
            .and_then(|result| result.verdict.failure())
        {
            if reporter.is_forged(&attempt.message).await {
                results.iter_mut().for_each(|result| revise(&mut result.verdict, Later::Forged));
            } else if let Some(domain) = &attempt.domain {
                self.health().record_spf_rejection(domain, failure, wall_time());
            }
        }
        let reported = reporter.report(attempt, results).await;
        for result in results {
            match &reported.no_bounces {
                Ok(reasons) => {
                    let own = reasons.iter().find(|(recipient, _)| *recipient == result.recipient);
                    result.no_bounce = own.map(|(_, why)| *why);
                }
                Err(why) => revise(&mut result.verdict, Later::NotReported(why)),
            }
        }
        reported.generated
    }

    /// Remember how an attempt has ended for a recipient, for incidents.
    pub(super) fn observe(&self, attempt: &Attempt, result: &RecipientResult) {
        let Attempt { message, delays, domain: Some(domain), .. } = attempt else { return };
        let Some(recipient) = message.envelope.recipients.get(result.recipient as usize) else {
            return;
        };
        let (address, now) = (&recipient.address, wall_time());
        let is_unknown =
            matches!(result.verdict, Verdict::Fail { reason: Reason::UnknownUser, .. });
        let seen = Observation {
            recipient: address.as_str(),
            is_valid: !is_unknown || is_valid(&self.parts.cluster.view(), &recipient.key(), now),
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

fn is_spf_rejection(result: &RecipientResult) -> bool {
    result.verdict.scope() == Some(Scope::Authentication)
}

/// Whether a recipient exists as far as the fleet knows: its customer listed it, or it accepted
/// mail recently.
fn is_valid(view: &State, address: &str, now: UnixTime) -> bool {
    let entry = || view.blacklist().entry(address, now);
    let is_trusted = || entry().is_some_and(|entry| entry.trusted_until > Some(now));
    view.recipients().list(domain_of(address)).is_some() || is_trusted()
}
