//! The calls between hosts, in JSON. Each answer is a `Result` with a [`CopyRefusal`] as its error.

use std::time::Duration;

use bytes::Bytes;
use mxfleet_cluster::{Cluster, HostId, Topic, UnixTime};
use mxfleet_reports::trace::FinalResults;
use mxfleet_spool::{Digest, EntryId, MessageRecord, RecipientState};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::error::{CopyError, CopyRefusal};
use super::texts::SentMessage;

/// The JSON of the messages or records that share a call. A body may have 4 MiB, which leaves room
/// for results, and for an answer that has an outcome for each recipient.
const CALL_BYTES_MAX: usize = 512 << 10;

/// A call to another host. Without a remark, its answer is `()`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    /// Store these copies. Their texts follow in this order, except those sent before. The answer
    /// is [`Refusals`].
    Store(Vec<Copied>),
    /// The text of a large message follows while it arrives. `Store` comes later.
    Text(EntryId),
    /// Could you store a copy now? A text follows.
    Test,
    /// Merge these records into yours. The answer is [`Merged`].
    Merge { rows: Vec<RecordRow>, ends: Ends, assurance: Assurance },
    /// How often the caller has ended while processing these messages.
    Crashed(Vec<(EntryId, u8)>),
    /// The heartbeat. The answer is [`Status`].
    Status(Heartbeat),
    /// How many messages do only you have? The answer is a `u64`.
    Exposure,
    /// Can you reach this host? The answer is a `bool`.
    Reach(HostId),
}

/// A message to copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Copied {
    pub(crate) message: SentMessage,
    /// The text came with `Call::Text`.
    pub(crate) has_text: bool,
    /// The ends of earlier messages travel with this one, which saves a call.
    pub(crate) ends: Ends,
}

/// The copies that were not stored. All others survive a power loss.
pub(crate) type Refusals = Vec<(EntryId, CopyRefusal)>;

/// The short form of records that are `Ended`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ends {
    pub(crate) ids: Vec<EntryId>,
    /// The outcomes in this call as lines of the trace, in case the caller loses its disk.
    pub(crate) results: Option<FinalResults>,
}

/// The record of a message. The states are empty, or add replies and the times of next attempts.
pub(crate) type RecordRow = (EntryId, MessageRecord, Vec<RecipientState>);

/// What the answer to `Call::Merge` must guarantee.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Assurance {
    /// The answer includes all that the host knows.
    Read,
    /// The records are on stable storage.
    Synced,
    /// The host has also verified the checksums of its texts.
    Intact,
}

/// The answer to `Call::Merge`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Merged {
    /// One for each row.
    pub(crate) replies: Vec<RowReply>,
    /// As in [`Ends`].
    pub(crate) results: Option<FinalResults>,
    /// The Raft index that the host has applied.
    pub(crate) applied: u64,
    /// The caller is lost in that state, so the host may take its messages over at any time.
    pub(crate) is_caller_lost: bool,
}

/// What a host has of one message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowReply {
    /// The text, and nothing that the caller lacks.
    Same,
    /// A record from which the caller can learn.
    Newer(MessageRecord),
    /// Neither the text nor a tombstone.
    Missing,
    /// It is storing or transferring the message.
    Busy,
}

/// The process of the caller, and two values of [`mxfleet_spool::Spool::position`].
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// A random number that changes with each start.
    pub(crate) process: u64,
    pub(crate) position_at_start: (u32, u32),
    pub(crate) position: (u32, u32),
}

/// The state of a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    /// As in [`Heartbeat`].
    pub(crate) process: u64,
    /// The records that name both this host and the caller.
    pub(crate) digest: Digest,
    /// The disk of the caller lacks something that it had synced.
    pub(crate) has_lost_data: bool,
    /// Free space for mail.
    pub(crate) room_bytes: u64,
    /// The time in its newest queue ID.
    pub(crate) queue_time_us: u64,
    /// The number of its messages.
    pub(crate) queued: u64,
    /// The number of its messages that lack a copy.
    pub(crate) without_copy: u64,
    pub(crate) takeovers: Vec<Takeover>,
}

/// A host has begun to deliver another host's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The name of the host that had accepted the messages.
    pub from: String,
    /// The name of the host that delivers them.
    pub by: String,
    pub at: UnixTime,
    /// The number of messages.
    pub messages: u64,
    /// The number of those that their first host may have delivered already.
    pub possible_duplicates: u64,
}

impl Call {
    /// Call a host. `texts` follow the call. It is an error if the host refuses, or if the call makes
    /// no progress for `patience`.
    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        cluster: &Cluster,
        host: HostId,
        texts: Option<mpsc::Receiver<Bytes>>,
        patience: Duration,
    ) -> Result<T, CopyError> {
        let call = serde_json::to_vec(self)?;
        let answer = cluster.ask_peer(host, Topic::COPIES, call, texts, patience).await?;
        Ok(serde_json::from_slice::<Result<T, CopyRefusal>>(&answer)??)
    }
}

/// How many of the first `items` fit into one call: at least one, if there is any.
pub(crate) fn fitting(items: impl ExactSizeIterator<Item: Serialize>) -> usize {
    if items.len() <= 1 {
        return items.len();
    }
    let mut json = Vec::new();
    let fits =
        |item: &_| serde_json::to_writer(&mut json, item).is_ok() && json.len() <= CALL_BYTES_MAX;
    items.take_while(fits).count().max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_is_limited_by_its_encoded_size() {
        let count = |text: &str| fitting(vec![text.repeat(CALL_BYTES_MAX / 5); 9].iter());
        assert_eq!([count(""), count("x"), count("\""), count("too large")], [9, 4, 2, 1]);
    }
}
