//! Processes the bounces that customers' servers send to VERP return paths.
//!
//! Everybody who receives a message can read its return path. So a bounce counts for the blacklist
//! only if it comes from the customer: from a server that we deliver to, or from a client that SPF
//! or DKIM confirms. Other bounces are only passed on to the sender.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::smtp::dots::Unstuffer;
use mxfleet_base::smtp::{Address, DsnKind, Enhanced, Failure, Reply};
use mxfleet_base::system::clock::{wall_time, wall_us};
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_delivery::attempt::LoadedMessage;
use mxfleet_delivery::route::Router;
use mxfleet_delivery::verdict::{
    DeferralScope, DsnEntry, DsnRecipient, RejectionClass, Verdict, parse_dsn,
};
use mxfleet_delivery::worker::truncate_reply;
use mxfleet_spool::{EntryId, Queued, ReadError};
use mxfleet_state::domain_of;
use mxfleet_state::domains::OwnerStamp;
use mxfleet_state::domains::recipient_key;
use mxfleet_util::Ticks;

use super::processed::ClaimError;
use super::{ProcessedBounces, Sent, VerpRecords, VerpToken, signing_keys};
use crate::blacklist::{self, EventRecorder};
use crate::bounce::notify::{Notifier, OriginalMessage, RecipientReport};
use crate::bounce::policy::{Cause, NoBounce};
use crate::trace::Notification;

/// The maximum number of bytes of a bounce that are parsed.
const BOUNCE_BYTES_MAX: usize = 512 * 1024;
/// How often the receiver looks for deliveries whose wait for a bounce has timed out.
const TIMEOUT_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Processes bounces to VERP return paths: counts them for the blacklist, and notifies the sender.
pub struct VerpReceiver {
    /// The notifier that sends a DSN to the sender of the bounced message.
    pub notifier: Arc<Notifier>,
    /// The messages that bounces may refer to.
    pub records: VerpRecords,
    pub bounces: ProcessedBounces,
    /// The recorder that reports rejected and accepted recipients to the fleet.
    pub blacklist: EventRecorder,
    /// The router that determines whether a bounce comes from one of the customer's servers.
    pub router: Router,
    /// The configured limits, of which the receiver uses `verp_report_timeout`.
    pub limits: Arc<Limits>,
}

/// The result of processing a bounce.
enum BounceOutcome {
    /// The bounce is finished. The fields are the label for the metric and the text for the log.
    Done(&'static str, String),
    /// The bounce must be processed again later, for the given reason.
    Later(String),
}

/// A bounce about one recipient, whose return path is valid.
struct Bounce {
    /// The queue ID of the bounce.
    id: EntryId,
    token: VerpToken,
    report: DsnRecipient,
    /// The recipient that failed.
    address: Address,
}

impl VerpReceiver {
    /// Processes a bounce that was sent to a VERP return path. Any DSN for the original sender is
    /// added to `generated`.
    pub async fn receive(
        &self,
        id: EntryId,
        message: &LoadedMessage,
        recipient: u32,
        generated: &mut Vec<Queued>,
    ) -> Verdict {
        let processed = match self.parse(id, message, recipient).await {
            Ok(bounce) => self.process(message, bounce, generated).await,
            Err(processed) => processed,
        };
        match processed {
            BounceOutcome::Done(result, text) => {
                METRICS.dsns_received_total.with_label_values(&[result]).inc();
                Verdict::Delivered { reply: Reply::new(250, Enhanced(2, 0, 0), text) }
            }
            BounceOutcome::Later(text) => Verdict::Retry {
                scope: DeferralScope::Message,
                failure: Failure::local(Enhanced(4, 3, 1), text),
            },
        }
    }

