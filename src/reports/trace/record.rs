//! The filter and the result types of trace searches.

use std::net::IpAddr;

use mxfleet_base::smtp::{DsnKind, FailureKind};
use mxfleet_base::system::clock::format_exact_time;
use mxfleet_base::telemetry::delivery_log::{DuplicateCause, Encryption, Status};
use mxfleet_state::OwnerId;
use mxfleet_util::json_time::Rfc3339;
use mxfleet_util::{UnixTime, json_time};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::value;

/// The length at which the trace truncates SMTP replies.
const REPLY_BYTES_MAX: usize = 300;

/// What became of a message for one recipient.
#[derive(
    Debug,
    Clone,
    Copy,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    clap::ValueEnum,
    JsonSchema,
    IntoStaticStr,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "snake_case")]
#[schemars(rename = "Outcome")]
pub enum TraceStatus {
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
    /// Failed, and was queued again under another ID
    Requeued,
    /// Finished, but the result was not recorded: the host crashed, or its trace was full
    #[value(skip)]
    Unknown,
}

impl TraceStatus {
    /// Returns whether the delivery has failed, with or without a bounce.
    pub fn is_failure(self) -> bool {
        matches!(self, Self::Bounced | Self::Failed)
    }

    /// The outcomes that can be stored, indexed by their code in the database.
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

    /// Returns the name of the outcome in tables and JSON.
    pub fn as_str(self) -> &'static str {
        self.into()
    }

    /// Returns whether no further delivery attempt follows this outcome.
    pub fn is_final(self) -> bool {
        !matches!(self, Self::Queued | Self::Deferred)
    }
}

impl From<Status> for TraceStatus {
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

/// The conditions of a trace search, all of which must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Filter {
    /// The [search](mxfleet_base::smtp::AddressSearch) for the envelope sender or the From address.
    pub from: Option<String>,
    /// The search for the recipient. The address given in an alias domain matches too.
    pub to: Option<String>,
    /// The customer whose mail is searched, or `None` for all mail.
    pub owner: Option<OwnerId>,
    /// The Message-ID field, with or without angle brackets.
    pub message_id: Option<String>,
    /// The IP address of the SMTP client to match.
    pub client: Option<IpAddr>,
    /// The outcomes to match. An empty list matches all.
    pub status: Vec<TraceStatus>,
    /// The earliest time of acceptance: microseconds since 1970, UTC.
    pub since_us: u64,
    /// The latest time of acceptance; `None` is now.
    pub until_us: Option<u64>,
    /// The maximum number of results.
    pub limit: usize,
    /// The characters that begin an address extension. Each host sets them for its own search.
    #[serde(skip)]
    pub delimiters: String,
}

/// The result of a search on one host.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SearchResult {
    /// The matches, newest first. Rejections that match only the sender's domain come last.
    pub rows: Vec<TraceRow>,
    /// Known addresses that are similar to the ones searched for, if nothing was found.
    pub similar: Vec<String>,
    /// The first day with records, such as `2010-05-31`.
    pub first_day: Option<String>,
    /// The period in which rejections were counted without details, if they may include matches.
    pub counted_only: Option<CountedOnly>,
    /// The start and end of each period in which records were dropped, in microseconds since 1970.
    pub dropped_us: Vec<(u64, u64)>,
    /// Days that could not be searched, with the reason.
    pub problems: Vec<String>,
}

/// A period in which rejections were counted without their senders and recipients, because of a
/// flood.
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
    /// Returns the shortest period that includes both `one` and `other`.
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
            .map(|at_us| format_exact_time(UnixTime::from_us(at_us)));
        write!(f, "From {since} to {until}, some rejections were only counted, because of a flood")
    }
}

impl SearchResult {
    /// Keeps the newest rows that fit into about `bytes_max` bytes, and notes any truncation in
    /// `problems`.
    pub fn truncate_to_bytes(&mut self, bytes_max: usize) {
        let mut bytes = 0;
        let fits = |row: &TraceRow| {
            bytes += row.encoded_bytes_max();
            bytes <= bytes_max
        };
        if let Some(end) = self.rows.iter().map(fits).position(|fits| !fits) {
            self.rows.truncate(end);
            self.problems.push(format!("only the newest {end} results fit into an answer"));
        }
    }
}

/// One result of a trace search: a message to one recipient, or the rejections of a recipient.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TraceRow {
    /// When the message was accepted, or the recipient last rejected.
    #[serde(rename = "at", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub at_us: u64,
    /// The queue ID of the message; `None` if the recipient was rejected before the text.
    pub id: Option<String>,
    /// The sender's address; empty is the null reverse-path. In rejections, `*@partner.test`
    /// stands for several senders in this domain, and `*` for several in any.
    pub from: String,
    /// The recipient's address. Rejections that were only counted have `*@acme.test`, or `None` if
    /// they concern no customer's domain.
    pub to: Option<String>,
    /// The address that the client gave, if it is in an alias domain.
    pub orig_to: Option<String>,
    /// What became of the message for this recipient.
    pub status: TraceStatus,
    /// When this host recorded the status.
    #[serde(rename = "updated", with = "json_time::optional_us")]
    #[schemars(with = "Option<Rfc3339>")]
    pub updated_us: Option<u64>,
    /// The server that received the message.
    pub server: Option<String>,
    /// The last SMTP reply, or a description of the failure or rejection.
    pub reply: Option<String>,
    /// The IP address of the SMTP client, if known.
    pub client: Option<IpAddr>,
    /// The size of the message in bytes, if it is recorded.
    pub size: Option<u64>,
    /// The score that Rspamd has given the message.
    pub score: Option<f64>,
    /// Whether the message was marked as spam.
    pub is_spam: bool,
    /// The number of rejections; 1 for a message.
    pub count: u64,
    /// The delivery status notifications about this recipient that were sent or suppressed.
    pub notifications: Vec<Notification>,
    /// Whether the message is still in a queue.
    pub is_queued: bool,
    /// Whether the message is held until an operator releases it.
    pub is_held: bool,
    /// Why the recipient may receive the message twice.
    pub possible_duplicate: Option<DuplicateCause>,
}

