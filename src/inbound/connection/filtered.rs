//! Records a message that a filter has refused after its text.

use std::sync::Arc;

use mxfleet_base::smtp::Envelope;
use mxfleet_base::telemetry::delivery_log::Acceptance;

use super::Inbound;
use super::intake::Intake;
use crate::filter::Refusal;

/// A message that a filter has rejected or deferred.
pub(super) struct FilteredMessage {
    /// The queue ID that the message would have had.
    pub(super) id: String,
    pub(super) envelope: Envelope,
    pub(super) bytes: u64,
    pub(super) refusal: Refusal,
}

impl<I: Intake> Inbound<I> {
    /// Logs a refused message.
    pub(super) fn record_filtered(&self, message: FilteredMessage) {
        let FilteredMessage { id, envelope, bytes, refusal } = message;
        if let Some(log) = &self.log {
            let message = Acceptance { id: &id, envelope: &Arc::new(envelope), bytes };
            log.rejected_message(&message, refusal.check.into(), &refusal.reply);
        }
    }
}
