//! Why a recipient did not get a message, as data: the stage, the cause, and the server's reply.
//!
//! The client creates a [`Failure`], and the verdict, the schedule, the spool, the incidents and
//! the trace all use that same value.
//!
//! **Invariant:** the text of a failure is only for people to read. No decision may depend on it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Enhanced, Reply, Stage};

/// The cause of a failed delivery attempt. The spool stores each cause by its number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "FailureCause")]
pub enum Cause {
    /// The server sent a negative reply.
    Reply = 0,
    /// No connection could be opened.
    Refused = 1,
    /// The server did not reply in time.
    Timeout = 2,
    /// The connection was lost.
    Closed = 3,
    /// The server sent something that is not an SMTP reply, or a reply that matches no command.
    Garbled = 4,
    /// A connection with optional TLS timed out or was lost after the message text had begun.
    BrokenOverTls = 5,
    /// TLS is required, but the server does not offer it or the handshake failed.
    Tls = 6,
    /// The server lacks something that the message or the domain needs, such as SMTPUTF8.
    Unsupported = 7,
    /// No server was found for the recipient's domain.
    Route = 8,
    /// The route leads back to the fleet.
    Loop = 9,
    /// The cause is on this host: its disk, an operator's action, or a setting.
    Local = 10,
    /// The configuration of this host rules out all addresses of the server.
    Forbidden = 11,
}

impl Cause {
    /// Returns the cause that the spool stores as `number`.
    pub fn from_number(number: u8) -> Option<Self> {
        use Cause::*;
        [
            Reply,
            Refused,
            Timeout,
            Closed,
            Garbled,
            BrokenOverTls,
            Tls,
            Unsupported,
            Route,
            Loop,
            Local,
            Forbidden,
        ]
        .into_iter()
        .find(|cause| *cause as u8 == number)
    }

    /// Returns whether the SMTP dialog broke off without a valid reply.
    pub fn is_broken(self) -> bool {
        match self {
            Self::Refused | Self::Timeout | Self::Closed | Self::Garbled | Self::BrokenOverTls => {
                true
            }
            Self::Reply
            | Self::Tls
            | Self::Unsupported
            | Self::Route
            | Self::Loop
            | Self::Local
            | Self::Forbidden => false,
        }
    }
}

/// The stage and the cause of a failed attempt, which are stored with the recipient for the next
/// attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailureKind {
    pub stage: Stage,
    pub cause: Cause,
}

impl FailureKind {
    /// Returns whether the server received the whole message without a valid reply, and so may have
    /// accepted it.
    pub fn is_unconfirmed(self) -> bool {
        self.stage == Stage::FinalDot && self.cause.is_broken()
    }
}

/// Why a recipient did not get a message. `Display` describes it in one line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub stage: Stage,
    pub cause: Cause,
    /// The status code (RFC 3463). Its class is 5 if the same server would fail again; the verdict
    /// decides whether the recipient fails.
    pub status: Enhanced,
    /// The server's reply, if the cause is [`Cause::Reply`].
    pub reply: Option<Reply>,
    /// The server's reply as one line, or a description of the failure if there was no reply.
    pub text: String,
    /// Whether the cause is [`Cause::Tls`] because the server's certificate cannot be verified.
    pub has_bad_certificate: bool,
}

impl Failure {
    /// Creates a failure for which the server sent no reply.
    pub fn new(stage: Stage, cause: Cause, status: Enhanced, text: impl Into<String>) -> Self {
        let text = without_errno(text.into());
        Self { stage, cause, status, reply: None, text, has_bad_certificate: false }
    }

    /// Creates a failure from a server's negative reply, which is cut if it is long.
    pub fn from_reply(stage: Stage, reply: Reply) -> Self {
        let reply = reply.shortened();
        let (status, text) = (status_of(stage, &reply), reply.to_string());
        Self {
            stage,
            cause: Cause::Reply,
            status,
            reply: Some(reply),
            text,
            has_bad_certificate: false,
        }
    }

    /// Creates a failure for an SMTP dialog that broke off. The status codes are from RFC 3463
    /// sections 3.5, 3.6 and 3.8.
    pub fn broken(stage: Stage, cause: Cause, text: impl Into<String>) -> Self {
        let status = match (stage, cause) {
            (Stage::Connect, _) => Enhanced(4, 4, 1),
            (Stage::StartTls, _) => Enhanced(4, 7, 5),
            (Stage::FinalDot, Cause::Garbled) => Enhanced(4, 5, 0),
            _ => Enhanced(4, 4, 2),
        };
        Self::new(stage, cause, status, text)
    }

