//! What a search returns.

use std::net::IpAddr;

use mxfleet_base::smtp::{DsnKind, FailureKind};
use mxfleet_base::system::clock::exact_moment;
use mxfleet_base::telemetry::delivery_log::{DuplicateCause, Status};
use mxfleet_cluster::json_time::{self, Rfc3339};
use mxfleet_cluster::{OwnerId, UnixTime};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::value;

/// Maximum length of a stored reply.
const REPLY_BYTES_MAX: usize = 300;

/// What became of a message for one recipient.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, clap::ValueEnum, JsonSchema,
)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Accepted, without an attempt so far
    Queued,
    /// Not delivered yet; there will be another attempt
    Deferred,
    /// Accepted by the next server
    Delivered,
    /// Failed, and the sender received a bounce
    Bounced,
    /// Failed, and the sender received no bounce
    Failed,
    /// Deleted by an operator (`mxfleet queue delete`)
    Removed,
    /// Rejected during the SMTP session, so never accepted
    Rejected,
    /// Failed without a bounce, and was queued again under another ID
    Requeued,
    /// Finished, but the result was not recorded: the host crashed, or its trace was full
    #[value(skip)]
    Unknown,
}

impl Outcome {
    /// All outcomes that are stored, by their positions.
    const ALL: [Self; 8] = [
        Self::Queued,
        Self::Deferred,
        Self::Delivered,
        Self::Bounced,
        Self::Failed,
        Self::Removed,
        Self::Rejected,
        Self::Requeued,
    ];

    pub(super) fn code(self) -> i64 {
        self as i64
    }

    pub(super) fn from_code(code: i64) -> Option<Self> {
        Self::ALL.get(usize::try_from(code).ok()?).copied()
    }

    /// The name in tables and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Deferred => "deferred",
            Self::Delivered => "delivered",
            Self::Bounced => "bounced",
            Self::Failed => "failed",
            Self::Removed => "removed",
            Self::Rejected => "rejected",
            Self::Requeued => "requeued",
            Self::Unknown => "unknown",
        }
    }

    /// Whether there will be no other attempt.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Queued | Self::Deferred)
    }
}

impl From<Status> for Outcome {
    fn from(status: Status) -> Self {
        match status {
            Status::Sent => Self::Delivered,
            Status::Deferred => Self::Deferred,
            Status::Bounced => Self::Bounced,
            Status::Failed => Self::Failed,
            Status::Removed | Status::Discarded => Self::Removed,
            Status::Requeued => Self::Requeued,
        }
    }
}

/// What to search for. All conditions must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The address of the sender or author (From field), its domain, or a part of it; empty is the
    /// null reverse-path.
    pub from: Option<String>,
    /// The recipient's address, its domain, or a part of it; also the one in an alias domain.
    pub to: Option<String>,
    /// Only the mail of this customer; `None` stands for all.
    pub owner: Option<OwnerId>,
    /// The Message-ID field, with or without angle brackets.
    pub message_id: Option<String>,
    /// The client's address.
    pub client: Option<IpAddr>,
    /// The outcomes; empty stands for all.
    pub status: Vec<Outcome>,
    /// The earliest time of acceptance: microseconds since 1970, UTC.
    pub since_us: u64,
    /// The latest time of acceptance; `None` is now.
    pub until_us: Option<u64>,
    /// Maximum number of results.
    pub limit: usize,
}

/// The result of a search on one host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchResult {
    /// Newest first, but rejections that may be about other senders are the last.
    pub rows: Vec<TraceRow>,
    /// Known addresses that are similar to the ones searched for, if nothing was found.
    pub similar: Vec<String>,
    /// The first day with records, such as `2010-05-31`.
    pub first_day: Option<String>,
    /// Junk that was only counted, and may include what was searched for.
    pub counted_only: Option<CountedOnly>,
    /// Days that could not be searched, with the reason.
    pub problems: Vec<String>,
}

/// Junk that was counted without its senders and recipients.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CountedOnly {
    /// The time of the first rejection.
    #[serde(rename = "since", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub since_us: u64,
    /// The time of the last rejection.
    #[serde(rename = "until", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub until_us: u64,
}

impl CountedOnly {
    /// The period that includes both.
    pub fn join(one: Option<Self>, other: Option<Self>) -> Option<Self> {
        one.into_iter().chain(other).reduce(|one, other| Self {
            since_us: one.since_us.min(other.since_us),
            until_us: one.until_us.max(other.until_us),
        })
    }
}

impl std::fmt::Display for CountedOnly {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let [since, until] = [self.since_us, self.until_us + 999_999]
            .map(|at_us| exact_moment(UnixTime::from_us(at_us)));
        write!(f, "From {since} to {until}, some rejections were only counted, because of a flood")
    }
}

impl SearchResult {
    /// Keep the newest rows that take about this many bytes together.
    pub fn fit(&mut self, bytes_max: usize) {
        let mut bytes = 0;
        let fits = |row: &TraceRow| {
            bytes += row.bytes();
            bytes <= bytes_max
        };
        if let Some(end) = self.rows.iter().map(fits).position(|fits| !fits) {
            self.rows.truncate(end);
            self.problems.push(format!("only the newest {end} results fit into an answer"));
        }
    }
}

