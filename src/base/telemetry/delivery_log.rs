//! The delivery log: lines for each accepted message, each attempt for a recipient, each message
//! that leaves the queue, and each rejection.
//!
//! ```text
//! 2026-11-24T10:00:00.123456Z mx1 postfix/smtp[812]: 0bVxK2pqzr001: to=<a@acme.test>,
//!   relay=mail.acme.test[192.0.2.7]:25, delay=1.2, delays=0.1/0/0.4/0.7, dsn=2.0.0, status=sent
//!   (250 2.0.0 ok)
//! ```
//!
//! The four delays are: until the message was due, until the attempt, for the connection, and for
//! the transaction. A thread writes the lines. If it is slower than the mail, lines are dropped and
//! counted, those about rejections first. A delivery or a shutdown never waits for it. Junk is
//! only counted beyond a budget (`budget.rs`).

mod budget;
mod json;
mod postfix;

use std::fmt::{self, Write as _};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::OwnerId;
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::budget::{Budget, Fate, Omitted};
use self::postfix::PostfixFormat;
use super::line_writer::LineWriter;
pub use super::line_writer::Target;
use super::metrics::METRICS;
use crate::config::Limits;
use crate::smtp::{Address, Enhanced, Envelope, FailureKind, RejectionKind, is_unprintable};
use crate::system::clock::wall_us;

/// Maximum length of a server's reply.
const REPLY_BYTES_MAX: usize = 400;

/// The format of the lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Format {
    /// The format of Postfix.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The result of an attempt for one recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The server accepted the message.
    Sent,
    /// There will be another attempt.
    Deferred,
    /// It failed permanently, and the sender gets a bounce.
    Bounced,
    /// It failed permanently, and the sender gets no bounce. The reply contains the reason.
    Failed,
    /// An operator removed it.
    Removed,
    /// It was kept after `Failed`, and is queued again under another ID.
    Requeued,
    /// It was kept after `Failed`, and an operator deleted it.
    Discarded,
}

impl Status {
    fn as_str(self) -> &'static str {
        match self {
            Self::Sent => "sent",
            Self::Deferred => "deferred",
            // Tools count both as failures. The reply of the second ends with the reason.
            Self::Bounced | Self::Failed => "bounced",
            Self::Removed => "removed",
            Self::Requeued => "requeued",
            Self::Discarded => "discarded",
        }
    }
}

/// Why a recipient may receive a message twice. The trace stores the numbers.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::FromRepr,
)]
#[serde(rename_all = "snake_case")]
pub enum DuplicateCause {
    /// The server received the whole message, and did not confirm it.
    Unconfirmed = 1,
    /// The node ended before it had recorded the result of a delivery.
    Interrupted = 2,
    /// The disk has lost results.
    DiskRollback = 3,
    /// Other hosts may have taken the message over, and cannot be asked.
    HostUnreachable = 4,
    /// A lost host may have delivered it before this one took it over.
    Takeover = 5,
}

/// The delays of an attempt, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Delays {
    /// From the acceptance of the message until it was due.
    pub due_us: u64,
    /// Until the attempt began.
    pub queued_us: u64,
    /// DNS, connection, greeting and TLS.
    pub connect_us: u64,
    /// The transaction.
    pub transmit_us: u64,
}

impl Delays {
    /// The total delay.
    pub fn total_us(&self) -> u64 {
        let Self { due_us, queued_us, connect_us, transmit_us } = self;
        due_us.saturating_add(*queued_us).saturating_add(*connect_us).saturating_add(*transmit_us)
    }
}

/// An attempt for one recipient.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// The queue ID.
    pub id: &'a str,
    /// The envelope of the message.
    pub envelope: &'a Arc<Envelope>,
    /// The position of the recipient in the envelope.
    pub recipient: u32,
    /// `host[ip]:port`; `None` if no server was reached.
    pub relay: Option<&'a str>,
    pub delays: Delays,
    /// The status code.
    pub dsn: Enhanced,
    /// The result.
    pub status: Status,
    /// The reply of the server, or a description of the failure.
    pub reply: &'a str,
    /// Where and why it failed; `None` if it succeeded, or if this is no attempt.
    pub failure: Option<FailureKind>,
    /// The server has rejected the recipient because the mailbox does not exist.
    pub is_unknown_user: bool,
    /// Set if the next delivery may be a duplicate. Without a `failure`, that is all it reports.
    pub duplicate: Option<DuplicateCause>,
}

impl Attempt<'_> {
    /// The recipient's address.
    pub fn to(&self) -> &str {
        let recipient = self.envelope.recipients.get(self.recipient as usize);
        recipient.map_or("", |recipient| recipient.address.as_str())
    }

    /// The address that the client gave, if it is in an alias domain.
    pub fn orig_to(&self) -> Option<&str> {
        let recipient = self.envelope.recipients.get(self.recipient as usize)?;
        recipient.original.as_deref().map(Address::as_str)
    }
}

