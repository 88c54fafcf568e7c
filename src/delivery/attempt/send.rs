//! Sends a message over an open connection.

use futures_util::future::BoxFuture;

use super::{AttemptResults, LoadedMessage};
use crate::base::smtp::{Envelope, Response};
use crate::delivery::client::{Connection, Outgoing};
use crate::spool::EntryId;

/// Replaces the return path of messages to domains whose servers send bounces later (VERP).
pub trait ReturnPaths: Send + Sync + 'static {
    /// Whether the message gets a return path of its own for each recipient.
    fn applies(&self, message: &LoadedMessage) -> bool;

    /// The envelope for one recipient.
    fn envelope<'a>(
        &'a self,
        id: EntryId,
        message: &'a LoadedMessage,
        recipient: u32,
    ) -> BoxFuture<'a, Envelope>;

    /// A server accepted the message with this envelope.
    fn delivered(&self, id: EntryId, recipient: u32, sent: &Envelope);
}

/// Send a message to several recipients. A server that accepts fewer in one transaction receives
/// the others in the next one. The loop ends after a delivery, so that it is recorded before the
/// next transaction and a crash repeats nothing.
pub async fn send(
    connection: &mut Connection,
    message: &LoadedMessage,
    recipients: &[u32],
) -> AttemptResults {
    let mut replies = AttemptResults::none(recipients);
    let envelope = message.envelope_for(&message.envelope).await;
    loop {
        let outgoing = Outgoing {
            envelope: &envelope,
            recipients: &replies.untried,
            bytes: message.bytes,
            text: message.text(),
            broke_over_tls: message.broke_over_tls(&replies.untried),
        };
        let responses = connection.deliver(outgoing).await;
        let asked = std::mem::take(&mut replies.untried);
        for (recipient, response) in asked.iter().zip(responses) {
            replies.add(*recipient, response, connection.is_introduced());
        }
        let is_stuck = replies.untried.is_empty() || replies.untried.len() == asked.len();
        if replies.has_delivered() || is_stuck || !connection.is_usable() {
            return replies;
        }
    }
}

/// Send a message with a separate return path for each recipient, in one transaction each. Ends
/// after a delivery, as [`send`].
pub async fn send_separately(
    connection: &mut Connection,
    return_paths: &dyn ReturnPaths,
    id: EntryId,
    message: &LoadedMessage,
    recipients: &[u32],
) -> AttemptResults {
    let mut replies = AttemptResults::none(recipients);
    while let Some(recipient) = replies.untried.first().copied() {
        let envelope: Envelope = return_paths.envelope(id, message, recipient).await;
        let envelope = message.envelope_for(&envelope).await;
        let (bytes, text) = (message.bytes, message.text());
        let broke_over_tls = message.broke_over_tls(&[recipient]);
        let outgoing =
            Outgoing { envelope: &envelope, recipients: &[0], bytes, text, broke_over_tls };
        let Some(response) = connection.deliver(outgoing).await.pop() else { break };
        if response == Response::NotTried {
            break;
        }
        replies.untried.remove(0);
        replies.add(recipient, response, connection.is_introduced());
        if replies.has_delivered() {
            return_paths.delivered(id, recipient, &envelope);
            break;
        }
        if !connection.is_usable() {
            break;
        }
    }
    replies
}
