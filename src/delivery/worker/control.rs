//! Sends the control envelope, which shows whether a server refuses one message or this relay (see
//! `verdict/control.rs`).

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Failure, Recipient, Response, Stage};
use mxfleet_base::system::clock::wall_time;

use super::Engine;
use super::servers::ServerConnection;
use crate::attempt::Attempt;
use crate::health::suspected_problem;
use crate::verdict::{ControlOutcome, blames_relay, may_concern_relay};

/// The number of mailboxes for which the server must answer the control envelope alike. A single
/// mailbox may be closed, or exempt from a block.
const AGREEING_MAILBOXES: usize = 2;

impl Engine {
    /// Sends control envelopes to a customer's server that has refused the envelope of a message in
    /// a way that may concern all mail. Returns `None` if none is needed, or the replies are
    /// inconclusive.
    pub(super) async fn try_control_envelopes(
        &self,
        server: &mut ServerConnection,
        attempt: &Attempt,
        responses: &[(u32, Response)],
    ) -> Option<ControlOutcome> {
        // Once a message text has been sent, its result must be recorded before anything else is
        // sent.
        let has_text = responses.iter().any(|(_, response)| match response {
            Response::Accepted { .. } => true,
            Response::Failed(failure) => failure.stage >= Stage::Data,
            Response::NotTried => false,
        });
        if has_text || attempt.domain.is_none() || server.connection.has_forwarded_client() {
            return None;
        }
        let (recipient, failure) = responses.iter().find_map(|(recipient, response)| {
            Some((
                *recipient,
                response.failure().filter(|one| needs_control_envelope(one, attempt))?,
            ))
        })?;
        let refused = attempt.message.envelope.recipients.get(recipient as usize)?;
        let (is_known, mut others) = self.control_recipients(refused);
        // If the refused recipient probably exists, it is tried first, because the server may
        // exempt other mailboxes from a block.
        let mut own = None;
        if is_known || (blames_relay(failure) && attempt.message.envelope.is_reputable()) {
            own = send_control_envelope(server, refused.clone(), failure).await;
        }
        if own == Some(ControlOutcome::Accepted) || (is_known && others.is_empty()) {
            return own;
        }
        // Postmaster is no fallback below a wildcard, where a stranger may have invented the
        // domain.
        if others.is_empty() && refused.wildcard.is_none() {
            others.extend(refused.with_local_part("postmaster"));
        }
        let is_refused = own == Some(ControlOutcome::Refused);
        let (mut acceptances, mut refusals) = (0, usize::from(is_known && is_refused));
        let needed = AGREEING_MAILBOXES.min(refusals + others.len());
        for to in others {
            match send_control_envelope(server, to, failure).await {
                Some(ControlOutcome::Accepted) => acceptances += 1,
                Some(ControlOutcome::Refused) => refusals += 1,
                None => break,
            }
            if refusals == needed {
                return Some(ControlOutcome::Refused);
            } else if acceptances == needed {
                break;
            }
        }
        (acceptances > refusals && !is_refused).then_some(ControlOutcome::Accepted)
    }

    /// Returns whether the `refused` recipient has received mail before, and a few other mailboxes
    /// in its domain that have.
    fn control_recipients(&self, refused: &Recipient) -> (bool, Vec<Recipient>) {
        let (view, key, now) = (self.parts.cluster.view(), refused.key(), wall_time());
        let neighbors = view.recipients().known_neighbors(&key, now);
        let others = neighbors.iter().filter_map(|local| refused.with_local_part(local));
        (view.recipients().is_known(&key, now), others.take(2 * AGREEING_MAILBOXES - 1).collect())
    }
}

/// Sends one control envelope, and compares the response with the `failure` of a message.
async fn send_control_envelope(
    server: &mut ServerConnection,
    mut to: Recipient,
    failure: &Failure,
) -> Option<ControlOutcome> {
    server.connection.hop().alias_of.iter().for_each(|target| to.rewrite_domain(target));
    server.sent += 1;
    // The future is boxed because it is large and rarely needed.
    let response = Box::pin(server.connection.verify_as_postmaster(&to.address)).await;
    // Many servers exempt their postmaster from all checks, so only a refusal of that address
    // counts.
    let is_valid =
        |found: &ControlOutcome| *found == ControlOutcome::Refused || !to.address.is_postmaster();
    ControlOutcome::of(&response, failure).filter(is_valid)
}

/// Returns whether a failure calls for a control envelope. A timeout does not, because the control
/// envelope could take just as long.
fn needs_control_envelope(failure: &Failure, attempt: &Attempt) -> bool {
    let age = Duration::from_micros(attempt.delays.total_us());
    failure.stage >= Stage::Mail
        && failure.cause != Cause::Timeout
        && (may_concern_relay(failure, attempt.is_smarthost)
            || suspected_problem(failure, age).is_some())
}
