//! Reports the results of deliveries: to senders as DSNs, and to the fleet for the blacklist.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_cluster::{Cluster, State, domain_of};

use super::local::LocalDomains;
use super::notify::{Notifier, Original, RecipientReport};
use super::policy::{Cause, NoBounce};
use super::reputation::Reputation;
use crate::base::smtp::authentication::Finding;
use crate::base::smtp::generated::GeneratedKind;
use crate::base::smtp::{self, Authentication, Enhanced, Failure};
use crate::base::system::clock::{wall_ms, wall_us};
use crate::base::telemetry::metrics::METRICS;
use crate::delivery::attempt::{Attempt, LoadedMessage, RecipientResult};
use crate::delivery::queue::{Observation, ServerMonitor};
use crate::delivery::verdict::{Reason, Scope, Verdict};
use crate::delivery::worker::{DelayReport, Delayed, Rejection, Reported, Reporter, excerpt};
use crate::reports::blacklist::{Event, EventRecorder};
use crate::spool::StatusUpdate;

/// RFC 3463 section 3.4: mail system full.
const NOT_STORED: Enhanced = Enhanced(4, 3, 1);

/// Implements [`Reporter`].
pub struct ResultReporter {
    /// Notifies senders.
    pub notifier: Arc<Notifier>,
    /// Records events for the blacklist.
    pub blacklist: EventRecorder,
    /// Has the customers' domains.
    pub cluster: Cluster,
    /// The domains of this host.
    pub domains: LocalDomains,
    /// Watches how customers' servers treat their mail.
    pub monitor: ServerMonitor,
    reputation: Reputation,
}

impl ResultReporter {
    /// A reporter that knows nothing about customers' servers yet.
    pub fn new(
        notifier: Arc<Notifier>,
        blacklist: EventRecorder,
        cluster: Cluster,
        domains: LocalDomains,
        monitor: ServerMonitor,
    ) -> Self {
        let reputation = Reputation::default();
        Self { notifier, blacklist, cluster, domains, monitor, reputation }
    }

