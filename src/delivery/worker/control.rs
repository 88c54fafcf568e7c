//! Sends the control envelope (`verdict/control.rs`).

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Failure, Recipient, Response, Stage};
use mxfleet_base::system::clock::wall_time;

use super::Engine;
use super::servers::Open;
use crate::attempt::Attempt;
use crate::health::suspicion;
use crate::verdict::{Control, is_doubtful};

impl Engine {
    /// Ask a customer's server about the control envelope, if it has refused the envelope of a
    /// message in a way that may concern all mail.
    pub(super) async fn control(
        &self,
        server: &mut Open,
        attempt: &Attempt,
        responses: &[(u32, Response)],
    ) -> Option<Control> {
        // The result of a text must be recorded before anything else is sent.
        let has_text = responses.iter().any(|(_, response)| match response {
            Response::Accepted { .. } => true,
            Response::Failed(failure) => failure.stage >= Stage::Data,
            Response::NotTried => false,
        });
        if has_text || attempt.domain.is_none() || server.connection.is_introduced() {
            return None;
        }
        let (recipient, failure) = responses.iter().find_map(|(recipient, response)| {
            Some((*recipient, response.failure().filter(|one| needs_control(one, attempt))?))
        })?;
        let refused = attempt.message.envelope.recipients.get(recipient as usize)?;
        let mut to = self.control_recipient(refused)?;
        server.connection.hop().alias_of.iter().for_each(|target| to.rewrite(target));
        server.sent += 1;
        // In a box: this future is large, and rarely needed.
        let response = Box::pin(server.connection.verify_as_postmaster(&to.address)).await;
        // Many servers exempt their postmaster from all checks.
        let is_valid = |found: &Control| *found == Control::Refused || !to.address.is_postmaster();
        Control::of(&response, failure).filter(is_valid)
    }

    /// A mailbox in the same domain that has received mail, or else the postmaster. Below a
    /// wildcard, a stranger may have invented the domain.
    fn control_recipient(&self, refused: &Recipient) -> Option<Recipient> {
        let view = self.parts.cluster.view();
        let known = view.recipients().known_neighbor(&refused.key(), wall_time());
        let postmaster =
            || refused.with_local_part("postmaster").filter(|to| to.wildcard.is_none());
        known.and_then(|local| refused.with_local_part(local)).or_else(postmaster)
    }
}

/// After a timeout, the control envelope could take as long.
fn needs_control(failure: &Failure, attempt: &Attempt) -> bool {
    let age = Duration::from_micros(attempt.delays.total_us());
    failure.stage >= Stage::Mail
        && failure.cause != Cause::Timeout
        && (is_doubtful(failure, attempt.is_smarthost) || suspicion(failure, age).is_some())
}
