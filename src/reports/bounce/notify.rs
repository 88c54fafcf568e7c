//! Notifies the sender of a message about its recipients.
//!
//! `policy` decides whether the sender is notified. The DSN is stored in the spool and then
//! delivered as any other message. The trace records whether the sender was notified.
//!
//! # Each result is reported once
//!
//! 1. The DSN is on stable storage before the spool records the result of its recipients. If it
//!    cannot be stored, there is no result, and delivery is attempted again.
//! 2. Its envelope names the message and recipients ([`Generated`]). After a crash before the
//!    result was recorded, the DSN is found in the queue, and `recovery.rs` records the result at
//!    startup.
//! 3. It is delivered only after the result was recorded. The spool's log preserves this order.

use std::collections::HashMap;
use std::sync::Arc;

use mxfleet_base::authentication::{Authenticator, Client};
use mxfleet_base::share::{Author, Party};
use mxfleet_base::smtp::authentication::Checked;
use mxfleet_base::smtp::{
    Address, Authentication, DsnKind, Enhanced, Envelope, Generated, GeneratedKind,
};
use mxfleet_base::system::clock::{micros, wall_time, wall_us};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::Cluster;
use mxfleet_delivery::OwnHost;
use mxfleet_delivery::attempt::LoadedMessage;
use mxfleet_delivery::worker::truncate_reply;
use mxfleet_spool::{EntryId, Queued, Spool, SpoolError};
use mxfleet_state::settings;
use parking_lot::Mutex;

use super::budget::Budget;
use super::dsn::{self, Report, ReportedRecipient};
use super::generated::GeneratedMail;
use super::local::LocalDomains;
use super::original::FULL_BYTES_MAX;
use super::policy::{self, BounceInput, Cause, DsnRestrictions, NoBounce, Rule};
use crate::signing;
use crate::trace::{Notification, Trace};

/// Decides which DSNs to send, and stores them in the spool. A node has one notifier.
pub struct Notifier {
    pub spool: Spool,
    pub cluster: Cluster,
    /// Verifies a sender before a DSN is sent.
    authenticator: Authenticator,
    /// Records whether each sender was notified.
    pub(crate) trace: Trace,
    pub hostname: String,
    /// The domains whose mail this host delivers to itself.
    pub domains: LocalDomains,
    /// The index of generated mail in the queue, which prevents duplicate DSNs.
    pub generated: Arc<GeneratedMail>,
    /// The rate limiters for bounces (index 0) and for delay warnings (index 1).
    budgets: [Mutex<Budget>; 2],
}

/// The result of one recipient, to be reported to the sender. All reports in one call of
/// `Notifier::notify` must need the same kind of DSN.
pub struct RecipientReport {
    /// The index of the recipient in the envelope.
    pub recipient: u32,
    /// The event that the DSN reports, such as a rejection or a delay.
    pub cause: Cause,
    /// The enhanced status code (RFC 3463) of the result.
    pub dsn: Enhanced,
    /// The reply of the server, or a description of the failure.
    pub text: String,
    /// Whether `text` is a server's reply rather than this host's own description.
    pub is_reply: bool,
    /// The next hop as `name[ip]:port`, if known.
    pub relay: Option<String>,
    /// The time of the last attempt, in microseconds since 1970, UTC.
    pub attempted_at_us: Option<u64>,
}

/// The message that a DSN reports on.
#[derive(Clone, Copy)]
pub struct OriginalMessage<'a> {
    /// The queue ID of the original message.
    pub id: EntryId,
    /// The queue ID by which duplicate DSNs are detected: `id`, or the ID of the VERP bounce that a
    /// server returned for the message.
    pub key: EntryId,
    pub message: &'a LoadedMessage,
}

/// The result of `Notifier::notify`: the DSN, and whether each recipient was reported.
#[derive(Default)]
pub struct NotifyOutcome {
    no_bounce: HashMap<u32, Option<NoBounce>>,
    /// The DSN, to be queued when the results are recorded.
    pub dsn: Option<Queued>,
}

impl NotifyOutcome {
    /// Returns whether the sender was notified about `recipient`.
    pub fn includes(&self, recipient: u32) -> bool {
        matches!(self.no_bounce.get(&recipient), Some(None))
    }

    /// Returns why the DSN about `recipient` was suppressed, if it was.
    pub(crate) fn no_bounce(&self, recipient: u32) -> Option<NoBounce> {
        self.no_bounce.get(&recipient).copied().flatten()
    }
}

/// Whether the sender is notified of one recipient.
#[derive(Clone, Copy)]
enum Decision {
    Notify(DsnRestrictions),
    /// A DSN about the recipient is already in the queue.
    AlreadyNotified,
    Suppress(NoBounce),
}