    /// The customer's domain that the results of an attempt are about.
    fn customer_domain<'a>(&self, message: &'a LoadedMessage, recipient: u32) -> Option<&'a str> {
        if message.envelope.is_generated() {
            return None;
        }
        let recipient = message.envelope.recipients.get(recipient as usize)?;
        Some(recipient.address.domain()).filter(|domain| !self.domains.contains(domain))
    }

    /// Watch how the server treats its mail.
    fn observe(&self, view: &State, domain: &str, attempt: &Attempt, result: &RecipientResult) {
        if result.is_about_client {
            return;
        }
        let (message, delays) = (&attempt.message, &attempt.delays);
        let recipient = message.envelope.recipients.get(result.recipient as usize);
        let Some(address) = recipient.map(|recipient| &recipient.address) else { return };
        let is_unknown =
            matches!(result.verdict, Verdict::Fail { reason: Reason::UnknownUser, .. });
        self.monitor.record(
            domain,
            &Observation {
                recipient: address.as_str(),
                is_valid: !is_unknown || is_valid(view, &address.canonical()),
                verdict: &result.verdict,
                age_ms: delays.total_us() / 1000,
                bytes: message.bytes,
                took: Duration::from_micros(delays.connect_us.saturating_add(delays.transmit_us)),
            },
        );
    }

    async fn report_all(&self, attempt: &Attempt, mut results: Vec<RecipientResult>) -> Reported {
        let message = &*attempt.message;
        self.check_forgery(message, &mut results).await;
        let original = Original::queued(attempt.id, message);
        let reports = |is_wanted: fn(&Verdict) -> bool| -> Vec<RecipientReport> {
            let wanted = results.iter().filter(|result| is_wanted(&result.verdict));
            wanted.filter_map(|result| report_of(attempt, result)).collect()
        };
        let failed = reports(|verdict| matches!(verdict, Verdict::Fail { .. }));
        let relayed = reports(|verdict| matches!(verdict, Verdict::Delivered { .. }));
        let mut generated = Vec::new();
        let notified = self.notifier.notify(original, &failed).await.map(|mut notified| {
            generated.extend(notified.dsn.take());
            notified
        });
        match self.notifier.notify(original, &relayed).await {
            Ok(notified) => generated.extend(notified.dsn),
            Err(error) => self.notifier.record_lost(original, &relayed, &error),
        }
        for result in &mut results {
            match (&result.verdict, &notified) {
                // Without a stored bounce there is no failure yet.
                (Verdict::Fail { .. }, Err(error)) => {
                    let text = result.verdict.text();
                    let text = format!("{text} (trying again: the bounce was not stored: {error})");
                    let failure = Failure::local(NOT_STORED, text);
                    result.verdict = Verdict::Retry { scope: Scope::Message, failure };
                }
                (Verdict::Fail { .. }, Ok(notified)) => {
                    result.no_bounce = notified.no_bounce(result.recipient).map(NoBounce::explain);
                }
                (Verdict::Retry { .. } | Verdict::Delivered { .. }, _) => {}
            }
        }
        let rejections = results.iter().filter_map(|result| self.rejection(attempt, result));
        // They are on stable storage before the spool records the failures.
        self.blacklist.record(rejections.collect()).await;
        Reported { results, generated }
    }

    /// SPF and DMARC fail at servers behind a relay, also for authentic mail. Only if they fail
    /// here, too, the message is forged and the rejection final.
    async fn check_forgery(&self, message: &LoadedMessage, results: &mut [RecipientResult]) {
        let is_about_sender = |result: &&mut RecipientResult| {
            matches!(result.verdict, Verdict::Retry { scope: Scope::Authentication, .. })
        };
        if !results.iter_mut().any(|result| is_about_sender(&result)) {
            return;
        }
        let sender = message.envelope.mail_from.as_ref().map_or("", |sender| sender.domain());
        let found = self.notifier.authentication(message).await;
        let is_forged = found.is_some_and(|found| is_forged(&found, sender));
        for result in results.iter_mut().filter(is_about_sender) {
            let Some(failure) = result.verdict.failure().cloned() else { continue };
            if is_forged {
                result.verdict = Verdict::Fail { reason: Reason::OtherPermanent, failure };
            } else if let Some(domain) = self.customer_domain(message, result.recipient) {
                self.reputation.record_authentication_failure(domain, &failure.text);
            }
        }
    }

    /// The event for a recipient that does not exist. A message counts once for each mailbox, even
    /// if it names the mailbox in several spellings.
    fn rejection(&self, attempt: &Attempt, result: &RecipientResult) -> Option<Event> {
        let (recipient, envelope) = (result.recipient, &attempt.message.envelope);
        let Verdict::Fail { reason: Reason::UnknownUser, failure } = &result.verdict else {
            return None;
        };
        self.customer_domain(&attempt.message, recipient)?;
        if envelope.first_spelling(recipient) != recipient {
            return None;
        }
        let address = envelope.recipients.get(recipient as usize)?.address.canonical();
        Some(Event::rejected(attempt.id, recipient, address, wall_ms(), &failure.text))
    }
}

impl Reporter for ResultReporter {
    fn interpret(&self, attempt: &Attempt, results: &mut [RecipientResult]) -> Option<Failure> {
        let domain = self.customer_domain(&attempt.message, results.first()?.recipient)?;
        self.reputation.interpret(domain, &attempt.message, results)
    }

    fn must_report(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        match &result.verdict {
            Verdict::Fail { .. } => true,
            Verdict::Retry { scope, .. } => *scope == Scope::Authentication,
            // The sender requested a DSN of success, and the server will not send one (RFC 3461
            // section 5.2.2).
            Verdict::Delivered { .. } => {
                let recipient = attempt.message.envelope.recipients.get(result.recipient as usize);
                let notify = recipient.and_then(|recipient| recipient.notify);
                !attempt.offers_dsn && notify.is_some_and(|notify| notify.success)
            }
        }
    }

