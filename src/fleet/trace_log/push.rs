//! Sends one trace log to one of its replicas. The host that wrote the trace log also fetches any
//! lines that it has lost.

use std::time::{Duration, Instant};

use data_encoding::BASE64;
use mxfleet_reports::trace::{StreamLengths, TraceLogSummary};
use mxfleet_state::HostId;

use super::Inner;
use super::calls::{Call, CallAnswer};

/// The shortest time between two routine comparisons, by which a replica learns that it is up to
/// date. If the origin is lost, `mxfleet trace` reports its records as missing from the last
/// comparison on.
const COMPARE_AFTER: Duration = Duration::from_secs(3);
/// The longest time spent on sending in one round, so that a large trace log leaves capacity for
/// mail.
const SEND_TIME_MAX: Duration = Duration::from_secs(2);

/// How much of a trace log a replica is known to have.
pub(super) struct ReplicaProgress {
    /// The start of the first day that the replica wants, in microseconds since 1970, UTC.
    first_us: u64,
    lengths: StreamLengths,
    compared: Instant,
}

/// A trace log on its way to a replica.
pub(super) struct Push<'a> {
    pub(super) inner: &'a Inner,
    pub(super) origin: HostId,
    pub(super) replica: HostId,
    /// The part of the trace log that this host has.
    pub(super) holding: &'a TraceLogSummary,
}

impl Push<'_> {
    /// Sends the lines that the replica lacks. `known` is the result of the last round, and
    /// `is_thorough` forces a final comparison with the replica. Returns what the replica has, and
    /// the number of lines that it still lacks.
    pub(super) async fn run(
        &self,
        known: Option<ReplicaProgress>,
        is_thorough: bool,
    ) -> Result<(ReplicaProgress, u64), String> {
        let is_new = known.is_none();
        let mut known = match known {
            Some(known) => known,
            None => self.compare().await?,
        };
        let start = Instant::now();
        let has_sent = self.missing_lines(&known) > 0;
        while start.elapsed() < SEND_TIME_MAX && self.send(&mut known).await? {}
        while start.elapsed() < SEND_TIME_MAX && self.recover(&known).await? {}
        let is_due = is_thorough || known.compared.elapsed() >= COMPARE_AFTER;
        // A first comparison has just been made, so only what was sent since can outdate it.
        let must_compare = if is_new { has_sent } else { is_due };
        if must_compare {
            known = self.compare().await?;
        }
        let lacking = self.missing_lines(&known);
        Ok((known, lacking))
    }

    fn missing_lines(&self, known: &ReplicaProgress) -> u64 {
        let streams = self.holding.missing_from(known.first_us, &known.lengths);
        streams.map(|(_, lines)| lines.end - lines.start).sum()
    }

    async fn compare(&self) -> Result<ReplicaProgress, String> {
        let (origin, coverage) = (self.origin, self.holding.coverage);
        let lengths = self.holding.lengths.clone().into_iter().collect();
        let call = Call::Compare { origin, lengths, coverage };
        let reply = self.inner.ask(self.replica, call, Vec::new()).await?;
        let CallAnswer::Compared { first_us, lengths } = reply else {
            return Err(reply.unexpected());
        };
        let lengths: StreamLengths = lengths.into_iter().collect();
        self.check(lengths.clone()).await?;
        Ok(ReplicaProgress { first_us, lengths, compared: Instant::now() })
    }

    /// Sends the next piece of the trace log that the replica lacks. Returns `false` if it lacks
    /// nothing.
    async fn send(&self, known: &mut ReplicaProgress) -> Result<bool, String> {
        let Some((stream, lines)) =
            self.holding.missing_from(known.first_us, &known.lengths).next()
        else {
            return Ok(false);
        };
        let origin = self.origin;
        let read = self.inner.blocking(move |t| t.logs().read(origin, stream, lines.start));
        let (piece, data) = read.await.map_err(|why| format!("cannot read it: {why}"))?;
        let reply = self.inner.ask(self.replica, Call::Append(piece), data).await?;
        let CallAnswer::Appended { length } = reply else { return Err(reply.unexpected()) };
        known.lengths.insert(stream, length);
        self.check([(stream, length)].into()).await?;
        Ok(true)
    }

    /// Fetches from the replica the next piece of the trace log that this host has lost. Returns
    /// `false` if nothing is lost.
    async fn recover(&self, known: &ReplicaProgress) -> Result<bool, String> {
        let (origin, lengths) = (self.origin, known.lengths.clone());
        if !self.may_have_lost(&lengths) {
            return Ok(false);
        }
        let lost = self
            .inner
            .blocking(move |trace| Ok(trace.logs().find_truncated_stream(&lengths)))
            .await?;
        let Some((stream, first)) = lost else { return Ok(false) };
        let call = Call::Read { origin, stream, first };
        let reply = self.inner.ask(self.replica, call, Vec::new()).await?;
        let CallAnswer::Lines { piece, packed } = reply else { return Err(reply.unexpected()) };
        let packed = BASE64.decode(packed.as_bytes()).map_err(|error| error.to_string())?;
        self.inner.blocking(move |trace| trace.recover(piece, packed)).await?;
        Ok(true)
    }

    /// Returns whether this host is the origin of the trace log, and had fewer lines at the start
    /// of the round than the replica has.
    fn may_have_lost(&self, theirs: &StreamLengths) -> bool {
        let is_longer = |(stream, length)| self.holding.lengths.get(stream) < Some(length);
        self.origin == self.inner.node && theirs.iter().any(is_longer)
    }

    async fn check(&self, lengths: StreamLengths) -> Result<(), String> {
        if !self.may_have_lost(&lengths) {
            return Ok(());
        }
        let check = self.inner.blocking(move |trace| {
            trace.logs().detect_rollback(&lengths);
            Ok(())
        });
        check.await
    }
}