/// A message for one recipient, or rejections of a recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TraceRow {
    /// When the message was accepted, or the recipient last rejected.
    #[serde(rename = "at", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub at_us: u64,
    /// The queue ID; `None` if it was rejected.
    pub id: Option<String>,
    /// The sender's address; empty is the null reverse-path. In rejections, `*@partner.test`
    /// stands for several senders in this domain, and `*` for several in any.
    pub from: String,
    /// The recipient's address. Rejections that were only counted have `*@acme.test`, or `None` if
    /// they concern no customer's domain.
    pub to: Option<String>,
    /// The address that the client gave, if it is in an alias domain.
    pub orig_to: Option<String>,
    /// The outcome.
    pub status: Outcome,
    /// When this host recorded the status.
    #[serde(rename = "updated", with = "json_time::optional_us")]
    #[schemars(with = "Option<Rfc3339>")]
    pub updated_us: Option<u64>,
    /// The server that received the message.
    pub server: Option<String>,
    /// The last reply, or the reason.
    pub reply: Option<String>,
    /// The client.
    pub client: Option<IpAddr>,
    /// The size of the message in bytes, if it is recorded.
    pub size: Option<u64>,
    /// The number of rejections; 1 for a message.
    pub count: u64,
    /// Whether the sender was notified about the recipient.
    pub notifications: Vec<Notification>,
    /// Whether the message is still in a queue.
    pub is_queued: bool,
    /// Whether an operator has stopped its delivery.
    pub is_held: bool,
    /// Why the recipient may receive the message twice.
    pub possible_duplicate: Option<DuplicateCause>,
}

impl TraceRow {
    /// Whether it may be about another sender than `from`, the one that was searched for: of
    /// several rejected senders, only the domain is recorded.
    pub fn is_vague(&self, from: Option<&str>) -> bool {
        self.id.is_none()
            && self.from.starts_with("*@")
            && from.is_some_and(|from| !from.is_empty() && value::is_whole(from))
    }

    /// Its size in an answer, at most.
    pub fn bytes(&self) -> usize {
        let texts = [&self.to, &self.orig_to, &self.server, &self.reply].into_iter().flatten();
        let replies = self.notifications.iter().map(|notification| &notification.reply);
        // Names and numbers take the rest, and some characters are escaped.
        460 + 2 * (self.from.len() + texts.chain(replies).map(String::len).sum::<usize>())
    }
}

/// The sender was notified about a recipient, or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notification {
    /// When the notification was created or withheld.
    #[serde(rename = "at", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub at_us: u64,
    /// The subject.
    pub kind: DsnKind,
    /// Why the sender was not notified.
    pub suppressed: Option<String>,
    /// The queue ID of the DSN.
    pub dsn: Option<String>,
    /// The reply or error that it reports.
    pub reply: String,
}

/// All that a host knows about a message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MessageHistory {
    /// The queue ID.
    pub id: String,
    /// When the message was accepted.
    #[serde(rename = "at", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub at_us: u64,
    /// MAIL FROM; empty for the null reverse-path.
    pub from: String,
    /// The author according to the From field, if it differs from `from` or has a name.
    pub author: Option<String>,
    /// The client's address; `None` for generated mail.
    pub client: Option<IpAddr>,
    /// The client's name in EHLO or HELO.
    pub helo: Option<String>,
    /// The version of TLS.
    pub tls: Option<String>,
    /// Size of the text.
    pub bytes: Option<u64>,
    /// The Message-ID field.
    pub message_id: Option<String>,
    /// The Authentication-Results field, if SPF and DKIM were verified.
    pub authentication: Option<String>,
    /// What filters reported, if the message was marked or not checked.
    pub filters: Vec<String>,
    /// Each recipient.
    pub recipients: Vec<RecipientHistory>,
}

impl MessageHistory {
    /// The time of the first attempt on this host.
    pub fn first_us(&self) -> Option<u64> {
        let attempts = self.recipients.iter().flat_map(|recipient| &recipient.attempts);
        attempts.filter(|attempt| attempt.count > 0).map(|attempt| attempt.first_us).min()
    }
}

/// All that a host knows about a message for one recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecipientHistory {
    /// The address.
    pub address: String,
    /// The address that the client gave, if it is in an alias domain.
    pub orig_to: Option<String>,
    /// The wildcard that it was accepted for.
    pub wildcard: Option<String>,
    /// The customer that it was accepted for.
    pub owner: Option<OwnerId>,
    /// The current outcome.
    pub status: Outcome,
    /// All attempts, oldest first.
    pub attempts: Vec<PastAttempt>,
    /// Whether the sender was notified, oldest first.
    pub notifications: Vec<Notification>,
}

/// An attempt, or several in a row with the same result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PastAttempt {
    /// The time of the first of these attempts.
    #[serde(rename = "first", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub first_us: u64,
    /// The time of the last of these attempts.
    #[serde(rename = "last", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub last_us: u64,
    /// Their number; 0 if another host had this result before it transferred the message.
    pub count: u64,
    /// The result.
    pub status: Outcome,
    /// The server; `None` if none was reached.
    pub server: Option<String>,
    /// Its reply, or a description of the failure.
    pub reply: String,
    /// Where and why it failed; `None` if it succeeded, or if that is not known.
    pub failure: Option<FailureKind>,
    /// Why the recipient may receive the message twice.
    pub possible_duplicate: Option<DuplicateCause>,
}

/// The part of a reply that is stored.
pub(super) fn cut(reply: &str) -> &str {
    &reply[..reply.floor_char_boundary(REPLY_BYTES_MAX)]
}
