//! Calls about trace logs, in JSON, and their answers.

use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use bytes::Bytes;
use data_encoding::BASE64;
use futures_util::future::BoxFuture;
use mxfleet_cluster::{PeerError, PeerHandler, PeerStream, Topic, timers};
use mxfleet_reports::trace::{Coverage, LINES_BYTES_MAX, Piece, Stream, TraceLogSummary};
use mxfleet_state::HostId;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::Inner;

/// How long `Call::HandOver` waits for the handover to finish. This covers a few rounds of
/// replication.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(6);
const HANDOVER_POLL: Duration = Duration::from_millis(100);

/// A call to another host about trace logs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Call {
    /// Reports how much of a trace log the caller has, and asks how much the replica has.
    Compare { origin: HostId, lengths: Vec<(Stream, u64)>, coverage: Option<Coverage> },
    /// Asks the replica to store the lines that follow the call.
    Append(Piece),
    /// Asks for the lines of a stream from the position `first` on, because their origin has lost
    /// them.
    Read { origin: HostId, stream: Stream, first: u64 },
    /// Asks which trace logs the host has.
    Holdings,
    /// Asks for which period the host's own records are stored on a replica.
    Kept,
    /// Asks the host to send all of its trace logs to their replicas.
    HandOver,
}

/// The answer to a call about trace logs.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum CallAnswer {
    /// The replica has these numbers of lines of each stream, and does not want the days before
    /// `first_us`.
    Compared { first_us: u64, lengths: Vec<(Stream, u64)> },
    /// The replica has `length` lines of the stream on stable storage.
    Appended { length: u64 },
    /// The replica returns the requested lines, compressed and in base64.
    Lines { piece: Piece, packed: String },
    /// The host has these trace logs, each given by its origin, its coverage and its number of
    /// lines.
    Holdings { trace_logs: Vec<(HostId, Option<Coverage>, u64)> },
    /// A replica has the host's records of this period, in microseconds since 1970, UTC.
    Kept { period_us: RangeInclusive<u64> },
    /// The handover still waits for what `waits_for` describes, or is done if that is `None`.
    Waiting { waits_for: Option<String> },
    /// The host has refused the call, and has changed nothing.
    Refused { why: String },
}

impl CallAnswer {
    /// Logs an answer whose kind does not match the call, and returns the error message for it.
    pub(super) fn unexpected(&self) -> String {
        tracing::debug!(reply = ?self, "unexpected reply");
        "the reply is of another kind".to_owned()
    }
}

impl PeerHandler for Inner {
    fn answer<'a>(&'a self, _: HostId, body: Vec<u8>, tail: PeerStream) -> BoxFuture<'a, Vec<u8>> {
        Box::pin(async move {
            let reply = async {
                let call = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
                self.reply(call, read(tail).await?).await
            };
            let reply = reply.await.unwrap_or_else(|why| CallAnswer::Refused { why });
            // Serializing plain values does not fail; an empty body would be rejected.
            serde_json::to_vec(&reply).unwrap_or_default()
        })
    }
}

async fn read(mut tail: PeerStream) -> Result<Vec<u8>, String> {
    let mut data = Vec::new();
    while let Some(piece) = tail.next().await.map_err(|error| error.to_string())? {
        data.extend_from_slice(&piece);
        if data.len() > LINES_BYTES_MAX {
            return Err("the call is too long".to_owned());
        }
    }
    Ok(data)
}

impl Inner {
    /// Sends `call`, followed by `data`, to a host, which may be this host. A refusal is returned
    /// as an error.
    pub(super) async fn ask(
        &self,
        host: HostId,
        call: Call,
        data: Vec<u8>,
    ) -> Result<CallAnswer, String> {
        let silent = || "it does not answer".to_owned();
        if host == self.node {
            return timeout(timers::STALL_TIMEOUT, self.reply(call, data))
                .await
                .map_err(|_| silent())?;
        }
        self.cluster.view().hosts().check_call(&call).map_err(|why| why.to_string())?;
        let body = serde_json::to_vec(&call).map_err(|error| error.to_string())?;
        let tail = (!data.is_empty()).then(|| {
            let (pieces, tail) = mpsc::channel(1);
            let _ = pieces.try_send(Bytes::from(data)); // the channel is empty
            tail
        });
        let asked =
            self.cluster.ask_peer(host, Topic::TRACE_LOG, body, tail, timers::STALL_TIMEOUT);
        let answer = tokio::select! {
            answer = asked => answer,
            () = self.cluster.wait_for_silence(host) => return Err(silent()),
        };
        let answer = answer.map_err(|error| match error {
            PeerError::Refused(why) => why,
            PeerError::Unreachable(_) | PeerError::Unknown(_) | PeerError::Stalled => silent(),
        })?;
        match serde_json::from_slice(&answer) {
            Ok(CallAnswer::Refused { why }) => Err(why),
            answer => answer.map_err(|error| error.to_string()),
        }
    }

    async fn reply(&self, call: Call, data: Vec<u8>) -> Result<CallAnswer, String> {
        match call {
            Call::Compare { origin, lengths, coverage } => {
                self.check_replica(origin)?;
                let other = TraceLogSummary { lengths: lengths.into_iter().collect(), coverage };
                let compared = self.blocking(move |trace| trace.logs().compare(origin, &other));
                let (first_us, lengths) = compared.await?;
                Ok(CallAnswer::Compared { first_us, lengths: lengths.into_iter().collect() })
            }
            Call::Append(piece) => {
                self.check_replica(piece.origin)?;
                if piece.erased != self.cluster.view().trace_log().last_erasure() {
                    return Err("an address has yet to be erased on one of the hosts".to_owned());
                }
                let length = self.blocking(move |trace| trace.logs().append(piece, &data));
                Ok(CallAnswer::Appended { length: length.await? })
            }
            Call::Read { origin, stream, first } => {
                let read = self.blocking(move |trace| trace.logs().read(origin, stream, first));
                let (piece, packed) = read.await?;
                Ok(CallAnswer::Lines { piece, packed: BASE64.encode(&packed) })
            }
            Call::Holdings => {
                let all = self.blocking(|trace| Ok(trace.logs().summaries())).await?.into_iter();
                let all = all.map(|(of, one)| (of, one.coverage, one.lengths.values().sum()));
                Ok(CallAnswer::Holdings { trace_logs: all.collect() })
            }
            // The period begins at the start of this process, because the previous process may have
            // ended before it wrote its last records.
            Call::Kept => {
                Ok(CallAnswer::Kept { period_us: self.started_us..=self.progress.lock().kept_us })
            }
            Call::HandOver => {
                let since = Instant::now();
                while self.handover_obstacle(since).is_some() && since.elapsed() < HANDOVER_TIMEOUT
                {
                    sleep(HANDOVER_POLL).await;
                }
                Ok(CallAnswer::Waiting { waits_for: self.handover_obstacle(since) })
            }
        }
    }

    /// Checks that this host is a replica for `origin`. Any other host must refuse the trace log,
    /// because it may delete it at any time.
    fn check_replica(&self, origin: HostId) -> Result<(), String> {
        match self.cluster.view().trace_log().replicas(origin).contains(&self.node) {
            true => Ok(()),
            false => Err("the two hosts do not have the same replicated state yet".to_owned()),
        }
    }
}
