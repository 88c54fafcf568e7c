//! The delivery log: lines for each accepted message, each attempt for a recipient, each message
//! that leaves the queue, and each rejection.
//!
//! ```text
//! 2026-11-24T10:00:00.123456Z mx1 postfix/smtp[812]: 0bVxK2pqzr001: to=<a@acme.test>,
//!   relay=mail.acme.test[192.0.2.7]:25, delay=1.2, delays=0.1/0/0.4/0.7, dsn=2.0.0, status=sent
//!   (250 2.0.0 ok)
//! ```
//!
//! The four delays are the times until the message was due, until the attempt began, for the
//! connection, and for the transaction. A separate thread writes the lines, so that deliveries and
//! shutdown do not depend on a slow log. If the thread falls behind, lines are dropped and counted,
//! rejections first. Rejections beyond a budget are counted but not logged (`budget.rs`).

mod budget;
mod json;
mod observer;
mod postfix;

use std::fmt::{self, Write as _};
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_state::OwnerId;
use mxfleet_util::{Added, UnixTime};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::budget::{Budget, LogDecision, OmittedRejections};
pub use self::observer::Observer;
use self::postfix::PostfixFormat;
use super::line_writer::LineWriter;
pub use super::line_writer::Target;
use super::metrics::METRICS;
use crate::config::Limits;
use crate::config::LogFormat;
use crate::smtp::{Address, Enhanced, Envelope, FailureKind, RejectionKind, Reply, is_unprintable};
use crate::system::clock::wall_us;

/// The length at which SMTP replies are truncated in the log.
const REPLY_BYTES_MAX: usize = 400;

/// The result of an attempt for one recipient.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Status {
    /// The server accepted the message.
    Sent,
    /// Delivery failed temporarily and will be retried.
    Deferred,
    /// Delivery failed permanently, and the sender gets a bounce.
    Bounced,
    /// Delivery failed permanently, and the sender gets no bounce. The reply contains the reason.
    Failed,
    /// An operator removed the message from the queue.
    Removed,
    /// The message was kept after `Failed`, and is queued again under a new queue ID.
    Requeued,
    /// The message was kept after `Failed`, and was deleted by an operator, or evicted.
    Discarded,
}

impl Status {
    fn as_str(self) -> &'static str {
        match self {
            Self::Sent => "sent",
            Self::Deferred => "deferred",
            // Postfix log analyzers count only `bounced` as a failure. For `Failed`, the logged
            // reply ends with the reason why no bounce was sent.
            Self::Bounced | Self::Failed => "bounced",
            Self::Removed => "removed",
            Self::Requeued => "requeued",
            Self::Discarded => "discarded",
        }
    }
}

/// The reason why a recipient may receive a message twice. The trace stores the numeric values.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::FromRepr,
)]
#[serde(rename_all = "snake_case")]
pub enum DuplicateCause {
    /// The server received the whole message, and did not confirm it.
    Unconfirmed = 1,
    /// The node ended before it had recorded the result of a delivery.
    Interrupted = 2,
    /// The host's disk has lost delivery results that had been recorded.
    DiskRollback = 3,
    /// Other hosts may have taken the message over, and cannot be asked.
    HostUnreachable = 4,
    /// A lost host may have delivered the message before this host took it over.
    Takeover = 5,
}

/// The delays of an attempt, in microseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Delays {
    /// The time from the acceptance of the message until it was due for this attempt.
    pub due_us: u64,
    /// The time from when the message was due until the attempt began.
    pub queued_us: u64,
    /// The time for DNS lookups, connecting, the greeting and the TLS handshake.
    pub connect_us: u64,
    /// The duration of the SMTP transaction.
    pub transmit_us: u64,
}

impl Delays {
    /// Returns the sum of the four delays.
    pub fn total_us(&self) -> u64 {
        let Self { due_us, queued_us, connect_us, transmit_us } = self;
        due_us.saturating_add(*queued_us).saturating_add(*connect_us).saturating_add(*transmit_us)
    }
}

/// How the connection to a server was encrypted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Encryption {
    /// The TLS version, such as `TLSv1.3`; `null` without encryption.
    pub tls: Option<String>,
    /// The name for which the server's certificate was verified; `null` if it was not verified.
    pub verified_as: Option<String>,
}

/// The log entry for one delivery attempt to one recipient.
#[derive(Debug, Clone, Copy)]
pub struct Attempt<'a> {
    /// The queue ID of the message.
    pub id: &'a str,
    pub envelope: &'a Arc<Envelope>,
    /// The position of the recipient in the envelope.
    pub recipient: u32,
    /// The next hop as `host[ip]:port`, or `None` if no server was reached.
    pub relay: Option<&'a str>,
    /// How the connection was encrypted; empty if no server has answered for the recipient.
    pub encryption: Added<19, &'a Encryption>,
    pub delays: Delays,
    /// The enhanced status code (RFC 3463) of the result.
    pub dsn: Enhanced,
    pub status: Status,
    /// The reply of the server, or a description of the failure.
    pub reply: &'a str,
    /// The stage and cause of the failure; `None` if delivery succeeded or was not attempted.
    pub failure: Option<FailureKind>,
    /// Whether the server rejected the recipient because the mailbox does not exist.
    pub is_unknown_user: bool,
    /// Why the next delivery may be a duplicate. If `failure` is `None`, the entry reports only
    /// this possible duplicate.
    pub duplicate: Option<DuplicateCause>,
    /// When the delivery had failed, if kept mail is queued again.
    pub failed_at: Option<UnixTime>,
}

