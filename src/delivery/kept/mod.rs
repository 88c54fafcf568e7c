//! Kept mail: messages that have failed or are in the quarantine, and can be queued. This module
//! does no I/O.
//!
//! The spool has the messages, and `index.rs` has one `KeptRecipient` in memory for each of
//! their kept recipients. This module selects among these recipients, and decides how long they
//! stay.

mod budget;
mod digest;
mod index;
mod lifetime;
mod summary;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::sync::Arc;

pub(crate) use budget::{budget, select_evictions};
pub use digest::{Digest, Shortlist};
pub(crate) use index::KeptIndex;
pub(crate) use lifetime::{EXPIRED, EXPIRED_IN_OUTAGE, has_outage};
use mxfleet_base::smtp::{Enhanced, Quarantined, Recipient, ReversePath};
use mxfleet_spool::{EntryId, Message, RecipientOutcome};
use mxfleet_state::settings::FilterKind;
use mxfleet_state::{OwnerId, Person, State};
use mxfleet_util::UnixTime;
pub use summary::{KeptPage, KeptRow, KeptSummary};

use crate::matcher::Matcher;

/// The charge for a kept recipient besides its texts: its records on disk and its row in memory.
const ROW_BYTES: u64 = 1024;

/// A recipient for which a failed or rejected message stays in the spool.
#[derive(Debug, Clone)]
pub(crate) struct KeptRecipient {
    pub(crate) id: EntryId,
    /// The index of the recipient in the envelope.
    pub(crate) index: u32,
    pub(crate) to: Recipient,
    pub(crate) failed_at: UnixTime,
    /// The recipient's share of the space that the message takes, which counts toward the budget.
    /// It is 0 while the message is queued for another recipient.
    pub(crate) bytes: u64,
    dsn: Option<Enhanced>,
    reply: String,
    message: Arc<KeptMessage>,
}

/// What the kept recipients of one message have in common.
#[derive(Debug, Default)]
struct KeptMessage {
    from: ReversePath,
    /// The From field in the header of the message.
    author: Option<String>,
    client: Option<IpAddr>,
    requeues: u8,
    /// The description of the message, while it is in the quarantine.
    quarantined: Option<Box<Quarantined>>,
    /// Whether Rspamd has rejected the message, and not a rule.
    is_by_score: bool,
}

impl KeptRecipient {
    /// Returns the recipients for which `message` is kept.
    pub(crate) fn from_message(message: &Message, now: UnixTime) -> Vec<Self> {
        let envelope = &message.envelope;
        let all = (0..).zip(envelope.recipients.iter().zip(&message.states));
        let kept =
            all.filter(|(_, (_, state))| state.outcome.is_some_and(RecipientOutcome::is_kept));
        let is_waiting = message.is_waiting();
        let (count, bytes) = (kept.clone().count() as u64, stored_bytes(message));
        let common = Arc::new(KeptMessage {
            from: envelope.mail_from.clone(),
            author: envelope.origin.from.clone(),
            client: envelope.origin.ip,
            requeues: envelope.requeues,
            quarantined: envelope.quarantined.clone().filter(|_| envelope.requeued_from.is_none()),
            // Only the verdict in X-Spam-Status records which check it was.
            is_by_score: envelope
                .filter_fields
                .trim_end()
                .ends_with(<&str>::from(FilterKind::Rspamd)),
        });
        let rows = kept.map(|(index, (to, state))| Self {
            id: message.id,
            index,
            to: Recipient {
                has_bounced: state.outcome == Some(RecipientOutcome::KeptAfterBounce),
                ..to.clone()
            },
            // `now` is the default and the upper bound: another host may have sent the outcome
            // without its time, and a clock may have been ahead.
            failed_at: state.at_us.filter(|at| *at > 0).map_or(now, UnixTime::from_us).min(now),
            bytes: if is_waiting { 0 } else { bytes / count + ROW_BYTES },
            dsn: state.dsn,
            reply: state.last_reply.clone().unwrap_or_default(),
            message: Arc::clone(&common),
        });
        rows.collect()
    }