impl TraceRow {
    /// Returns whether this row may concern a sender other than the searched address `from`. For
    /// several rejected senders, only their domain is recorded.
    pub fn may_be_other_sender(&self, from: Option<&str>) -> bool {
        self.id.is_none()
            && self.from.starts_with("*@")
            && from.is_some_and(|from| !from.is_empty() && value::is_complete_address(from))
    }

    /// Returns an upper bound on the size of this row in a response.
    pub fn encoded_bytes_max(&self) -> usize {
        let texts = [&self.to, &self.orig_to, &self.server, &self.reply].into_iter().flatten();
        let replies = self.notifications.iter().map(|notification| &notification.reply);
        // The constant covers field names and numbers, and the factor covers escaped characters.
        500 + 2 * (self.from.len() + texts.chain(replies).map(String::len).sum::<usize>())
    }
}

/// A delivery status notification (DSN) about one recipient, which was sent or suppressed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Notification {
    /// When the notification was created or withheld.
    #[serde(rename = "at", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub at_us: u64,
    /// Whether the DSN reports a failure, a delay or a successful relay.
    pub kind: DsnKind,
    /// Why the DSN was suppressed; `None` if it was sent.
    pub suppressed: Option<String>,
    /// The queue ID of the DSN.
    pub dsn: Option<String>,
    /// The server's reply or the error that the DSN reports.
    pub reply: String,
}

/// All that a host knows about a message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MessageHistory {
    /// The queue ID of the message.
    pub id: String,
    /// When the message was accepted.
    #[serde(rename = "at", with = "json_time::us")]
    #[schemars(with = "Rfc3339")]
    pub at_us: u64,
    /// The envelope sender (MAIL FROM); empty for the null reverse-path.
    pub from: String,
    /// The author according to the From field, if it differs from `from` or has a name.
    pub author: Option<String>,
    /// The IP address of the SMTP client; `None` for generated mail.
    pub client: Option<IpAddr>,
    /// The client's name in EHLO or HELO.
    pub helo: Option<String>,
    /// The TLS version with which the message was received, if any.
    pub tls: Option<String>,
    /// The size of the message in bytes, if it is recorded.
    pub bytes: Option<u64>,
    /// The value of the Message-ID header field, if any.
    pub message_id: Option<String>,
    /// The Authentication-Results field, if SPF and DKIM were verified.
    pub authentication: Option<String>,
    /// What filters reported, and which rules about the sender applied or did not.
    pub filters: Vec<String>,
    /// The score that Rspamd has given the message.
    pub score: Option<f64>,
    /// The delivery history of each recipient, in the order of the envelope.
    pub recipients: Vec<RecipientHistory>,
}

impl MessageHistory {
    /// Returns whether the message was rejected after its text, and so was never accepted.
    pub fn is_rejected(&self) -> bool {
        let mut attempts = self.recipients.iter().flat_map(|recipient| &recipient.attempts);
        attempts.any(|attempt| attempt.status == TraceStatus::Rejected)
    }

    /// The time of the first attempt on this host.
    pub fn first_attempt_us(&self) -> Option<u64> {
        let attempts = self.recipients.iter().flat_map(|recipient| &recipient.attempts);
        attempts.filter(|attempt| attempt.count > 0).map(|attempt| attempt.first_us).min()
    }
}

/// All that a host knows about a message for one recipient.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RecipientHistory {
    /// The recipient's email address.
    pub address: String,
    /// The address that the client gave, if it is in an alias domain.
    pub orig_to: Option<String>,
    /// The wildcard domain under which the recipient was accepted, if any.
    pub wildcard: Option<String>,
    /// The customer who owned the recipient's domain when the message was accepted.
    pub owner: Option<OwnerId>,
    /// What has become of the message for this recipient so far.
    pub status: TraceStatus,
    /// The delivery attempts for this recipient, oldest first.
    pub attempts: Vec<PastAttempt>,
    /// The delivery status notifications that were sent or suppressed, oldest first.
    pub notifications: Vec<Notification>,
}

/// A delivery attempt, or several consecutive attempts with the same result.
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
    /// The number of attempts; 0 if another host had this result before it transferred the message.
    pub count: u64,
    /// The outcome of the attempts.
    pub status: TraceStatus,
    /// The server that was tried, as `name[ip]:port`; `None` if none was reached.
    pub server: Option<String>,
    /// The server's reply, or a description of the failure.
    pub reply: String,
    /// The stage and cause of the failure; `None` if the attempt succeeded or they are unknown.
    pub failure: Option<FailureKind>,
    /// Why the recipient may receive the message twice.
    pub possible_duplicate: Option<DuplicateCause>,
    /// How the connection was encrypted; `null` if no server answered, or that was not recorded.
    #[serde(default)]
    pub encryption: Option<Encryption>,
}

/// Cuts `reply` to the length that the trace stores.
pub(super) fn truncate_reply(reply: &str) -> String {
    mxfleet_state::shorten_reply(reply, REPLY_BYTES_MAX)
}