    async fn parse(
        &self,
        id: EntryId,
        message: &LoadedMessage,
        recipient: u32,
    ) -> Result<Bounce, BounceOutcome> {
        let Some(to) = message.envelope.recipients.get(recipient as usize) else {
            return Err(BounceOutcome::Done("wrong_signature", "no such recipient".to_owned()));
        };
        let path = &to.address;
        let keys = signing_keys(&self.notifier.cluster).map_err(|error| {
            BounceOutcome::Later(format!("cannot verify the return path: {error}"))
        })?;
        // The token's expiry was already checked at RCPT.
        let token =
            VerpToken::open(&keys, path.local_part()).map_err(|forged| ignored(forged.as_str()))?;
        let text = text_of(message)
            .await
            .map_err(|error| BounceOutcome::Later(format!("cannot read the bounce: {error}")))?;
        let reports = parse_dsn(&text);
        let address = |report: &DsnEntry| {
            let address = Address::parse(&report.recipient, true).ok()?;
            token.is_for(&keys, &address.canonical()).then_some(address)
        };
        let is_report = !reports.is_empty();
        let found =
            reports.into_iter().find_map(|report| Some((address(&report)?, report.classify())));
        let Some((address, mut report)) = found else {
            return Err(ignored(if is_report { "other_recipient" } else { "not_a_report" }));
        };
        if !report.is_failure {
            return Err(BounceOutcome::Done("no_failure", format!("{address}: {}", report.why)));
        }
        let view = self.notifier.cluster.view();
        let rejection = report.reply.as_deref().filter(|reply| reply.starts_with('5'));
        let found = view.row_of(address.domain()).zip(rejection);
        if found.is_some_and(|(row, reply)| view.is_unknown_recipient_reply(&row.name, reply)) {
            report.class = RejectionClass::UnknownUser;
        }
        Ok(Bounce { id, token, report, address })
    }

    async fn process(
        &self,
        message: &LoadedMessage,
        bounce: Bounce,
        generated: &mut Vec<Queued>,
    ) -> BounceOutcome {
        let Bounce { id, token, report, address } = &bounce;
        let claim = match self.bounces.claim(token).await {
            Ok(claim) => claim,
            Err(ClaimError::Seen) => return ignored("seen_before"),
            Err(ClaimError::Full) => return ignored("too_many_kept"),
            Err(ClaimError::Unknown(error)) => return BounceOutcome::Later(error.to_string()),
        };
        let is_genuine = self.is_from_customer(message, address.domain()).await;
        match self.notify_sender(&bounce).await {
            Ok(dsn) => generated.extend(dsn),
            Err(processed) => return processed,
        }
        // A crash may lose a rejection, but must not let a second copy of the bounce count again.
        // The fleet cannot recognize that copy, which has another queue ID.
        if let Err(error) = claim.complete().await {
            tracing::error!(%token, %error, "cannot record a bounce; it could count twice");
        }
        if is_genuine {
            let view = self.notifier.cluster.view();
            let row = view.row_of(address.domain());
            let key = recipient_key(address.canonical(), row.map_or("", |row| &row.name));
            self.records.mark_bounced(&key);
            let is_customer = row.is_some();
            if report.class == RejectionClass::UnknownUser && is_customer {
                // The event uses the queue ID of the bounce, because the original message has left
                // the queue.
                let reply = reply_of(report);
                // The fleet tells by the queue ID whether an earlier owner has received the message.
                let owner = OwnerStamp::default();
                self.blacklist.record(blacklist::rejection(*id, key, wall_time(), &reply, owner));
            }
        }
        let (result, note) = match (is_genuine, report.class) {
            (false, _) => ("unverified", " (not counted: not sent by a server of the domain)"),
            (true, RejectionClass::UnknownUser) => ("unknown_user", ""),
            (true, _) => ("other_permanent", ""),
        };
        BounceOutcome::Done(result, format!("{address} of {}: {}{note}", token.id, report.why))
    }

    /// Returns whether a bounce comes from one of the servers of `domain`, or from a client that
    /// SPF or DKIM authorizes for that domain.
    async fn is_from_customer(&self, bounce: &LoadedMessage, domain: &str) -> bool {
        let Some(client) = bounce.envelope.origin.ip else { return false };
        if self.router.is_server_of(domain, client).await {
            return true;
        }
        // A bounce has no sender, so an address of the domain is checked instead.
        let Ok(sender) = Address::parse(&format!("postmaster@{domain}"), false) else {
            return false;
        };
        let found = self.notifier.authenticate(bounce, &sender).await;
        found.is_some_and(|found| found.confirms_sender(domain))
    }