/// A message that was accepted.
#[derive(Debug, Clone, Copy)]
pub struct Acceptance<'a> {
    /// The queue ID.
    pub id: &'a str,
    /// The envelope, with the client that sent the message.
    pub envelope: &'a Arc<Envelope>,
    /// Size of the text.
    pub bytes: u64,
}

impl Acceptance<'_> {
    /// The sender's address; empty for a bounce.
    pub fn from(&self) -> &str {
        self.envelope.mail_from.as_ref().map_or("", Address::as_str)
    }
}

/// The last result for a recipient on the host that transferred the message.
#[derive(Debug, Clone, Copy)]
pub struct EarlierResult<'a> {
    /// The position of the recipient in the envelope.
    pub recipient: u32,
    /// When it was reached: microseconds since 1970, UTC.
    pub at_us: u64,
    /// The status code.
    pub dsn: Enhanced,
    /// The result.
    pub status: Status,
    /// The reply of the server, or a description of the failure.
    pub reply: &'a str,
}

/// A rejected recipient, message or connection.
#[derive(Debug, Clone, Copy)]
pub struct Rejection<'a> {
    /// The queue ID, if a message was received. Filters log it, too.
    pub id: Option<&'a str>,
    /// The client's address.
    pub client: IpAddr,
    /// Its last name in EHLO or HELO.
    pub helo: Option<&'a str>,
    /// Whether it used TLS.
    pub tls: bool,
    /// What was rejected, and the name of the check.
    pub kind: RejectionKind,
    /// Sender and recipient, if a recipient was rejected.
    pub addresses: Option<(&'a str, &'a str)>,
    /// The name of the row that the recipient belongs to, and its owner.
    pub domain: Option<(&'a str, OwnerId)>,
    /// Our reply.
    pub reply: &'a str,
}

