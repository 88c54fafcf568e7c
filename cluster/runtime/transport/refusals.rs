//! Refused peers on the cluster port: counted by reason, logged once a minute.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mxfleet_util::codec::CodecError;
use parking_lot::Mutex;
use strum::IntoStaticStr;
use tokio::time::Instant;

/// The minimum interval between log lines about refused peers, so that strangers cannot flood the
/// log.
pub(super) const LOG_EVERY: Duration = Duration::from_secs(60);

/// Why a peer was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum RefusalReason {
    /// Too many handshakes or joins are in progress.
    Busy,
    /// The TLS handshake failed or timed out, usually because of the peer's certificate.
    Handshake,
    /// The peer uses another application protocol.
    Protocol,
    /// The peer did not present a node's certificate.
    Certificate,
    /// The peer's message is too large, or does not have the length that it claims.
    Length,
    /// The peer's message has an unsupported format version.
    Version,
    /// The peer sent unexpected data after its message.
    Trailing,
    /// The peer's message has a bad magic number, kind, checksum or body.
    Malformed,
    /// The peer belongs to another fleet.
    Fleet,
    /// The node IDs in the peer's message do not match the certificates, or its key does not match
    /// the hosts table.
    Identity,
    /// The peer's join token is missing, unknown, used or expired.
    Token,
    /// The peer was removed from the fleet.
    Removed,
    /// No host of the fleet has the peer's ID, as far as this node can find out.
    Unknown,
    /// The peer is a clone: another process of its host is running.
    Clone,
}

impl RefusalReason {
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

    fn label(self) -> &'static str {
        self.into()
    }
}

impl From<&CodecError> for RefusalReason {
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
    pub(super) reason: RefusalReason,
    pub(super) why: String,
}

impl Violation {
    pub(super) fn new(reason: RefusalReason, why: impl Display) -> Self {
        Self { reason, why: why.to_string() }
    }
}

impl From<CodecError> for Violation {
    fn from(error: CodecError) -> Self {
        Self::new(RefusalReason::from(&error), error)
    }
}

#[derive(Debug, Default)]
struct LogThrottle {
    last: Option<Instant>,
    /// The number of refusals since the last log line.
    unlogged: u64,
}

/// The number of refused peers, by reason.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    counts: [AtomicU64; RefusalReason::ALL.len()],
    log: Mutex<LogThrottle>,
}

impl Refusals {
    /// Counts a refused peer without logging it.
    pub(super) fn count(&self, reason: RefusalReason) {
        self.counts[reason as usize].fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a refused peer, and logs it unless another refusal was logged in the last minute.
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

    /// Logs a summary of the refusals that were not logged individually. Runs once a minute.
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

    /// Returns the label of each reason, with the number of refusals since the node started.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |(reason, count): (RefusalReason, &AtomicU64)| {
            (reason.label(), count.load(Ordering::Relaxed))
        };
        RefusalReason::ALL.into_iter().zip(&self.counts).map(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn refusals_are_counted_by_reason_and_logged_once_a_minute() {
        let refusals = Refusals::default();
        for (at, reason) in RefusalReason::ALL.into_iter().enumerate() {
            assert_eq!(reason as usize, at, "the position in the list is the index of its count");
            (0..=at).for_each(|_| refusals.record("x", &Violation::new(reason, "why")));
        }
        let counts: Vec<_> = refusals.counts().map(|(_, count)| count).collect();
        assert_eq!(counts, (1..=14).collect::<Vec<_>>());
        let unlogged = || refusals.log.lock().unlogged;
        assert_eq!(unlogged(), 104, "the first of 105 was logged");
        refusals.log_summary();
        assert_eq!(unlogged(), 0);
        refusals.record("x", &Violation::new(RefusalReason::Busy, "why"));
        assert_eq!(unlogged(), 1);
        tokio::time::advance(LOG_EVERY).await;
        refusals.record("x", &Violation::new(RefusalReason::Busy, "why"));
        assert_eq!(unlogged(), 0);
    }

    #[test]
    fn decoding_errors_have_a_reason() {
        for (error, reason) in [
            (CodecError::TooLarge, RefusalReason::Length),
            (CodecError::Format(9), RefusalReason::Version),
            (CodecError::Trailing, RefusalReason::Trailing),
            (CodecError::Checksum, RefusalReason::Malformed),
        ] {
            assert_eq!(Violation::from(error).reason, reason);
        }
    }
}