    /// Notifies the sender of the original message, if the bounce policy allowed that at delivery
    /// and still does.
    async fn notify_sender(&self, bounce: &Bounce) -> Result<Option<Queued>, BounceOutcome> {
        let Bounce { id, token, report, .. } = bounce;
        if let Some(why) = token.no_bounce {
            self.record_suppressed(bounce, why);
            return Ok(None);
        }
        let (records, wanted) = (self.records.clone(), *token);
        let sent = tokio::task::spawn_blocking(move || records.find(&wanted));
        let sent = match sent.await.unwrap_or_else(|error| Err(error.into())) {
            Ok(Some(sent)) => sent,
            Ok(None) => {
                return Err(ignored("unknown_message"));
            }
            Err(error) => {
                return Err(BounceOutcome::Later(format!(
                    "cannot read the original message: {error}"
                )));
            }
        };
        let message = message_from_record(sent);
        let original = OriginalMessage { id: token.id, key: *id, message: &message };
        let failed = RecipientReport {
            recipient: 0,
            cause: Cause::Rejected,
            dsn: report.status.unwrap_or(Enhanced(5, 0, 0)),
            text: reply_of(report),
            is_reply: report.reply.is_some(),
            relay: None,
            attempted_at_us: None,
        };
        match self.notifier.notify(original, &[failed]).await {
            Ok(notified) => Ok(notified.dsn),
            Err(error) => Err(BounceOutcome::Later(format!("cannot notify the sender: {error}"))),
        }
    }

    /// Records a late failure in the metrics and the trace, when its DSN was ruled out at delivery.
    fn record_suppressed(&self, bounce: &Bounce, why: NoBounce) {
        METRICS.dsns_total.with_label_values(&["failed", "suppressed", why.as_str()]).inc();
        let notification = Notification {
            at_us: wall_us(),
            kind: DsnKind::Failed,
            suppressed: Some(why.as_str().to_owned()),
            dsn: None,
            reply: why.append_to(&truncate_reply(&reply_of(&bounce.report))),
        };
        let status = bounce.report.status.unwrap_or(Enhanced(5, 0, 0));
        self.notifier.trace.record_notification(
            bounce.token.id,
            None,
            &bounce.address,
            status,
            notification,
        );
    }

    /// Counts mail as accepted if no bounce arrived within `verp_report_timeout`. Runs until the
    /// stop.
    pub async fn run(self: Arc<Self>) {
        let mut ticks = Ticks::new(TIMEOUT_CHECK_INTERVAL);
        while ticks.tick().await {
            self.accept_unreported().await;
        }
    }

    async fn accept_unreported(&self) {
        let before = wall_time() - self.limits.verp_report_timeout;
        for (address, sent) in self.records.take_unbounced(before) {
            let view = self.notifier.cluster.view();
            let entry = view.blacklist().entry(&address, wall_time());
            let newest = entry.and_then(|entry| entry.rejections.last().copied());
            if newest.is_some_and(|rejected_at| sent.at <= rejected_at) {
                continue; // another host received a bounce
            }
            if let Some(domain) = view.domains().period_at(domain_of(&address), sent.at) {
                self.blacklist.accepted(&view, &domain, address, sent.at);
            }
        }
    }
}

/// Returns the outcome for a bounce that is ignored because it is forged, repeated or unrelated.
fn ignored(why: &'static str) -> BounceOutcome {
    BounceOutcome::Done(why, format!("ignored: {why}"))
}

/// Reads the beginning of a bounce, and removes its dot-stuffing.
async fn text_of(bounce: &LoadedMessage) -> Result<Vec<u8>, ReadError> {
    let (mut text, mut dots) = (Vec::new(), Unstuffer::default());
    let read = bounce.read(BOUNCE_BYTES_MAX, |mut piece| {
        while let Some(part) = dots.next(&mut piece) {
            text.extend_from_slice(part);
        }
    });
    read.await.map(|()| text)
}

/// Returns the reply that a bounce quotes, or else the rule that classified the bounce.
fn reply_of(report: &DsnRecipient) -> String {
    report.reply.clone().unwrap_or_else(|| report.why.clone())
}

/// Rebuilds the original message, without its body, from the record of its VERP delivery.
fn message_from_record(sent: Sent) -> LoadedMessage {
    let header = format!("{}\r\n", sent.header);
    let bytes = header.len() as u64;
    LoadedMessage::in_memory(Arc::new(sent.envelope), Vec::new(), bytes, header.into_bytes().into())
}
