//! Sends the control envelope (`verdict/control.rs`).

use std::time::Duration;

use mxfleet_base::smtp::{Cause, Failure, Recipient, Response, Stage};
use mxfleet_base::system::clock::wall_time;

use super::Engine;
use super::servers::Open;
use crate::attempt::Attempt;
use crate::health::suspicion;
use crate::verdict::{Control, is_doubtful, names_relay};

/// Mailboxes at which the server must do the same. A single one may be closed, or exempt from a block.
const MAJORITY: usize = 2;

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
        let (is_known, mut others) = self.control_recipients(refused);
        // If the recipient may well exist, it is asked first: the server may exempt the others.
        let mut own = None;
        if is_known || (names_relay(failure) && attempt.message.envelope.is_reputable()) {
            own = ask(server, refused.clone(), failure).await;
        }
        if own == Some(Control::Accepted) || (is_known && others.is_empty()) {
            return own;
        }
        // Below a wildcard, a stranger may have invented the domain.
        if others.is_empty() && refused.wildcard.is_none() {
            others.extend(refused.with_local_part("postmaster"));
        }
        let is_refused = own == Some(Control::Refused);
        let (mut acceptances, mut refusals) = (0, usize::from(is_known && is_refused));
        let needed = MAJORITY.min(refusals + others.len());
        for to in others {
            match ask(server, to, failure).await {
                Some(Control::Accepted) => acceptances += 1,
                Some(Control::Refused) => refusals += 1,
                None => break,
            }
            if refusals == needed {
                return Some(Control::Refused);
            } else if acceptances == needed {
                break;
            }
        }
        (acceptances > refusals && !is_refused).then_some(Control::Accepted)
    }

    /// Whether a recipient has received mail, and other mailboxes in its domain that have.
    fn control_recipients(&self, refused: &Recipient) -> (bool, Vec<Recipient>) {
        let (view, key, now) = (self.parts.cluster.view(), refused.key(), wall_time());
        let neighbors = view.recipients().known_neighbors(&key, now);
        let others = neighbors.iter().filter_map(|local| refused.with_local_part(local));
        (view.recipients().is_known(&key, now), others.take(2 * MAJORITY - 1).collect())
    }
}

/// Send one control envelope, and compare the response with the `failure` of a message.
async fn ask(server: &mut Open, mut to: Recipient, failure: &Failure) -> Option<Control> {
    server.connection.hop().alias_of.iter().for_each(|target| to.rewrite(target));
    server.sent += 1;
    // In a box: this future is large, and rarely needed.
    let response = Box::pin(server.connection.verify_as_postmaster(&to.address)).await;
    // Many servers exempt their postmaster from all checks.
    let is_valid = |found: &Control| *found == Control::Refused || !to.address.is_postmaster();
    Control::of(&response, failure).filter(is_valid)
}

/// After a timeout, the control envelope could take as long.
fn needs_control(failure: &Failure, attempt: &Attempt) -> bool {
    let age = Duration::from_micros(attempt.delays.total_us());
    failure.stage >= Stage::Mail
        && failure.cause != Cause::Timeout
        && (is_doubtful(failure, attempt.is_smarthost) || suspicion(failure, age).is_some())
}
