//! Sends a message over an open connection.

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Envelope, Response};
use mxfleet_spool::EntryId;

use super::LoadedMessage;
use crate::client::{Connection, Outgoing};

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

/// Send a message to several recipients. Returns the response for each, with those that were not
/// tried at the end.
///
/// A server that accepts fewer in one transaction receives the others in the next one. The loop
/// ends after a delivery, so that it is recorded before the next transaction and a crash repeats
/// nothing.
pub async fn send(
    connection: &mut Connection,
    return_paths: &dyn ReturnPaths,
    id: EntryId,
    message: &LoadedMessage,
    recipients: &[u32],
) -> Vec<(u32, Response)> {
    let (mut responses, mut untried) = (Vec::new(), recipients.to_vec());
    let is_separate = return_paths.applies(message);
    while let Some(first) = untried.first().copied() {
        let (own, asked) = match is_separate {
            true => {
                (Some(return_paths.envelope(id, message, first).await), vec![untried.remove(0)])
            }
            false => (None, std::mem::take(&mut untried)),
        };
        let mut envelope = message.envelope_for(own.as_ref().unwrap_or(&message.envelope)).await;
        if let Some(target) = &connection.hop().alias_of {
            // Those of other destinations are not sent.
            envelope.to_mut().recipients.iter_mut().for_each(|to| to.rewrite(target));
        }
        let outgoing = Outgoing {
            envelope: &envelope,
            recipients: if is_separate { &[0] } else { &asked },
            bytes: message.bytes,
            text: message.text(),
            broke_over_tls: message.broke_over_tls(&asked),
        };
        let answered = asked.iter().copied().zip(connection.deliver(outgoing).await);
        let (left, tried): (Vec<_>, Vec<_>) =
            answered.partition(|(_, one)| *one == Response::NotTried);
        untried.splice(..0, left.iter().map(|(recipient, _)| *recipient));
        let is_delivered = tried.iter().any(|(_, one)| matches!(one, Response::Accepted { .. }));
        if is_delivered && is_separate {
            return_paths.delivered(id, first, &envelope);
        }
        let is_stuck = tried.is_empty() || untried.is_empty();
        responses.extend(tried);
        if is_delivered || is_stuck || !connection.is_usable() {
            break;
        }
    }
    responses.extend(untried.into_iter().map(|recipient| (recipient, Response::NotTried)));
    responses
}
