//! Reports the results of deliveries: to senders as DSNs, and to the fleet for the blacklist.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::authentication::{DmarcPolicy, Finding};
use mxfleet_base::smtp::generated::GeneratedKind;
use mxfleet_base::smtp::{self, Authentication, Enhanced, Recipient};
use mxfleet_base::system::clock::{wall_time, wall_us};
use mxfleet_base::system::known_networks::KnownNetworks;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::attempt::{Attempt, LoadedMessage, RecipientResult};
use mxfleet_delivery::verdict::{Reason, Verdict};
use mxfleet_delivery::worker::{
    DelayReport, DelayedRecipients, ReportOutcome, Reporter, truncate_reply,
};
use mxfleet_spool::StatusUpdate;
use mxfleet_state::blacklist::RecipientEvent;

use super::notify::{Notifier, OriginalMessage, RecipientReport};
use super::policy::Cause;
use crate::blacklist::{self, CalloutTrigger, EventRecorder};

/// The [`Reporter`] that turns delivery results into DSNs and blacklist events.
pub struct ResultReporter {
    /// The notifier that creates DSNs for senders.
    pub notifier: Arc<Notifier>,
    /// The recorder that reports rejected and accepted recipients to the fleet.
    pub blacklist: EventRecorder,
    /// The client networks whose reputable mail was delivered, which this reporter adds to.
    pub known: KnownNetworks,
}

impl ResultReporter {
    async fn report_all(&self, attempts: &[(Attempt, Vec<RecipientResult>)]) -> ReportOutcome {
        let Some((first, _)) = attempts.first() else {
            return ReportOutcome { no_bounces: Ok(Vec::new()), generated: Vec::new() };
        };
        let original = OriginalMessage::queued(first.id, &first.message);
        let results = || attempts.iter().flat_map(|(of, all)| all.iter().map(move |one| (of, one)));
        let reports = results().filter_map(|(attempt, result)| report_of(attempt, result));
        let (relayed, failed): (Vec<_>, Vec<_>) =
            reports.partition(|report| report.cause == Cause::Relayed);
        let mut generated = Vec::new();
        let no_bounces = self.notifier.notify(original, &failed).await.map(|notified| {
            let why = |recipient| Some((recipient, notified.no_bounce(recipient)?.explain()));
            let reasons = failed.iter().filter_map(|report| why(report.recipient)).collect();
            generated.extend(notified.dsn);
            reasons
        });
        match self.notifier.notify(original, &relayed).await {
            Ok(notified) => generated.extend(notified.dsn),
            Err(error) => self.notifier.record_lost(original, &relayed, &error),
        }
        // If the bounce could not be stored, delivery is retried, so no rejection is counted yet.
        if no_bounces.is_ok() {
            for event in results().filter_map(|(of, result)| self.rejection_event(of, result)) {
                self.blacklist.record(event);
            }
        }
        ReportOutcome { no_bounces: no_bounces.map_err(|error| error.to_string()), generated }
    }

    /// Returns the blacklist event for a recipient that does not exist. A message counts once for
    /// each mailbox, even if it names the mailbox in several spellings, or is requeued.
    fn rejection_event(
        &self,
        attempt: &Attempt,
        result: &RecipientResult,
    ) -> Option<RecipientEvent> {
        let (recipient, envelope) = (result.recipient, &attempt.message.envelope);
        let Verdict::Fail { reason: Reason::UnknownUser, failure } = &result.verdict else {
            return None;
        };
        let (domain, view) = (attempt.domain.as_ref()?, self.notifier.cluster.view());
        if domain.row(&view).is_none()
            || envelope.requeued_from.is_some()
            || envelope.first_with_same_mailbox(recipient) != recipient
        {
            return None;
        }
        let to = envelope.recipients.get(recipient as usize)?;
        // The time must be correct, because the fleet recognizes a repeated rejection by the order
        // of timestamps.
        let now = self.notifier.cluster.corrected_time(wall_time());
        let mut key = self.blacklist.rejected_key(&view, to, now);
        // The fleet ignores the rejection if the mailbox has left this route by then.
        if domain.row(&view)?.is_second_route() {
            key = format!("{}@{}", key.rsplit_once('@')?.0, domain.domain());
        }
        self.blacklist.observations().verify(to, CalloutTrigger::Rejection);
        Some(blacklist::rejection(attempt.id, key, now, &failure.text, domain.stamp(&view)))
    }
}

impl Reporter for ResultReporter {
    fn is_forged<'a>(&'a self, message: &'a LoadedMessage) -> BoxFuture<'a, bool> {
        let sender = message.envelope.mail_from.as_ref().map_or("", |sender| sender.domain());
        Box::pin(async {
            let found = self.notifier.authentication(message).await;
            // A message with a null sender has only the authentication results from its arrival.
            let found = found.as_ref().or(message.envelope.authentication.as_ref());
            found.is_some_and(|found| is_forged(found, sender))
        })
    }

    fn must_report(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        match &result.verdict {
            Verdict::Fail { .. } => true,
            Verdict::Retry { .. } => false,
            // A delivery is reported if the sender requested a success DSN and the next hop will
            // not send one (RFC 3461 section 5.2.2).
            Verdict::Delivered { .. } => {
                let recipient = attempt.message.envelope.recipients.get(result.recipient as usize);
                let notify = recipient.and_then(|recipient| recipient.notify);
                !attempt.offers_dsn && notify.is_some_and(|notify| notify.success)
            }
        }
    }

    fn may_bounce(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        let cause = failure_cause(&result.verdict);
        cause.is_some_and(|cause| {
            self.notifier.may_notify(&attempt.message, result.recipient, cause)
        })
    }