impl Attempt<'_> {
    /// Returns the address of the recipient of this attempt.
    pub fn to(&self) -> &str {
        let recipient = self.envelope.recipients.get(self.recipient as usize);
        recipient.map_or("", |recipient| recipient.address.as_str())
    }

    /// Returns the address that the client gave in RCPT, if that address is in an alias domain.
    pub fn orig_to(&self) -> Option<&str> {
        let recipient = self.envelope.recipients.get(self.recipient as usize)?;
        recipient.original.as_deref().map(Address::as_str)
    }
}

/// The log entry for a message whose text was received.
#[derive(Debug, Clone, Copy)]
pub struct Acceptance<'a> {
    /// The queue ID that the message was given.
    pub id: &'a str,
    /// The envelope, with the client that sent the message.
    pub envelope: &'a Arc<Envelope>,
    /// The size of the message's header and body.
    pub bytes: u64,
}

impl Acceptance<'_> {
    /// Returns the envelope sender, which is empty for a bounce.
    pub fn from(&self) -> &str {
        self.envelope.mail_from.as_ref().map_or("", Address::as_str)
    }
}

/// The last result for a recipient on the host that transferred the message.
#[derive(Debug, Clone, Copy)]
pub struct EarlierResult<'a> {
    /// The position of the recipient in the envelope.
    pub recipient: u32,
    /// The time of the result, in microseconds since 1970, UTC.
    pub at_us: u64,
    /// The enhanced status code (RFC 3463) of the result.
    pub dsn: Enhanced,
    pub status: Status,
    /// The reply of the server, or a description of the failure.
    pub reply: &'a str,
}

/// A rejected recipient, message or connection.
#[derive(Debug, Clone, Copy)]
pub struct Rejection<'a> {
    /// The queue ID, if a message was received. The same ID appears in the logs of filters.
    pub id: Option<&'a str>,
    /// The IP address of the SMTP client.
    pub client: IpAddr,
    /// The name that the client gave in its last EHLO or HELO command.
    pub helo: Option<&'a str>,
    /// Whether the client used TLS.
    pub tls: bool,
    /// What was rejected, and the name of the check.
    pub kind: RejectionKind,
    /// The sender and the recipient, if the rejection concerns a recipient.
    pub addresses: Option<(&'a str, &'a str)>,
    /// The configured domain or wildcard that the recipient matches, and the domain's owner.
    pub domain: Option<(&'a str, OwnerId)>,
    /// The SMTP reply that was sent to the client.
    pub reply: &'a str,
}

/// A handle for writing to the delivery log. All clones write to the same target.
#[derive(Clone)]
pub struct DeliveryLog {
    /// The formatter of Postfix-style lines, or `None` if the log is in JSON.
    postfix: Option<Arc<PostfixFormat>>,
    writer: Arc<LineWriter>,
    budget: Arc<Mutex<Budget>>,
    observers: Vec<Arc<dyn Observer>>,
}

impl DeliveryLog {
    /// Starts the delivery log of `host`, with a buffer of `lines_max` lines for a slow target.
    ///
    /// # Errors
    ///
    /// Fails if the writer thread cannot be spawned. A file that cannot be opened is retried later
    /// instead.
    pub fn start(
        format: LogFormat,
        host: &str,
        target: Target,
        lines_max: usize,
    ) -> io::Result<Self> {
        let too_slow = || tracing::error!("the delivery log is too slow, so lines are dropped");
        let writer = LineWriter::start("the delivery log", target, lines_max, too_slow)?;
        let postfix = match format {
            LogFormat::Text => Some(Arc::new(PostfixFormat::new(host))),
            LogFormat::Json => None,
        };
        let budget = Arc::new(Mutex::new(Budget::new(u64::MAX, Instant::now())));
        Ok(Self { postfix, writer: Arc::new(writer), budget, observers: Vec::new() })
    }

    /// Limits the number of logged rejections, and keeps the log from filling the disk of the
    /// folder `spool`.
    ///
    /// # Errors
    ///
    /// Fails if the folder `spool` is missing or inaccessible.
    pub fn with_limits(self, limits: &Limits, spool: &Path) -> io::Result<Self> {
        *self.budget.lock() = Budget::new(limits.rejections_logged_max, Instant::now());
        self.writer.set_disk_reserve(spool, limits.disk_reserve_bytes)?;
        Ok(self)
    }

    /// Adds an observer that receives acceptances, transfers, attempts and rejections.
    #[must_use]
    pub fn with_observer(mut self, observer: Arc<dyn Observer>) -> Self {
        self.observers.push(observer);
        self
    }