impl Decision {
    fn no_bounce(self) -> Option<NoBounce> {
        match self {
            Self::Notify(_) | Self::AlreadyNotified => None,
            Self::Suppress(why) => Some(why),
        }
    }
}

impl Notifier {
    /// Creates a notifier whose bounce budgets are unused.
    pub fn new(host: &OwnHost, authenticator: Authenticator, trace: Trace) -> Self {
        let OwnHost { spool, cluster, hostname, .. } = host.clone();
        let domains = LocalDomains::new(cluster.clone(), vec![hostname.clone()]);
        let (generated, budgets) = Default::default();
        Self { spool, cluster, authenticator, trace, hostname, domains, generated, budgets }
    }

    /// Stores one DSN about the recipients in `reports`, as far as the bounce policy and budget
    /// allow, and records the decisions in the trace.
    ///
    /// # Errors
    ///
    /// Fails if the spool is full or cannot write the DSN. No recipient has been reported then.
    pub async fn notify(
        &self,
        original: OriginalMessage<'_>,
        reports: &[RecipientReport],
    ) -> Result<NotifyOutcome, SpoolError> {
        let OriginalMessage { id, message, .. } = original;
        let Some(kind) = reports.first().map(|report| report.cause.kind()) else {
            return Ok(NotifyOutcome::default());
        };
        let mut decisions = self.decide(original, reports).await;
        let terms = decisions.iter().filter_map(|decision| match decision {
            Decision::Notify(terms) => Some(*terms),
            Decision::AlreadyNotified | Decision::Suppress(_) => None,
        });
        // One DSN covers all recipients (RFC 3461 section 6), so the strictest terms apply.
        let terms = terms.reduce(|a, b| DsnRestrictions {
            headers_only: a.headers_only || b.headers_only,
            budgeted: a.budgeted || b.budgeted,
        });
        let mut dsn = None;
        if let Some(terms) = terms {
            if let Err(why) = self.charge(&message.envelope, kind, terms) {
                for decision in &mut decisions {
                    if let Decision::Notify(_) = decision {
                        *decision = Decision::Suppress(why);
                    }
                }
            } else {
                let included = reports.iter().zip(&decisions);
                let included = included.filter(|(_, found)| matches!(found, Decision::Notify(_)));
                let included: Vec<&RecipientReport> = included.map(|(report, _)| report).collect();
                let stored = self.store_dsn(original, &included, terms).await;
                if stored.is_err() && terms.budgeted {
                    self.budget(kind).lock().refund(sender_domain(&message.envelope));
                }
                dsn = Some(stored?);
            }
        }
        let dsn_id = dsn.as_ref().map(|queued| queued.id.to_string());
        for (report, decision) in reports.iter().zip(&decisions) {
            self.record(id, &message.envelope, report, decision.no_bounce(), dsn_id.as_deref());
        }
        let recipients = reports.iter().map(|report| report.recipient);
        let no_bounce = recipients.zip(decisions.iter().map(|found| found.no_bounce())).collect();
        tracing::debug!(%id, kind = kind.as_str(), dsn = dsn_id, "sender notified");
        Ok(NotifyOutcome { no_bounce, dsn })
    }

    /// Records that a success DSN could not be stored. The deliveries cannot be undone and retried,
    /// so the sender is never notified.
    pub(super) fn record_lost(
        &self,
        original: OriginalMessage<'_>,
        reports: &[RecipientReport],
        error: &SpoolError,
    ) {
        let OriginalMessage { id, message, .. } = original;
        tracing::error!(%id, %error, "lost the notification of a successful delivery");
        for report in reports {
            self.record(id, &message.envelope, report, Some(NoBounce::NotStored), None);
        }
    }

    async fn decide(
        &self,
        original: OriginalMessage<'_>,
        reports: &[RecipientReport],
    ) -> Vec<Decision> {
        let message = original.message;
        let rules: Vec<Rule> = reports
            .iter()
            .map(|report| self.rule(message, report.recipient, report.cause))
            .collect();
        // A bounce to a forged sender is backscatter, but SPF and DKIM are checked only if a rule
        // depends on them.
        let must_verify = rules.iter().any(|rule| matches!(rule, Rule::SendIfAuthentic(_)));
        // Warnings are made one after the other, so a sender whose name servers were silent on
        // arrival must not make those of others wait again.
        let on_arrival = message.envelope.authentication.as_ref().filter(|found| {
            found.checked != Checked::Nothing && reports.iter().all(|it| it.cause == Cause::Delayed)
        });
        let found = match on_arrival {
            None if must_verify => self.authentication(message).await,
            found => found.cloned(),
        };
        let domain = sender_domain(&message.envelope);
        let decide = |(rule, report): (&Rule, &RecipientReport)| {
            let kind = GeneratedKind::Dsn(report.cause.kind());
            match *rule {
                Rule::Suppress(why) => Decision::Suppress(why),
                // A crash after the DSN was stored, and before the failure was recorded, repeats
                // the attempt.
                _ if self.generated.contains(original.key, kind, report.recipient) => {
                    Decision::AlreadyNotified
                }
                Rule::Send(terms) => Decision::Notify(terms),
                Rule::SendIfAuthentic(terms) => {
                    match found.as_ref().filter(|found| found.confirms_sender(domain)) {
                        None => Decision::Suppress(NoBounce::NotAuthentic),
                        Some(found) => {
                            let budgeted = terms.budgeted || !found.has_spf_pass();
                            Decision::Notify(DsnRestrictions { budgeted, ..terms })
                        }
                    }
                }
            }
        };
        rules.iter().zip(reports).map(decide).collect()
    }

