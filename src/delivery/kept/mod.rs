//! Kept mail: messages that failed without a bounce, and can be delivered again. Pure.
//!
//! The spool has the messages, and `worker/kept.rs` has one [`KeptRecipient`] in memory for each of
//! their failed recipients. This module selects among them, and decides which ones must go.

mod budget;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::net::IpAddr;

use mxfleet_base::smtp::{Address, Recipient, ReversePath};
use mxfleet_cluster::{OwnerId, Person, UnixTime};
use mxfleet_spool::{EntryId, Message, Outcome};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub(crate) use budget::displaced;

use crate::matcher::Matcher;

/// A recipient counts as at least this many bytes, so that the budget also bounds memory.
const RECIPIENT_BYTES_MIN: u64 = 16 << 10;
/// Rows of a summary, which fill a page.
const ROWS_MAX: usize = 25;

/// A recipient for which a message is kept.
#[derive(Debug, Clone)]
pub(crate) struct KeptRecipient {
    pub(crate) id: EntryId,
    /// Its index in the envelope.
    pub(crate) index: u32,
    pub(crate) to: Recipient,
    pub(crate) failed_at: UnixTime,
    /// Its part of the message's size.
    bytes: u64,
    from: ReversePath,
    /// The From field.
    author: Option<String>,
    client: Option<IpAddr>,
    reply: String,
}

impl KeptRecipient {
    /// The recipients for which this host keeps a message.
    pub(crate) fn all(message: &Message, now: UnixTime) -> Vec<Self> {
        let envelope = &message.envelope;
        let all = (0..).zip(envelope.recipients.iter().zip(&message.states));
        let kept = all.filter(|(_, (_, state))| {
            state.outcome == Some(Outcome::Kept) && message.hold.is_ours()
        });
        let count = kept.clone().count() as u64;
        let rows = kept.map(|(index, (to, state))| Self {
            id: message.id,
            index,
            to: to.clone(),
            // An update that is not written yet has no time, and a clock may have been ahead.
            failed_at: state.at_us.filter(|at| *at > 0).map_or(now, UnixTime::from_us).min(now),
            bytes: (message.bytes / count).max(RECIPIENT_BYTES_MIN),
            from: envelope.mail_from.clone(),
            author: envelope.origin.from.clone(),
            client: envelope.origin.ip,
            reply: state.last_reply.clone().unwrap_or_default(),
        });
        rows.collect()
    }

    /// Whether a person is the sender, the author or the recipient.
    pub(crate) fn concerns(&self, person: &Person) -> bool {
        let mut addresses = self.from.iter().chain([&self.to.address, self.to.given()]);
        addresses.any(|address| person.has(address.as_str()))
            || self.author.as_ref().is_some_and(|field| person.is_named_in(field))
    }
}

/// Conditions for kept mail, which must all hold. The default selects everything.
#[derive(Debug, Clone, Default)]
pub struct KeptFilter {
    /// Only these messages, unless it is empty.
    pub ids: Vec<EntryId>,
    /// The conditions that queued mail has too.
    pub matcher: Matcher,
    /// Only mail that was accepted for this customer.
    pub owner: Option<OwnerId>,
    /// Only mail that failed at or after this time.
    pub since: Option<UnixTime>,
}

impl KeptFilter {
    pub(crate) fn matches(&self, kept: &KeptRecipient) -> bool {
        (self.ids.is_empty() || self.ids.contains(&kept.id))
            && (self.owner.is_none() || self.owner == kept.to.owner)
            && self.since.is_none_or(|since| kept.failed_at >= since)
            && self.matcher.includes_origin(kept.from.as_ref(), kept.client)
            && self.matcher.includes_recipient(&kept.to, || kept.to.destination())
    }
}

/// Kept mail at a glance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptSummary {
    /// The number of messages.
    pub messages: u64,
    /// The number of their failed recipients.
    pub recipients: u64,
    /// The first of these recipients: known addresses before the others, then the newest first.
    pub first: Vec<KeptRow>,
}

/// A message that is kept for a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptRow {
    /// The queue ID.
    pub id: String,
    /// MAIL FROM; empty is the null reverse-path.
    pub from: String,
    /// The recipient.
    pub to: String,
    /// Whether the recipient was listed or verified, or had received mail before.
    pub is_known: bool,
    /// When the delivery failed.
    pub failed_at: UnixTime,
    /// The last reply.
    pub reply: String,
}

impl KeptSummary {
    /// `kept` has the order of the queue IDs.
    pub(crate) fn of(mut kept: Vec<&KeptRecipient>) -> Self {
        let messages = kept.chunk_by(|one, next| one.id == next.id).count() as u64;
        kept.sort_by_key(|row| (row.to.is_unknown, Reverse(row.failed_at)));
        let first = kept.iter().take(ROWS_MAX).map(|row| KeptRow {
            id: row.id.to_string(),
            from: row.from.as_ref().map(Address::to_string).unwrap_or_default(),
            to: row.to.address.to_string(),
            is_known: !row.to.is_unknown,
            failed_at: row.failed_at,
            reply: row.reply.clone(),
        });
        Self { messages, recipients: kept.len() as u64, first: first.collect() }
    }

    /// Add the summary of another host.
    pub fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.recipients += other.recipients;
        self.first.extend(other.first);
        self.first.sort_by_key(|row| Reverse((row.is_known, row.failed_at)));
        self.first.truncate(ROWS_MAX);
    }
}
