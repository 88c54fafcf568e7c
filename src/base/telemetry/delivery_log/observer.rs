//! How the trace and the statistics learn of the events of the delivery log.

use super::{Acceptance, Attempt, EarlierResult, Rejection};
use crate::smtp::{Recipient, RejectionKind, Reply};

/// A subscriber to the events of the delivery log. Its methods must return quickly, because mail
/// waits for them.
pub trait Observer: Send + Sync {
    /// Handles the acceptance of a message into the queue.
    fn accepted(&self, acceptance: &Acceptance<'_>);
    /// Handles a message transferred from another host, which may have finished some recipients.
    fn transferred(&self, acceptance: &Acceptance<'_>, results: &[EarlierResult<'_>]);
    /// Handles the result of a delivery attempt for one recipient.
    fn attempted(&self, attempt: &Attempt<'_>);
    /// Handles the rejection of a recipient, message or connection.
    fn rejected(&self, rejection: &Rejection<'_>);
    /// Handles a message that was rejected with `reply` after its text, once for all recipients.
    fn rejected_message(&self, _message: &Acceptance<'_>, _kind: RejectionKind, _reply: &Reply) {}
    /// Handles a recipient for which a rejected message is kept in the quarantine.
    fn quarantined(&self, _to: &Recipient) {}
    /// Handles a message that leaves the quarantine, before it is [accepted](Self::accepted).
    fn released(&self, _message: &Acceptance<'_>) {}
    /// Counts a rejection without keeping its details, because its domain has exceeded the budget
    /// of logged rejections.
    fn counted(&self, rejection: &Rejection<'_>);
}
