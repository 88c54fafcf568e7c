//! Recovers delivery results that were reported, but not recorded in the spool, before a crash.
//!
//! A DSN is on disk before the spool records the result that it reports. After a crash in between,
//! only this host knows of it. So at startup, before anything is delivered or transferred, the
//! results are recorded from the queued DSNs. Then there is no second attempt, and no second DSN.
//!
//! Mail to this host's own addresses is different, because its delivery is repeated after a crash.
//! It is not transferred before that, since only this host knows what it has generated already.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{DsnKind, Enhanced, Envelope, Generated, GeneratedKind};
use mxfleet_base::system::clock::wall_us;
use mxfleet_delivery::attempt::LoadedMessage;
use mxfleet_delivery::verdict::{DsnRecipient, classify_dsn};
use mxfleet_delivery::worker::{Recovery, truncate_reply};
use mxfleet_spool::{
    EntryId, Message, RecipientOutcome, RecipientState, RecoveredEntry, StatusUpdate,
};

use super::notify::Notifier;

/// How much of a queued DSN is read to find its machine-readable part.
const DSN_BYTES_MAX: usize = 64 * 1024;
/// The text recorded for a recovered failure whose server reply is lost.
const RECOVERED_FAILURE_REPLY: &str = "reported to the sender before the service was interrupted";
const RECOVERED_DELIVERY_REPLY: &str = "delivered before the service was interrupted";

/// A DSN that was queued at startup: the message that it is about, and its entry for each
/// recipient.
type Dsn = (Generated, Vec<DsnRecipient>);

/// The reconstructed result of a recipient that has no result in the spool.
struct RecoveredResult {
    recipient: u32,
    outcome: RecipientOutcome,
    dsn: Enhanced,
    reply: String,
}

impl Notifier {
    async fn missing_results(&self, message: &Message) -> Vec<StatusUpdate> {
        let dsns = self.read_dsns(message.id).await;
        let (mut missing, mut updates) = (Vec::new(), Vec::new());
        // Generated mail causes no DSNs from which a result could be recovered.
        if message.envelope.is_generated() || !message.hold.is_ours() {
            return updates;
        }
        for (index, state) in (0..).zip(&message.states) {
            let Some(recipient) = message.envelope.recipients.get(index as usize) else { continue };
            if state.outcome.is_some() || self.domains.contains_recipient(recipient) {
                continue;
            }
            match recover_result(index, &dsns) {
                Some(found) => missing.push(found),
                None => updates.extend(recover_delay_warning(index, state, &dsns)),
            }
        }
        updates.extend(missing.into_iter().map(|found| StatusUpdate::Final {
            recipient: found.recipient,
            outcome: found.outcome,
            dsn: found.dsn,
            reply: truncate_reply(&found.reply),
            at_us: wall_us(),
        }));
        updates
    }

    async fn read_dsns(&self, original: EntryId) -> Vec<Dsn> {
        let mut dsns = Vec::new();
        for id in self.generated.take_dsns(original) {
            let spool = self.spool.clone();
            let read = tokio::task::spawn_blocking(move || spool.load(id)).await;
            let Ok(Ok(Some(dsn))) = read else { continue };
            let Some(generated) = dsn.envelope.generated.clone() else { continue };
            let (dsn, mut text) = (LoadedMessage::from_spool(dsn), Vec::new());
            let read = dsn.read(DSN_BYTES_MAX, |piece| text.extend_from_slice(piece));
            if let Err(error) = read.await {
                tracing::warn!(%id, %error, "cannot read a DSN; its existence counts as a report");
            }
            dsns.push((generated, classify_dsn(&text)));
        }
        dsns
    }
}

impl Recovery for Notifier {
    fn on_found(&self, entry: &RecoveredEntry) {
        self.generated.add_recovered(entry);
    }

    fn incomplete_messages(&self) -> BTreeSet<EntryId> {
        self.generated.originals_at_startup()
    }

    fn unrecorded_results<'a>(&'a self, message: &'a Message) -> BoxFuture<'a, Vec<StatusUpdate>> {
        Box::pin(self.missing_results(message))
    }

    fn must_stay(&self, message: &Message) -> bool {
        let is_local = |index: u32| {
            let recipient = message.envelope.recipients.get(index as usize);
            recipient.is_some_and(|found| self.domains.contains_recipient(found))
        };
        let pending = (0..).zip(&message.states).filter(|(_, state)| state.outcome.is_none());
        pending.map(|(index, _)| index).any(is_local) && self.generated.has_any(message.id)
    }

    fn on_removed(&self, id: EntryId, envelope: &Envelope) {
        self.generated.remove(id);
        let original = envelope.generated.as_ref().and_then(|found| found.id.parse().ok());
        if let Some(original) = original
            && !self.spool.is_waiting(original)
        {
            self.generated.remove(original);
        }
    }
}

/// Reconstructs a recipient's result from the DSNs about its message.
fn recover_result(recipient: u32, dsns: &[Dsn]) -> Option<RecoveredResult> {
    if let Some(report) = report_of(recipient, DsnKind::Failed, dsns) {
        let dsn = report.and_then(|found| found.status).unwrap_or(Enhanced(5, 0, 0));
        let reply = report.and_then(|found| found.reply.clone());
        let reply = reply.unwrap_or_else(|| RECOVERED_FAILURE_REPLY.to_owned());
        return Some(RecoveredResult { recipient, outcome: RecipientOutcome::Failed, dsn, reply });
    }
    report_of(recipient, DsnKind::Relayed, dsns)?;
    let (dsn, reply) = (Enhanced(2, 0, 0), RECOVERED_DELIVERY_REPLY.to_owned());
    Some(RecoveredResult { recipient, outcome: RecipientOutcome::Delivered, dsn, reply })
}

/// Finds the entry for `recipient` in a DSN of `kind`. Returns `None` if there is no such DSN, and
/// `Some(None)` if the entry is unreadable.
fn report_of(recipient: u32, kind: DsnKind, dsns: &[Dsn]) -> Option<Option<&DsnRecipient>> {
    dsns.iter().find_map(|(generated, reports)| {
        let place = generated.recipients.iter().position(|other| *other == recipient)?;
        let is_complete = reports.len() == generated.recipients.len();
        let report = reports.get(place).filter(|_| is_complete);
        (generated.kind == GeneratedKind::Dsn(kind)).then_some(report)
    })
}

/// Returns the update that marks a recipient as warned, if a delay warning is queued that the spool
/// has not recorded.
fn recover_delay_warning(
    recipient: u32,
    state: &RecipientState,
    dsns: &[Dsn],
) -> Option<StatusUpdate> {
    if state.warned {
        return None;
    }
    report_of(recipient, DsnKind::Delayed, dsns)?;
    Some(StatusUpdate::Deferred {
        recipient,
        attempts: state.attempts,
        due_us: state.due_us,
        dsn: state.dsn.unwrap_or(Enhanced(4, 4, 1)),
        reply: state.last_reply.clone().unwrap_or_default(),
        at_us: state.at_us.unwrap_or_else(wall_us),
        failure: state.failure,
        warned: true,
    })
}