    /// Creates a failure that this host has caused, without any contact with a server.
    pub fn local(status: Enhanced, text: impl Into<String>) -> Self {
        Self::new(Stage::Queue, Cause::Local, status, text)
    }

    pub fn kind(&self) -> FailureKind {
        FailureKind { stage: self.stage, cause: self.cause }
    }

    /// Returns the reply as one line, if it is a permanent rejection of RCPT.
    pub fn rejection_of_recipient(&self) -> Option<&str> {
        let is_permanent = self.reply.as_ref().is_some_and(Reply::is_permanent);
        (self.stage == Stage::Rcpt && is_permanent).then_some(&self.text)
    }

    /// Returns whether the server closed the connection, announced that with `421`, or stopped
    /// replying.
    pub fn ends_connection(&self) -> bool {
        self.cause.is_broken() || self.reply.as_ref().is_some_and(|reply| reply.code == 421)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DUPLICATE_WARNING: &str = "the message may be delivered twice";
        let Self { stage, cause, text, .. } = self;
        let tls = if *cause == Cause::BrokenOverTls { " over TLS" } else { "" };
        match (stage, cause) {
            _ if !cause.is_broken() => f.write_str(text),
            (Stage::Connect, Cause::Refused) => f.write_str(text),
            (Stage::FinalDot, Cause::Garbled) => {
                write!(f, "{DUPLICATE_WARNING}, since the reply to it is unclear: {text}")
            }
            (Stage::FinalDot, _) => write!(f, "{DUPLICATE_WARNING}: {text}{tls} (at {stage})"),
            _ => write!(f, "{text}{tls} (at {stage})"),
        }
    }
}

/// Removes the error numbers that Rust appends to system errors, as in
/// `Connection refused (os error 111)`. Customers and senders read these texts.
pub fn without_errno(mut text: String) -> String {
    while let Some((before, rest)) = text.split_once(" (os error ")
        && let Some((_, after)) = rest.split_once(')')
    {
        text = format!("{before}{after}");
    }
    text
}

/// Returns the enhanced status code of a reply, with the class taken from its reply code. A reply
/// without an enhanced code gets the matching code of RFC 3463.
pub fn status_of(stage: Stage, reply: &Reply) -> Enhanced {
    let (subject, detail) = match (reply.enhanced, reply.code, stage) {
        (Some(Enhanced(_, subject, detail)), _, _) => (subject, detail),
        (None, 421 | 521 | 556, _) => (3, 2),
        (None, 452 | 552, Stage::Rcpt) => (2, 2),
        (None, 452, _) => (3, 1),
        (None, 500..=504 | 555, _) => (5, 0),
        (None, 530 | 534 | 535 | 538, _) => (7, 0),
        (None, 551, _) => (1, 6),
        (None, 552, _) => (3, 4),
        (None, 553, _) => (1, 3),
        (None, _, _) => (0, 0),
    };
    // The conversion cannot fail, because a reply code is at most 599.
    Enhanced(u8::try_from(reply.code / 100).unwrap_or(5), subject, detail)
}

/// How a transaction ended for one recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Response {
    /// The server sent a positive reply to the final dot, or to RCPT if no message was to be sent.
    Accepted {
        stage: Stage,
        reply: Reply,
    },
    Failed(Failure),
    /// The recipient was not offered to the server, and another transaction can follow at once.
    NotTried,
}

impl Response {
    /// Creates the response for a transaction that ended with `reply` at `stage`.
    pub fn from_reply(stage: Stage, reply: Reply) -> Self {
        match reply.is_positive() && matches!(stage, Stage::Rcpt | Stage::FinalDot) {
            true => Self::Accepted { stage, reply: reply.shortened() },
            false => Self::Failed(Failure::from_reply(stage, reply)),
        }
    }

    pub fn failure(&self) -> Option<&Failure> {
        match self {
            Self::Failed(failure) => Some(failure),
            Self::Accepted { .. } | Self::NotTried => None,
        }
    }

    /// Returns the server's reply as one line, or a description of why there is none.
    pub fn text(&self) -> String {
        match self {
            Self::Accepted { reply, .. } => reply.to_string(),
            Self::Failed(failure) => failure.text.clone(),
            Self::NotTried => "the server closed the connection".to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_of_the_system_has_no_number() {
        let error = std::io::Error::from_raw_os_error(111);
        let failure = Failure::broken(Stage::Connect, Cause::Refused, format!("{error}; {error}"));
        assert_eq!(failure.text, "Connection refused; Connection refused");
    }
}