    /// Returns the observers, for an event that has no line of its own.
    pub fn observers(&self) -> impl Iterator<Item = &dyn Observer> {
        self.observers.iter().map(Arc::as_ref)
    }

    /// Logs that a message was accepted. For a requeued message, also logs its earlier queue ID.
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
                failed_at: None,
                id: acceptance.id,
                envelope: acceptance.envelope,
                recipient,
                relay: None,
                encryption: Added::default(),
                delays: Delays::default(),
                dsn: Enhanced(4, 0, 0),
                status: Status::Deferred,
                reply: &format!("queued again after it was kept as message {original}"),
                failure: None,
                is_unknown_user: false,
                duplicate: None,
            });
        }
    }

    /// Reports a message from another host to the observers. No line is written, because that host
    /// has logged the acceptance.
    pub fn transferred(&self, acceptance: &Acceptance<'_>, results: &[EarlierResult<'_>]) {
        for observer in &self.observers {
            observer.transferred(acceptance, results);
        }
    }

    /// Logs a delivery attempt for one recipient, and reports it to the observers.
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

    /// Logs that a message has left the queue because all its recipients have an outcome.
    pub fn removed(&self, id: &str) {
        let time = Time(wall_us());
        self.writer.send(match &self.postfix {
            Some(postfix) => postfix.removed(id, time),
            None => json::removed(id, time),
        });
    }

    /// Logs the queue operation `what` of the operator `by`. `id` is `None` if the operation
    /// concerns several messages.
    pub fn operator_action(&self, id: Option<&str>, what: &str, by: &str) {
        let time = Time(wall_us());
        self.writer.send(match &self.postfix {
            Some(postfix) => postfix.operator_action(id, what, by, time),
            None => json::operator_action(id, what, by, time),
        });
    }

    /// Logs a rejection, or only counts it if the budget of its check and domain is exhausted.
    pub fn rejected(&self, rejection: &Rejection<'_>) {
        let (check, domain) = (rejection.kind.name, rejection.domain.map_or("", |row| row.0));
        let (mut budget, now) = (self.budget.lock(), Instant::now());
        if budget.period_has_ended(now) {
            budget.renew(now).iter().for_each(|omitted| self.log_omitted_rejections(omitted));
        }
        let fate = budget.count(check, domain);
        drop(budget);
        if fate == LogDecision::FirstCounted {
            self.log_omitted_rejections(&OmittedRejections {
                check,
                domain: domain.to_owned(),
                count: None,
            });
        }
        if fate != LogDecision::Recorded {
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

    /// Logs a message that the filter `check` has rejected after its text, with one line for each
    /// recipient.
    pub fn rejected_message(&self, message: &Acceptance<'_>, check: &'static str, reply: &Reply) {
        let Envelope { origin, recipients, .. } = &**message.envelope;
        let Some(client) = origin.ip else { return };
        let kind = RejectionKind { name: check, command: "DATA", is_error: false };
        for observer in &self.observers {
            observer.rejected_message(message, kind, reply);
        }
        for to in recipients {
            self.rejected(&Rejection {
                id: Some(message.id),
                client,
                helo: Some(&origin.helo),
                tls: origin.tls.is_some(),
                kind,
                addresses: Some((message.from(), to.given_address().as_str())),
                domain: to.owner.map(|owner| (to.domain_or_wildcard(), owner)),
                reply: &reply.to_string(),
            });
        }
    }

    fn log_omitted_rejections(&self, omitted: &OmittedRejections) {
        let time = Time(wall_us());
        self.writer.send_rejection(|| match &self.postfix {
            Some(postfix) => postfix.omitted(omitted, time),
            None => json::omitted(omitted, time),
        });
    }

    /// Switches the log to `target`, for example after log rotation.
    pub fn set_target(&self, target: Target) {
        self.writer.set_target(target);
    }

    /// Blocks until all lines are written. Lines that remain after `within` are counted as dropped.
    pub fn flush(&self, within: Duration) {
        self.budget
            .lock()
            .renew(Instant::now())
            .iter()
            .for_each(|omitted| self.log_omitted_rejections(omitted));
        let lost = self.writer.flush(within);
        if lost > 0 {
            METRICS.log_lines_dropped_total.inc_by(lost);
            tracing::error!("the delivery log is too slow: {lost} lines are dropped");
        }
    }
}

/// Cuts a reply to the length that the log shows.
fn truncate_reply(reply: &str) -> String {
    mxfleet_state::shorten_reply(reply, REPLY_BYTES_MAX)
}

/// Untrusted text that is displayed with control characters escaped, so that it cannot forge log
/// lines.
struct Escaped<'a>(&'a str);

impl fmt::Display for Escaped<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.contains(is_unprintable) {
            return f.write_str(self.0);
        }
        self.0.chars().try_for_each(|c| {
            if is_unprintable(c) { write!(f, "{}", c.escape_default()) } else { f.write_char(c) }
        })
    }
}

/// A delay in microseconds that is displayed in seconds, rounded as in Postfix's `delay=` field.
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

/// A time in microseconds since 1970 that is displayed in the format of RFC 3339.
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