/// Receives the same events as the log. It must return quickly, because mail waits for it.
pub trait Observer: Send + Sync {
    /// A message was accepted.
    fn accepted(&self, acceptance: &Acceptance<'_>);
    /// A message came from another host, which may have finished some recipients.
    fn transferred(&self, acceptance: &Acceptance<'_>, results: &[EarlierResult<'_>]);
    /// An attempt has a result.
    fn attempted(&self, attempt: &Attempt<'_>);
    /// A recipient, message or connection was rejected.
    fn rejected(&self, rejection: &Rejection<'_>);
    /// The same, but its domain has had too many to keep the details.
    fn counted(&self, rejection: &Rejection<'_>);
}

/// Writes the log. Clones share their target.
#[derive(Clone)]
pub struct DeliveryLog {
    /// `None` writes JSON.
    postfix: Option<Arc<PostfixFormat>>,
    writer: Arc<LineWriter>,
    budget: Arc<Mutex<Budget>>,
    observers: Vec<Arc<dyn Observer>>,
}

impl DeliveryLog {
    /// Start the log of `host` with room for `lines_max` lines that wait for a slow target.
    pub fn start(format: Format, host: &str, target: Target, lines_max: usize) -> io::Result<Self> {
        let too_slow = || tracing::error!("the delivery log is too slow, so lines are dropped");
        let writer = LineWriter::start("the delivery log", target, lines_max, too_slow)?;
        let postfix = match format {
            Format::Text => Some(Arc::new(PostfixFormat::new(host))),
            Format::Json => None,
        };
        let budget = Arc::new(Mutex::new(Budget::new(u64::MAX, Instant::now())));
        Ok(Self { postfix, writer: Arc::new(writer), budget, observers: Vec::new() })
    }

    /// Limit the lines about rejections, and leave room on the disk that has the folder `spool`.
    pub fn with_limits(self, limits: &Limits, spool: &Path) -> io::Result<Self> {
        *self.budget.lock() = Budget::new(limits.rejections_logged_max, Instant::now());
        self.writer.reserve(spool, limits.disk_reserve_bytes)?;
        Ok(self)
    }

    /// Also report the events to an observer.
    #[must_use]
    pub fn with_observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observers.push(observer);
        self
    }

    /// Log that a message was accepted, and for one that is queued again, under which ID it failed.
    pub fn accepted(&self, acceptance: &Acceptance<'_>) {
        for observer in &self.observers {
            observer.accepted(acceptance);
        }
        let time = Time(wall_us());
        self.writer.send(match &self.postfix {
            Some(postfix) => postfix.accepted(acceptance, time),
            None => json::accepted(acceptance, time),
        });
        let Some((original, recipients)) = acceptance.envelope.requeued_from.as_deref() else {
            return;
        };
        for (recipient, _) in (0..).zip(recipients) {
            self.attempt(&Attempt {
                id: acceptance.id,
                envelope: acceptance.envelope,
                recipient,
                relay: None,
                delays: Delays::default(),
                dsn: Enhanced(4, 0, 0),
                status: Status::Deferred,
                reply: &format!("queued again after it had failed as message {original}"),
                failure: None,
                is_unknown_user: false,
                duplicate: None,
            });
        }
    }

    /// Report a message that came from another host. Its acceptance is in the log of that host.
    pub fn transferred(&self, acceptance: &Acceptance<'_>, results: &[EarlierResult<'_>]) {
        for observer in &self.observers {
            observer.transferred(acceptance, results);
        }
    }

    /// Log an attempt.
    pub fn attempt(&self, attempt: &Attempt<'_>) {
        for observer in &self.observers {
            observer.attempted(attempt);
        }
        let time = Time(wall_us());
        self.writer.send(match &self.postfix {
            Some(postfix) => postfix.attempt(attempt, time),
            None => json::attempt(attempt, time),
        });
    }

    /// Log that a message has left the queue, because all its recipients have an outcome.
    pub fn removed(&self, id: &str) {
        let time = Time(wall_us());
        self.writer.send(match &self.postfix {
            Some(postfix) => postfix.removed(id, time),
            None => json::removed(id, time),
        });
    }

    /// Log an operation on a message, or on several without an ID, and who requested it.
    pub fn operated(&self, id: Option<&str>, what: &str, by: &str) {
        let time = Time(wall_us());
        self.writer.send(match &self.postfix {
            Some(postfix) => postfix.operated(id, what, by, time),
            None => json::operated(id, what, by, time),
        });
    }

    /// Log a rejection.
    pub fn rejected(&self, rejection: &Rejection<'_>) {
        let (check, domain) = (rejection.kind.name, rejection.domain.map_or("", |row| row.0));
        let (mut budget, now) = (self.budget.lock(), Instant::now());
        if budget.has_ended(now) {
            budget.renew(now).iter().for_each(|omitted| self.omitted(omitted));
        }
        let fate = budget.count(check, domain);
        drop(budget);
        if fate == Fate::FirstCounted {
            self.omitted(&Omitted { check, domain: domain.to_owned(), count: None });
        }
        if fate != Fate::Recorded {
            return self.observers.iter().for_each(|observer| observer.counted(rejection));
        }
        for observer in &self.observers {
            observer.rejected(rejection);
        }
        let time = Time(wall_us());
        self.writer.send_rejection(|| match &self.postfix {
            Some(postfix) => postfix.rejected(rejection, time),
            None => json::rejected(rejection, time),
        });
    }

    fn omitted(&self, omitted: &Omitted) {
        let time = Time(wall_us());
        self.writer.send_rejection(|| match &self.postfix {
            Some(postfix) => postfix.omitted(omitted, time),
            None => json::omitted(omitted, time),
        });
    }

    /// Write to another target from now on.
    pub fn replace(&self, target: Target) {
        self.writer.replace(target);
    }

    /// Wait until all lines are written. After the timeout the rest is dropped and counted. Blocks.
    pub fn flush(&self, within: Duration) {
        self.budget.lock().renew(Instant::now()).iter().for_each(|omitted| self.omitted(omitted));
        let lost = self.writer.flush(within);
        if lost > 0 {
            METRICS.log_lines_dropped_total.inc_by(lost);
            tracing::error!("the delivery log is too slow: {lost} lines are dropped");
        }
    }
}

/// Cut at [`REPLY_BYTES_MAX`] bytes, between characters.
fn cut(text: &str) -> &str {
    &text[..text.floor_char_boundary(REPLY_BYTES_MAX)]
}

/// Foreign text with control characters escaped, so that it cannot forge lines.
struct Clean<'a>(&'a str);

impl fmt::Display for Clean<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.contains(is_unprintable) {
            return f.write_str(self.0);
        }
        self.0.chars().try_for_each(|c| {
            if is_unprintable(c) { write!(f, "{}", c.escape_default()) } else { f.write_char(c) }
        })
    }
}

/// Seconds with two significant digits, rounded like Postfix does.
struct Seconds(u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0..5_000 => f.write_str("0"),
            us @ 5_000..995_000 => write!(f, "0.{:02}", (us + 5_000) / 10_000),
            us @ 995_000..9_950_000 => {
                let tenths = (us + 50_000) / 100_000;
                write!(f, "{}.{}", tenths / 10, tenths % 10)
            }
            us => write!(f, "{}", (us + 500_000) / 1_000_000),
        }
    }
}

/// Microseconds since 1970 as RFC 3339.
#[derive(Clone, Copy)]
struct Time(u64);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let us = i64::try_from(self.0).unwrap_or(i64::MAX);
        let time = jiff::Timestamp::from_microsecond(us).unwrap_or(jiff::Timestamp::UNIX_EPOCH);
        write!(f, "{time:.6}")
    }
}

#[cfg(test)]
mod tests;