    /// Returns whether a recipient can get into a DSN, as far as that is known without DNS.
    pub(super) fn may_notify(&self, message: &LoadedMessage, recipient: u32, cause: Cause) -> bool {
        let envelope = &message.envelope;
        let domain = sender_domain(envelope);
        match self.rule(message, recipient, cause) {
            Rule::Suppress(_) => false,
            Rule::Send(_) => true,
            Rule::SendIfAuthentic(_) => (envelope.authentication.as_ref())
                .is_none_or(|found| found.confirms_sender(domain) || found.is_incomplete()),
        }
    }

    /// Applies the bounce policy to one recipient, without verifying the sender yet.
    pub(super) fn rule(&self, message: &LoadedMessage, recipient: u32, cause: Cause) -> Rule {
        let view = self.cluster.view();
        let sender = &message.envelope.mail_from;
        let domain = sender.as_ref().map_or("", |sender| sender.domain());
        let is_own = self.domains.is_hostname(domain);
        let is_customer = view.row_of(domain).is_some();
        let non_customers = view.settings().get(settings::bounce::NON_CUSTOMER);
        match message.envelope.recipients.get(recipient as usize) {
            None => Rule::Suppress(NoBounce::NotRequested),
            Some(_) if message.envelope.requeued_from.is_some() => {
                Rule::Suppress(NoBounce::Requeued)
            }
            Some(recipient) => policy::rule(BounceInput {
                cause,
                sender,
                recipient,
                is_own,
                is_customer,
                non_customers,
            }),
        }
    }

    /// Returns the SPF and DKIM results for the sender. The checks run now if they could not be
    /// completed when the message arrived.
    pub async fn authentication(&self, message: &LoadedMessage) -> Option<Authentication> {
        let envelope = &message.envelope;
        let sender = envelope.mail_from.as_ref()?;
        if let Some(found) = &envelope.authentication
            && (found.confirms_sender(sender.domain()) || !found.is_incomplete())
        {
            return Some(found.clone());
        }
        self.authenticate(message, sender).await
    }

    /// Checks with SPF and DKIM whether `message` is from `sender`. Returns `None` if the check is
    /// impossible, as for an unreadable message.
    pub(crate) async fn authenticate(
        &self,
        message: &LoadedMessage,
        sender: &Address,
    ) -> Option<Authentication> {
        let origin = &message.envelope.origin;
        let client = Client { ip: origin.ip?, helo: &origin.helo };
        let mut evidence = self.authenticator.begin_for_stored(sender)?;
        if let Err(error) = message.read(usize::MAX, |piece| evidence.feed(piece)).await {
            tracing::warn!(%error, "cannot read a message to verify its signatures");
            return None;
        }
        Some(self.authenticator.check(evidence, client, Some(sender)).await)
    }

    /// Charges one DSN to the share of the spool and to the budget of the sender's domain, or
    /// returns which of them is used up.
    fn charge(
        &self,
        envelope: &Envelope,
        kind: DsnKind,
        terms: DsnRestrictions,
    ) -> Result<(), NoBounce> {
        let (view, domain) = (self.cluster.view(), sender_domain(envelope));
        let client = Party::of_origin(envelope);
        let party = Party::of_mail(view.row_of(domain).map(|row| row.owner), Author::Reporter);
        let has_room = match party {
            Party::Bounces => self.spool.has_room_for_bounce(client),
            customer => self.spool.is_within_share(customer, 0),
        };
        // The failure does not wait for room, or junk would fill the share of its customer next.
        // If the whole disk is full, it does wait, because storing the DSN fails.
        if !has_room && self.spool.room_bytes() > 0 {
            return Err(NoBounce::ShareFull);
        }
        let rate = view.settings().get(settings::bounce::BUDGET);
        let spend = || self.budget(kind).lock().spend(domain, client, rate, wall_time());
        if !terms.budgeted || spend() { Ok(()) } else { Err(NoBounce::BudgetExceeded) }
    }

    /// Delay warnings have a separate budget, so that an outage leaves room for bounces.
    fn budget(&self, kind: DsnKind) -> &Mutex<Budget> {
        &self.budgets[usize::from(kind == DsnKind::Delayed)]
    }

