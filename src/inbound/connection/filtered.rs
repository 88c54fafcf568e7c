//! Logs a message that a filter has refused after its text, and keeps it in the quarantine.
//!
//! The reply has promised the client nothing, so keeping a message is the first work to be skipped.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Envelope, Recipient, Reply};
use mxfleet_base::system::clock;
use mxfleet_base::system::rate::RateLimiter;
use mxfleet_base::telemetry::delivery_log::Acceptance;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{RecipientOutcome, RecipientState};
use mxfleet_state::OwnerId;

use super::Inbound;
use super::intake::{Draft, Intake};
use crate::filter::{Refusal, excerpt, has_quarantine};

/// How many KiB of rejected mail to one customer are kept within `RATE_PERIOD`. Good mail waits
/// for the sync of all that was written before it, so a flood must not keep the disk busy.
const RATE_KIB_MAX: u32 = 64 << 10;
const RATE_PERIOD: Duration = Duration::from_mins(2);

/// A message that a filter has rejected or deferred.
pub(super) struct FilteredMessage<D> {
    pub(super) draft: D,
    pub(super) envelope: Envelope,
    pub(super) bytes: u64,
    pub(super) refusal: Refusal,
}

/// Creates the limit on the mail that enters the quarantine, in KiB for each customer.
pub(super) fn quarantine_rate() -> RateLimiter<OwnerId> {
    RateLimiter::new(RATE_KIB_MAX, RATE_PERIOD)
}

impl<I: Intake> Inbound<I> {
    /// Logs a refused message, and stores it in the background if it belongs in the quarantine.
    pub(super) fn record_filtered(&self, message: FilteredMessage<I::Draft>) {
        let FilteredMessage { draft, mut envelope, bytes, refusal } = message;
        let id = draft.id().to_string();
        if envelope.quarantined.is_some() && self.has_rate_for(&envelope.recipients, bytes) {
            let view = self.policy.state();
            for to in envelope.recipients.iter().filter(|to| has_quarantine(&view, to)) {
                self.log.observers().for_each(|observer| observer.quarantined(to));
            }
            draft.quarantine(envelope.clone(), self.states(&envelope, &refusal.reply));
        } else if envelope.quarantined.is_some() {
            METRICS.quarantine_skipped_total.inc();
            envelope.filter_notes.push("not kept in the quarantine, because of a flood".to_owned());
        }

        let message = Acceptance { id: &id, envelope: &Arc::new(envelope), bytes };
        self.log.rejected_message(&message, refusal.check.into(), &refusal.reply);
    }

    /// Charges a message to the first customer among its recipients who has not used up its rate.
    fn has_rate_for(&self, recipients: &[Recipient], bytes: u64) -> bool {
        let kib = u32::try_from(bytes / 1024 + recipients.len() as u64).unwrap_or(u32::MAX);
        let mut owners = recipients.iter().filter_map(|to| to.owner);
        owners.any(|owner| self.quarantine_rate.take_many(owner, kib, clock::now()).is_ok())
    }

    /// Returns the state of each recipient of a message that was rejected with `reply`.
    fn states(&self, envelope: &Envelope, reply: &Reply) -> Vec<RecipientState> {
        let (view, text) = (self.policy.state(), excerpt(&reply.to_string()));
        let state = |to| RecipientState {
            outcome: Some(match has_quarantine(&view, to) {
                true => RecipientOutcome::Quarantined,
                false => RecipientOutcome::Suppressed,
            }),
            dsn: reply.enhanced,
            last_reply: Some(text.clone()),
            at_us: Some(clock::wall_us()),
            ..RecipientState::default()
        };
        envelope.recipients.iter().map(state).collect()
    }
}
