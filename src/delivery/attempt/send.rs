//! Sends a message over an open connection.

use std::collections::HashSet;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Envelope, Response, Stage};
use mxfleet_spool::{EntryId, Spool};

use super::form::Offer;
use super::{LoadedMessage, MessageForm};
use crate::client::{Connection, OutgoingMessage, Request};

/// Replaces the return path of messages to domains whose servers send bounces later (VERP).
pub trait ReturnPaths: Send + Sync + 'static {
    /// Returns whether the message gets a return path of its own for each recipient.
    fn applies(&self, message: &LoadedMessage) -> bool;

    /// Returns an envelope for only this recipient, with a return path that identifies the message
    /// and the recipient.
    fn envelope<'a>(
        &'a self,
        id: EntryId,
        message: &'a LoadedMessage,
        recipient: u32,
    ) -> BoxFuture<'a, Envelope>;

    /// Notes that a server has accepted the message with the envelope `sent`.
    fn delivered(&self, id: EntryId, recipient: u32, sent: &Envelope);
}

/// Sends a message to several recipients. Returns the response for each, with the untried
/// recipients at the end.
///
/// A server that limits the recipients of a transaction receives the others in the next
/// transaction. The function returns after a delivery, so that it is recorded before the next
/// transaction and a crash repeats nothing. If the server refuses the text, `form` changes as long
/// as another form may pass. Once each mailbox gets its own text, the function returns after each,
/// so that other mail can go first. `delimiters` begin the extension of a mailbox.
pub async fn send(
    connection: &mut Connection,
    return_paths: &dyn ReturnPaths,
    (spool, id): (&Spool, EntryId),
    message: &LoadedMessage,
    recipients: &[u32],
    (form, delimiters): (&mut MessageForm, &str),
) -> Vec<(u32, Response)> {
    let (mut responses, mut untried) = (Vec::new(), recipients.to_vec());
    let has_own_path = return_paths.applies(message);
    while let Some(first) = untried.first().copied() {
        let most = connection.hop().smtp.recipients_max.map_or(usize::MAX, |most| most as usize);
        let mailbox = |recipient: &u32| message.mailbox(*recipient, delimiters);
        let count = match (has_own_path, form.is_separate) {
            // A transaction has one return path, and each recipient needs its own.
            (true, _) => 1,
            (false, true) => group_first_mailbox(&mut untried, mailbox).min(most),
            (false, false) => untried.len().min(most),
        };
        let asked: Vec<u32> = untried.drain(..count).collect();
        let own = match has_own_path {
            true => Some(return_paths.envelope(id, message, first).await),
            false => None,
        };
        let mut envelope = message.envelope_for(own.as_ref().unwrap_or(&message.envelope)).await;
        if let Some(target) = &connection.hop().alias_of {
            // Rewriting all recipients is harmless, because the recipients of other destinations
            // are not sent.
            envelope.to_mut().recipients.iter_mut().for_each(|to| to.rewrite_domain(target));
        }
        form.adapt_to_history(Offer::new(message, connection), first).await;
        let (text, bytes) = form.text(message);
        let spool = spool.clone();
        let outgoing = OutgoingMessage {
            envelope: &envelope,
            recipients: if has_own_path { &[0] } else { &asked },
            bytes,
            // The text fails before its final dot if another host has become the owner meanwhile.
            text: text.fenced(move || spool.is_queued(id)),
            broke_over_tls: message.broke_over_tls(&asked),
        };
        if !untried.is_empty() {
            connection.cancel_plan(); // the next transaction is for this message
        }
        let mut answered = connection.deliver(outgoing).await;
        let refused = asked.iter().zip(&answered).filter(|(_, one)| is_refused_text(one));
        let mailboxes = refused.map(|(to, _)| mailbox(to)).collect::<HashSet<_>>().len();
        let offer = Offer::new(message, connection);
        let is_adapted = adapt_form(form, id, offer, &mut answered, mailboxes).await;
        // The recipients that the server had no room for go first in the next transaction (RFC 5321
        // section 4.5.3.1.10).
        let (left, tried): (Vec<_>, Vec<_>) =
            asked.into_iter().zip(answered).partition(|(_, one)| *one == Response::NotTried);
        untried.splice(..0, left.iter().map(|(recipient, _)| *recipient));
        let is_delivered = tried.iter().any(|(_, one)| matches!(one, Response::Accepted { .. }));
        if is_delivered && has_own_path {
            return_paths.delivered(id, first, &envelope);
        }
        // Without a result or a new form, another round would do the same again.
        let is_stuck = tried.is_empty() && !is_adapted;
        let is_separate = form.is_separate && !tried.is_empty();
        responses.extend(tried);
        if is_delivered || is_separate || is_stuck || !connection.is_usable() {
            break;
        }
    }
    responses.extend(untried.into_iter().map(|recipient| (recipient, Response::NotTried)));
    responses
}

/// Moves the recipients that have the same `mailbox` as the first recipient to the front. Returns
/// their number.
fn group_first_mailbox<M: Eq>(recipients: &mut Vec<u32>, mailbox: impl Fn(&u32) -> M) -> usize {
    let first = recipients.first().map(&mailbox);
    let same: Vec<u32> = recipients.extract_if(.., |to| Some(mailbox(to)) == first).collect();
    let count = same.len();
    recipients.splice(..0, same);
    count
}

fn is_refused_text(response: &Response) -> bool {
    response.failure().is_some_and(|failure| failure.stage >= Stage::Data)
}

/// Changes `form` if the server may accept the refused text in another form, and resets the
/// refusals to `NotTried`. `mailboxes` is the number of refused mailboxes. Returns whether the form
/// has changed.
async fn adapt_form(
    form: &mut MessageForm,
    id: EntryId,
    offer: Offer<'_>,
    responses: &mut [Response],
    mailboxes: usize,
) -> bool {
    let mut refused: Vec<&mut Response> =
        responses.iter_mut().filter(|one| is_refused_text(one)).collect();
    let Some(failure) = refused.first().and_then(|one| one.failure()) else { return false };
    if !form.adapt(offer, failure, mailboxes).await {
        return false;
    }
    let how = form.describe();
    tracing::info!(%id, "sending the message again, {how}, after the reply: {failure}");
    refused.iter_mut().for_each(|one| **one = Response::NotTried);
    true
}

/// Arranges that the envelope of `message` is pipelined right behind the next text on the
/// connection. Messages whose envelope [`send`] would change wait for their own round trip.
pub(crate) fn pipeline_envelope(
    connection: &mut Connection,
    return_paths: &dyn ReturnPaths,
    message: &LoadedMessage,
    recipients: &[u32],
) {
    let (hop, envelope) = (connection.hop(), &*message.envelope);
    let is_split = hop.smtp.recipients_max.is_some_and(|most| recipients.len() > most as usize);
    let had_trouble = |recipient: &u32| {
        message.last_failure(*recipient).is_some_and(|failure| failure.stage >= Stage::Data)
    };
    if is_split
        || hop.alias_of.is_some()
        || envelope.smtputf8
        || return_paths.applies(message)
        || recipients.iter().any(had_trouble)
    {
        return;
    }
    let mut recipients = recipients.to_vec();
    recipients.sort_by_key(|recipient| message.rank(*recipient));
    connection.plan_ahead(Request { envelope, recipients: &recipients, bytes: message.bytes });
}