    fn report<'a>(
        &'a self,
        attempt: &'a Attempt,
        results: Vec<RecipientResult>,
    ) -> BoxFuture<'a, Reported> {
        Box::pin(self.report_all(attempt, results))
    }

    fn attempted(&self, attempt: &Attempt, result: &RecipientResult) {
        let generated = attempt.message.envelope.generated.as_ref();
        let Some(GeneratedKind::Role(part)) = generated.map(|generated| &generated.kind) else {
            return;
        };
        let outcome = match result.verdict {
            Verdict::Delivered { .. } => "delivered",
            Verdict::Retry { .. } => "deferred",
            Verdict::Fail { .. } => "failed",
        };
        METRICS.operator_mail_attempts_total.with_label_values(&[part.as_str(), outcome]).inc();
    }

    fn recorded(&self, attempt: &Attempt, result: &RecipientResult) {
        let Some(domain) = self.customer_domain(&attempt.message, result.recipient) else { return };
        let view = self.cluster.view();
        self.observe(&view, domain, attempt, result);
        if !matches!(result.verdict, Verdict::Delivered { .. }) {
            return;
        }
        // A server that sends bounces later accepts everything, which shows nothing.
        if view.return_paths().uses_verp(domain) {
            return;
        }
        let recipient = attempt.message.envelope.recipients.get(result.recipient as usize);
        let Some(address) = recipient.map(|recipient| recipient.address.canonical()) else {
            return;
        };
        if self.blacklist.is_suspect(&view, &address) {
            // Written at once. Nothing waits for it, since the next delivery would repeat it.
            drop(self.blacklist.record(vec![Event::accepted(
                attempt.id,
                result.recipient,
                address,
            )]));
        } else {
            self.blacklist.observe_accepted(&view, address, wall_ms());
        }
    }

    fn report_delay<'a>(
        &'a self,
        attempt: &'a Attempt,
        delayed: Delayed<'a>,
    ) -> BoxFuture<'a, Option<DelayReport>> {
        Box::pin(async move {
            let message = &*attempt.message;
            let recipients = delayed.recipients.iter();
            let reports = recipients.filter_map(|index| delay_of(message, *index, &delayed.error));
            let reports: Vec<RecipientReport> = reports.collect();
            let original = Original::queued(attempt.id, message);
            match self.notifier.notify(original, &reports).await {
                Ok(notified) => {
                    let included =
                        reports.iter().filter(|report| notified.includes(report.recipient));
                    let updates =
                        included.map(|report| warned(message, report, delayed.due_us)).collect();
                    Some(DelayReport { updates, generated: notified.dsn })
                }
                Err(error) => {
                    tracing::warn!(id = %attempt.id, %error, "cannot notify a sender of a delay");
                    None
                }
            }
        })
    }

    fn rejecting_servers(&self) -> HashMap<String, Rejection> {
        self.reputation.rejecting()
    }
}

/// Whether a recipient exists as far as the fleet knows: its customer listed it, or it accepted
/// mail recently.
fn is_valid(view: &State, address: &str) -> bool {
    let now_ms = wall_ms();
    let entry = || view.blacklist().entry(address, now_ms);
    let is_trusted = || entry().is_some_and(|entry| entry.trusted_until_ms > Some(now_ms));
    view.recipients().list(domain_of(address)).is_some() || is_trusted()
}

/// Whether SPF denies that the sender's domain sent the message. No result denies nothing.
fn is_forged(found: &Authentication, domain: &str) -> bool {
    let is_denied = matches!(found.spf, Finding::Fail | Finding::SoftFail);
    is_denied && !found.is_of(domain) && !found.is_incomplete()
}

fn report_of(attempt: &Attempt, result: &RecipientResult) -> Option<RecipientReport> {
    let (cause, is_reply) = match &result.verdict {
        Verdict::Delivered { .. } => (Cause::Relayed, true),
        Verdict::Fail {
            reason: Reason::Expired | Reason::Unconfirmed | Reason::Operator, ..
        } => (Cause::Expired, false),
        Verdict::Fail { failure, .. } => (Cause::Rejected, failure.reply.is_some()),
        Verdict::Retry { .. } => return None,
    };
    Some(RecipientReport {
        recipient: result.recipient,
        cause,
        dsn: result.verdict.dsn(),
        text: result.verdict.text(),
        is_reply,
        relay: attempt.relay.as_deref().map(str::to_owned),
        attempted_at_us: attempt.relay.as_ref().map(|_| wall_us()),
    })
}

/// The report of a delay, unless the sender was already notified.
fn delay_of(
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
        // RFC 3463 section 3.5: no answer from host.
        dsn: state.dsn.unwrap_or(Enhanced(4, 4, 1)),
        is_reply: state.failure.is_some_and(|failure| failure.cause == smtp::Cause::Reply),
        text,
        relay: None,
        attempted_at_us: state.at_us,
    })
}

/// The recipient's state is unchanged, except that the sender was notified.
fn warned(message: &LoadedMessage, report: &RecipientReport, due_us: u64) -> StatusUpdate {
    StatusUpdate::Deferred {
        recipient: report.recipient,
        attempts: message.attempts(report.recipient),
        due_us,
        dsn: report.dsn,
        reply: excerpt(report.text.clone()),
        at_us: report.attempted_at_us.unwrap_or_else(wall_us),
        failure: message.last_failure(report.recipient),
        warned: true,
    }
}