    /// Returns the customer that would receive the message: the one that it was accepted for, unless
    /// an admin has handed it over.
    fn owner(&self, state: &State) -> Option<OwnerId> {
        self.to.destination().row(state).map(|row| row.owner).or(self.to.owner)
    }

    /// Returns the description of the message if it is in the quarantine, or `None` if it has failed.
    pub(crate) fn quarantined(&self) -> Option<&Quarantined> {
        self.message.quarantined.as_deref()
    }

    /// Returns whether `person` is the envelope sender, the author or the recipient, or is named in
    /// a subject that the quarantine shows.
    pub(crate) fn concerns(&self, person: &Person) -> bool {
        let KeptMessage { from, author, .. } = &*self.message;
        let senders = from.iter().chain(self.quarantined().and_then(|it| it.author.as_ref()));
        let mut addresses = senders.chain([&self.to.address, self.to.given_address()]);
        let mut texts = author.iter().chain(self.quarantined().map(|it| &it.subject));
        addresses.any(|address| person.has_address(address.as_str()))
            || texts.any(|text| person.is_named_in(text))
    }
}

/// Returns the size of a message's text, envelope and replies, all of which stay on disk as long as
/// one recipient is kept.
fn stored_bytes(message: &Message) -> u64 {
    let envelope = serde_json::to_vec(&message.envelope).map_or(0, |json| json.len());
    let replies = message.states.iter().flat_map(|state| &state.last_reply).map(String::len);
    message.bytes + (envelope + replies.sum::<usize>()) as u64
}

/// Conditions for kept mail, which must all hold. The default selects all failed mail.
#[derive(Debug, Clone, Default)]
pub struct KeptFilter {
    /// Selects the mail in the quarantine instead of failed mail.
    pub is_quarantined: bool,
    /// The queue IDs of the messages to select; if empty, any ID matches.
    pub ids: Vec<EntryId>,
    /// The conditions on sender, recipient, client and destination, as for queued mail.
    pub matcher: Matcher,
    /// Selects only the mail of this customer.
    pub owner: Option<OwnerId>,
    /// Selects only mail that failed at or after this time.
    pub since: Option<UnixTime>,
    /// Selects only mail that failed before this time.
    pub until: Option<UnixTime>,
    /// Selects only quarantined mail whose subject contains this text, which is in lowercase.
    pub subject: Option<String>,
    /// Selects only mail whose sender has received no bounce.
    pub is_not_bounced: bool,
}

impl KeptFilter {
    /// Returns whether an operator, not a customer, has selected the messages one by one.
    pub(crate) fn is_explicit(&self) -> bool {
        self.owner.is_none() && !self.ids.is_empty()
    }

    pub(crate) fn matches(&self, kept: &KeptRecipient, state: &State) -> bool {
        let is_from = |sender| self.matcher.includes_origin(sender, kept.message.client);
        let author = kept.quarantined().and_then(|it| it.author.as_ref());
        let has_subject = |text: &String| {
            kept.quarantined().is_some_and(|it| it.subject.to_lowercase().contains(text))
        };
        self.is_quarantined == kept.quarantined().is_some()
            && (self.ids.is_empty() || self.ids.contains(&kept.id.public()))
            && !(self.is_not_bounced && kept.to.has_bounced)
            && (self.owner.is_none() || self.owner == kept.owner(state))
            && self.since.is_none_or(|since| kept.failed_at >= since)
            && self.until.is_none_or(|until| kept.failed_at < until)
            && self.subject.as_ref().is_none_or(has_subject)
            && (is_from(kept.message.from.as_ref()) || (author.is_some() && is_from(author)))
            && self.matcher.includes_recipient(&kept.to, || kept.to.routed(state))
    }
}