    async fn store_dsn(
        &self,
        original: OriginalMessage<'_>,
        reports: &[&RecipientReport],
        terms: DsnRestrictions,
    ) -> Result<Queued, SpoolError> {
        let OriginalMessage { id, key, message } = original;
        let mut beginning = Vec::new();
        // Reading one byte more than a DSN can include reveals whether the message is too long.
        let read = message.read(FULL_BYTES_MAX + 1, |piece| beginning.extend_from_slice(piece));
        if let Err(error) = read.await {
            tracing::warn!(%id, %error, "a DSN does not include the headers of the message");
        }
        let kind = reports.first().map_or(DsnKind::Failed, |report| report.cause.kind());
        let lifetime = self.cluster.view().settings().get(settings::queue::LIFETIME);
        let mut draft = self
            .spool
            .begin(beginning.len() as u64)
            .map_err(|_| SpoolError::Disk("the spool is full, so no DSN can be stored".into()))?;
        let recipients: Vec<ReportedRecipient> =
            reports.iter().map(|report| report.for_dsn()).collect();
        let report = Report {
            kind,
            host: &self.hostname,
            id: &draft.id().to_string(),
            about: &id.to_string(),
            now_us: wall_us(),
            retry_until_us: Some(
                message.envelope.origin.received_at_us.saturating_add(micros(lifetime)),
            ),
            envelope: &message.envelope,
            recipients: &recipients,
            headers_only: terms.headers_only,
            text: &beginning,
            bytes: message.stored_bytes(),
        };
        let text = signing::sign_message(&self.cluster, &self.hostname, dsn::compose(&report));
        let recipients = reports.iter().map(|report| report.recipient).collect();
        let kind = GeneratedKind::Dsn(kind);
        let generated = Generated { kind, id: key.to_string(), recipients };
        let to = message.envelope.mail_from.iter();
        let (is_ascii, smtputf8) = (text.is_ascii(), report.needs_smtputf8());
        let envelope = Envelope::for_generated(to, &self.hostname, wall_us(), is_ascii, smtputf8)
            .with_owners(&self.cluster.view(), None);
        draft.push(&text).await?;
        let dsn = draft.commit(Envelope { generated: Some(generated), ..envelope }).await?;
        if self.spool.party_of(dsn.id) == Some(Party::Bounces) {
            self.spool.charge_bounce(dsn.id, Party::of_origin(&message.envelope));
        }
        Ok(dsn)
    }

    /// Records a sent or suppressed DSN in the metrics and the trace. Suppressed delay warnings are
    /// routine and are left out.
    fn record(
        &self,
        id: EntryId,
        envelope: &Envelope,
        report: &RecipientReport,
        no_bounce: Option<NoBounce>,
        dsn_id: Option<&str>,
    ) {
        let kind = report.cause.kind();
        let outcome = if no_bounce.is_some() { "suppressed" } else { "sent" };
        let reason = no_bounce.map_or("", NoBounce::as_str);
        if kind != DsnKind::Delayed || no_bounce.is_none() {
            METRICS.dsns_total.with_label_values(&[kind.as_str(), outcome, reason]).inc();
        }
        if kind != DsnKind::Failed && no_bounce.is_some() {
            return;
        }
        let Some(to) = envelope.recipients.get(report.recipient as usize) else { return };
        let reply = truncate_reply(&report.text);
        let notification = Notification {
            at_us: wall_us(),
            kind,
            suppressed: no_bounce.map(|why| why.as_str().to_owned()),
            dsn: dsn_id.filter(|_| no_bounce.is_none()).map(str::to_owned),
            reply: no_bounce.map_or(reply.clone(), |why| why.append_to(&reply)),
        };
        self.trace.record_notification(id, Some(envelope), &to.address, report.dsn, notification);
    }
}

/// Returns the domain of a message's sender, which is empty for the null sender.
fn sender_domain(envelope: &Envelope) -> &str {
    envelope.mail_from.as_ref().map_or("", |sender| sender.domain())
}

impl<'a> OriginalMessage<'a> {
    /// Refers to a message that is still queued, so that its own ID detects duplicate DSNs.
    pub fn queued(id: EntryId, message: &'a LoadedMessage) -> Self {
        Self { id, key: id, message }
    }
}

impl RecipientReport {
    fn for_dsn(&self) -> ReportedRecipient {
        let name = |relay: &String| relay.split('[').next().unwrap_or_default().to_owned();
        ReportedRecipient {
            recipient: self.recipient,
            status: self.dsn,
            remote: self.relay.as_ref().map(name),
            diagnostic: self.text.clone(),
            is_reply: self.is_reply,
            attempted_at_us: self.attempted_at_us,
        }
    }
}
