//! Counts kept mail, and lists it page by page. This module does no I/O.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::str::FromStr;

use mxfleet_base::smtp::{Address, Quarantined};
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::KeptRecipient;

/// The most rows in a summary of kept mail, which fill one page.
const ROWS_MAX: usize = 25;

/// A summary of kept mail: messages that have failed, or that are in the quarantine.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeptSummary {
    /// The number of kept messages.
    pub messages: u64,
    /// The number of failed recipients of the kept messages.
    pub recipients: u64,
    /// Up to 25 of the failed recipients: known addresses before the others, then the newest first.
    pub first: Vec<KeptRow>,
    /// The number of failed recipients on earlier pages.
    #[serde(default)]
    pub skipped: u64,
    /// The `page` that continues the list, if there are more recipients.
    #[serde(default)]
    pub next_page: Option<String>,
}

/// A message that is kept for one recipient, and can be queued.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KeptRow {
    /// The queue ID of the message.
    pub id: String,
    /// The envelope sender (MAIL FROM); empty for the null reverse-path.
    pub from: String,
    /// The address of the recipient whose delivery failed.
    pub to: String,
    /// Whether the recipient was listed or verified, or had received mail before.
    pub is_known: bool,
    /// Whether the sender has received a bounce, and so may have sent the message again.
    pub bounced: bool,
    /// When the delivery failed, or the message was rejected.
    pub failed_at: UnixTime,
    /// The server's reply to the last delivery attempt, or the reply that rejected the message.
    pub reply: String,
    /// The IP address of the SMTP client.
    pub client: Option<IpAddr>,
    /// The description of the message, if it is in the quarantine.
    pub quarantined: Option<Quarantined>,
}

/// A place in the list: whether the address is unknown, the time in milliseconds, the queue ID and
/// the recipient. A page begins after the last row of the previous one, so that no row is skipped
/// when mail comes and goes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeptPage(bool, Reverse<u64>, String, String);

impl FromStr for KeptPage {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (is_unknown, at, id, to) = serde_json::from_str(text)?;
        Ok(Self(is_unknown, Reverse(at), id, to))
    }
}

impl KeptRow {
    pub(super) fn new(row: &KeptRecipient) -> Self {
        Self {
            id: row.id.to_string(),
            from: row.message.from.as_ref().map(Address::to_string).unwrap_or_default(),
            to: row.to.address.to_string(),
            is_known: !row.to.is_unknown,
            bounced: row.to.has_bounced,
            failed_at: row.failed_at,
            reply: row.reply.clone(),
            client: row.message.client,
            quarantined: row.quarantined().cloned(),
        }
    }

    fn place(&self) -> KeptPage {
        KeptPage(!self.is_known, Reverse(self.failed_at.ms()), self.id.clone(), self.to.clone())
    }
}

impl KeptSummary {
    /// Summarizes `kept`, which must be sorted by queue ID, and lists the rows after `page`.
    pub(crate) fn of(kept: &[&KeptRecipient], page: Option<&KeptPage>) -> Self {
        let messages = kept.chunk_by(|one, next| one.id == next.id).count() as u64;
        // The texts of a row are made only where the time does not decide, which is rare.
        let rank = |row: &KeptRecipient| (row.to.is_unknown, Reverse(row.failed_at.ms()));
        let is_after = |row: &KeptRecipient, page: &KeptPage| {
            let order = rank(row).cmp(&(page.0, page.1));
            order.then_with(|| KeptRow::new(row).place().cmp(page)).is_gt()
        };
        let later = kept.iter().copied().filter(|row| page.is_none_or(|page| is_after(row, page)));
        let mut later = Vec::from_iter(later);
        let skipped = (kept.len() - later.len()) as u64;
        later.sort_unstable_by_key(|row| rank(row));
        let last = later.get(ROWS_MAX - 1).map(|row| rank(row));
        later.retain(|row| last.is_none_or(|last| rank(row) <= last));

        let (recipients, first) =
            (kept.len() as u64, later.into_iter().map(KeptRow::new).collect());
        let mut summary = Self::default();
        summary.add(Self { messages, recipients, first, skipped, next_page: None });
        summary
    }

    /// Merges the summary of another host into this summary.
    pub fn add(&mut self, other: Self) {
        self.messages += other.messages;
        self.recipients += other.recipients;
        self.skipped += other.skipped;
        self.first.extend(other.first);
        self.first.sort_by_cached_key(KeptRow::place);
        self.first.truncate(ROWS_MAX);
        let has_more = self.skipped + (self.first.len() as u64) < self.recipients;
        self.next_page = self.first.last().filter(|_| has_more).map(|row| {
            let KeptPage(is_unknown, Reverse(at), id, to) = row.place();
            serde_json::json!([is_unknown, at, id, to]).to_string()
        });
    }
}
