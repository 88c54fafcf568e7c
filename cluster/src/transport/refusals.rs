//! Refused peers on the cluster port: counted by reason, logged once a minute.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::codec::CodecError;

/// Limits the log lines that strangers can cause.
pub(super) const LOG_EVERY: Duration = Duration::from_secs(60);

/// Why a peer was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// Too many concurrent handshakes or joins.
    Busy,
    /// The TLS handshake failed or timed out, usually because of the peer's certificate.
    Handshake,
    /// It uses another protocol.
    Protocol,
    /// Its certificate is not for a node.
    Certificate,
    /// Its message has another length than it claims.
    Length,
    /// Its message has another version of the format.
    Version,
    /// There is data after its message.
    Trailing,
    /// Its message is invalid in another way.
    Malformed,
    /// It belongs to another fleet.
    Fleet,
    /// The nodes in the message are not those of the certificates, or its key is not that of the
    /// host.
    Identity,
    /// Its token is unknown, used or expired.
    Token,
    /// It was removed from the fleet.
    Removed,
    /// No host of the fleet has its ID, as far as this node can find out.
    Unknown,
    /// Another process of its host runs.
    Clone,
}

impl Reason {
    const ALL: [Self; 14] = [
        Self::Busy,
        Self::Handshake,
        Self::Protocol,
        Self::Certificate,
        Self::Length,
        Self::Version,
        Self::Trailing,
        Self::Malformed,
        Self::Fleet,
        Self::Identity,
        Self::Token,
        Self::Removed,
        Self::Unknown,
        Self::Clone,
    ];

    const fn label(self) -> &'static str {
        match self {
            Self::Busy => "busy",
            Self::Handshake => "handshake",
            Self::Protocol => "protocol",
            Self::Certificate => "certificate",
            Self::Length => "length",
            Self::Version => "version",
            Self::Trailing => "trailing",
            Self::Malformed => "malformed",
            Self::Fleet => "fleet",
            Self::Identity => "identity",
            Self::Token => "token",
            Self::Removed => "removed",
            Self::Unknown => "unknown",
            Self::Clone => "clone",
        }
    }
}

impl From<&CodecError> for Reason {
    fn from(error: &CodecError) -> Self {
        match error {
            CodecError::Short | CodecError::Length | CodecError::TooLarge => Self::Length,
            CodecError::Format(_) | CodecError::Version(_) => Self::Version,
            CodecError::Trailing => Self::Trailing,
            CodecError::Magic
            | CodecError::Kind(_)
            | CodecError::Checksum
            | CodecError::Body(_) => Self::Malformed,
        }
    }
}

/// A violation of the protocol, which closes the connection.
#[derive(Debug)]
pub(super) struct Violation {
    pub(super) reason: Reason,
    pub(super) why: String,
}

impl Violation {
    pub(super) fn new(reason: Reason, why: impl Display) -> Self {
        Self { reason, why: why.to_string() }
    }
}

impl From<CodecError> for Violation {
    fn from(error: CodecError) -> Self {
        Self::new(Reason::from(&error), error)
    }
}

#[derive(Debug, Default)]
struct Log {
    last: Option<Instant>,
    /// Refusals since the last log line.
    unlogged: u64,
}

/// The number of refused peers, by reason.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    counts: [AtomicU64; Reason::ALL.len()],
    log: Mutex<Log>,
}

impl Refusals {
    /// Count a refused peer.
    pub(super) fn count(&self, reason: Reason) {
        self.counts[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Count a refused peer, and log it unless one was logged in the last minute.
    pub(super) fn record(&self, peer: impl Display, violation: &Violation) {
        self.count(violation.reason);
        let mut log = self.log.lock();
        log.unlogged += 1;
        if log.last.is_some_and(|last| last.elapsed() < LOG_EVERY) {
            return;
        }
        (log.last, log.unlogged) = (Some(Instant::now()), 0);
        drop(log);
        let (reason, why) = (violation.reason.label(), &violation.why);
        tracing::warn!(%peer, reason, %why, "a peer was refused on the cluster port");
    }

    /// Once a minute: log a summary of the refusals that were not logged.
    pub(super) fn log_summary(&self) {
        let mut log = self.log.lock();
        let more = std::mem::take(&mut log.unlogged);
        if more == 0 {
            return;
        }
        log.last = Some(Instant::now());
        drop(log);
        let all: Vec<String> = self
            .counts()
            .filter(|(_, count)| *count > 0)
            .map(|(reason, count)| format!("{reason} {count}"))
            .collect();
        let all = all.join(", ");
        tracing::warn!(more, %all, "more peers were refused on the cluster port");
    }

    /// Every reason with the number of refusals since the start.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count =
            |(reason, count): (Reason, &AtomicU64)| (reason.label(), count.load(Ordering::Relaxed));
        Reason::ALL.into_iter().zip(&self.counts).map(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_are_counted_by_reason_and_logged_once_a_minute() {
        let refusals = Refusals::default();
        for (at, reason) in Reason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, at, "the position in the list is the index of its count");
            (0..=at).for_each(|_| refusals.record("x", &Violation::new(reason, "why")));
        }
        let counts: Vec<_> = refusals.counts().map(|(_, count)| count).collect();
        assert_eq!(counts, (1..=14).collect::<Vec<_>>());
        let unlogged = || refusals.log.lock().unlogged;
        assert_eq!(unlogged(), 104, "the first of 105 was logged");
        refusals.log_summary();
        assert_eq!(unlogged(), 0);
        refusals.record("x", &Violation::new(Reason::Busy, "why"));
        assert_eq!(unlogged(), 1);
        tokio::time::advance(LOG_EVERY).await;
        refusals.record("x", &Violation::new(Reason::Busy, "why"));
        assert_eq!(unlogged(), 0);
    }

    #[test]
    fn decoding_errors_have_a_reason() {
        for (error, reason) in [
            (CodecError::TooLarge, Reason::Length),
            (CodecError::Format(9), Reason::Version),
            (CodecError::Trailing, Reason::Trailing),
            (CodecError::Checksum, Reason::Malformed),
        ] {
            assert_eq!(Violation::from(error).reason, reason);
        }
    }
}