    fn report<'a>(
        &'a self,
        attempts: &'a [(Attempt, Vec<RecipientResult>)],
    ) -> BoxFuture<'a, ReportOutcome> {
        Box::pin(self.report_all(attempts))
    }

    fn on_attempt(&self, attempt: &Attempt, result: &RecipientResult) {
        if let Some(mail) = &attempt.message.envelope.migration {
            super::migration::report(&self.notifier.cluster, mail, &result.verdict);
        }
        let generated = attempt.message.envelope.generated.as_ref();
        if generated.is_none_or(|generated| generated.kind != GeneratedKind::OperatorCopy) {
            return;
        }
        let outcome = match result.verdict {
            Verdict::Delivered { .. } => "delivered",
            Verdict::Retry { .. } => "deferred",
            Verdict::Fail { .. } => "failed",
        };
        METRICS.operator_mail_attempts_total.with_label_values(&[outcome]).inc();
    }

    fn on_record(&self, attempt: &Attempt, result: &RecipientResult) {
        let Some(domain) = attempt.domain.as_ref().filter(|_| result.is_delivered()) else {
            return;
        };
        if let Some(client) = attempt.message.envelope.reputable_client() {
            self.known.add(client, self.notifier.cluster.corrected_time(wall_time()));
        }
        let view = self.notifier.cluster.view();
        // The server of a VERP domain accepts every recipient and bounces later, so a delivery does
        // not prove that the recipient exists.
        if view.domains().uses_verp(domain.domain()) || domain.row(&view).is_none() {
            return;
        }
        let recipient = attempt.message.envelope.recipients.get(result.recipient as usize);
        if let Some(address) = recipient.map(Recipient::key) {
            self.blacklist.accepted(&view, domain, address, wall_time());
        }
    }

    fn report_delay<'a>(
        &'a self,
        attempt: &'a Attempt,
        delayed: DelayedRecipients<'a>,
    ) -> BoxFuture<'a, Option<DelayReport>> {
        Box::pin(async move {
            let message = &*attempt.message;
            let recipients = delayed.recipients.iter();
            let reports =
                recipients.filter_map(|index| delay_report(message, *index, &delayed.error));
            let reports: Vec<RecipientReport> = reports.collect();
            let original = OriginalMessage::queued(attempt.id, message);
            match self.notifier.notify(original, &reports).await {
                Ok(notified) => {
                    let included =
                        reports.iter().filter(|report| notified.includes(report.recipient));
                    let updates = included
                        .map(|report| warned_update(message, report, delayed.due_us))
                        .collect();
                    Some(DelayReport { updates, generated: notified.dsn })
                }
                Err(error) => {
                    tracing::warn!(id = %attempt.id, %error, "cannot notify a sender of a delay");
                    None
                }
            }
        })
    }
}

/// Returns whether a message from the sender's `domain` would have failed a server's SPF or DMARC
/// check even without this relay. An incomplete result is no evidence of forgery.
fn is_forged(found: &Authentication, domain: &str) -> bool {
    let dmarc = found.dmarc.as_ref();
    let has_passed =
        found.confirms_sender(domain) || dmarc.is_some_and(|it| it.result == Finding::Pass);
    dmarc.is_some_and(|it| it.disposition() != DmarcPolicy::None)
        || !(has_passed || found.is_incomplete())
}

/// Returns what a bounce would report about a recipient, if it has failed.
fn failure_cause(verdict: &Verdict) -> Option<Cause> {
    match verdict {
        Verdict::Fail {
            reason: Reason::Expired | Reason::Unconfirmed | Reason::Operator, ..
        } => Some(Cause::Expired),
        Verdict::Fail { .. } => Some(Cause::Rejected),
        Verdict::Delivered { .. } | Verdict::Retry { .. } => None,
    }
}

fn report_of(attempt: &Attempt, result: &RecipientResult) -> Option<RecipientReport> {
    let cause =
        if result.is_delivered() { Cause::Relayed } else { failure_cause(&result.verdict)? };
    let is_reply =
        cause != Cause::Expired && result.verdict.failure().is_none_or(|it| it.reply.is_some());
    Some(RecipientReport {
        recipient: result.recipient,
        cause,
        dsn: result.verdict.enhanced_status(),
        text: result.verdict.text(),
        is_reply,
        relay: attempt.relay.as_deref().map(str::to_owned),
        attempted_at_us: attempt.relay.as_ref().map(|_| attempt.at_us),
    })
}

/// Returns the delay report for a pending recipient, unless the sender was already warned.
fn delay_report(
    message: &LoadedMessage,
    recipient: u32,
    error: &Option<String>,
) -> Option<RecipientReport> {
    let state = message.state(recipient)?;
    if state.warned || state.outcome.is_some() {
        return None;
    }
    let reply = state.last_reply.clone().or_else(|| error.clone());
    let text = reply.unwrap_or_else(|| "delivery was not attempted yet".to_owned());
    Some(RecipientReport {
        recipient,
        cause: Cause::Delayed,
        // The default status 4.4.1 means "no answer from host" (RFC 3463 section 3.5).
        dsn: state.dsn.unwrap_or(Enhanced(4, 4, 1)),
        is_reply: state.failure.is_some_and(|failure| failure.cause == smtp::Cause::Reply),
        text,
        relay: None,
        attempted_at_us: state.at_us,
    })
}

/// Returns the spool update that keeps a recipient deferred and records that the sender was warned.
fn warned_update(message: &LoadedMessage, report: &RecipientReport, due_us: u64) -> StatusUpdate {
    StatusUpdate::Deferred {
        recipient: report.recipient,
        attempts: message.attempts(report.recipient),
        due_us,
        dsn: report.dsn,
        reply: truncate_reply(&report.text),
        at_us: report.attempted_at_us.unwrap_or_else(wall_us),
        failure: message.last_failure(report.recipient),
        warned: true,
    }
}
