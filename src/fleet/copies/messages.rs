//! The calls between hosts, in JSON. Each answer is a `Result` with a [`CopyRefusal`] as its error.

use std::time::Duration;

use bytes::Bytes;
use mxfleet_cluster::{Cluster, Topic};
use mxfleet_reports::trace::FinalResults;
use mxfleet_spool::{Digest, EntryId, MessageRecord, RecipientState};
use mxfleet_state::HostId;
use mxfleet_util::{UnixTime, to_the_second};
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::error::{CopyError, CopyRefusal};
use super::texts::SentMessage;

/// The most JSON for the messages or records that share a call. A body may have 4 MiB, which leaves
/// room for results, and for an answer that has an outcome for each recipient.
const CALL_BYTES_MAX: usize = 512 << 10;

/// A call to another host about copies. The answer is `()` unless the variant names another type.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Call {
    /// Asks the host to store these copies. Their texts follow in the same order, except those sent
    /// with `Text`. The answer is [`Refusals`].
    Store(Vec<Copied>),
    /// Streams the text of a large message while it arrives from the client. `Store` comes later.
    Text(EntryId),
    /// Asks the host to merge these message records into its own. The answer is [`Merged`].
    Merge { rows: Vec<RecordRow>, ends: Ends, assurance: Assurance },
    /// Reports how often the caller has crashed while processing each of these messages.
    Crashed(Vec<(EntryId, u8)>),
    /// Sends a heartbeat. The answer is [`Status`].
    Status(Heartbeat),
    /// Asks for the number of messages that exist only on the called host. The answer is a `u64`.
    Exposure,
    /// Asks whether the called host can reach the given host. The answer is a `bool`.
    Reach(HostId),
}

/// One message in `Call::Store`, without its text.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Copied {
    pub(crate) message: SentMessage,
    /// Whether the text is sent separately with `Call::Text`, instead of following this call.
    pub(crate) has_text: bool,
    /// Earlier messages that have ended. Reporting them together with this copy saves a call.
    pub(crate) ends: Ends,
}

/// The copies of a call that were not stored, with the reasons. All other copies of the call
/// survive a power loss.
pub(crate) type Refusals = Vec<(EntryId, CopyRefusal)>;

/// A report of messages that have ended. It is shorter than sending `MessageRecord::Ended` for
/// each.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Ends {
    pub(crate) ids: Vec<EntryId>,
    /// The outcomes in this call as lines of the trace, in case the caller loses its disk.
    pub(crate) results: Option<FinalResults>,
}

/// The ID, the record and the recipient states of a message. The states are empty, or add replies
/// and the times of the next attempts.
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
    /// One reply for each row of the call, in the same order.
    pub(crate) replies: Vec<RowReply>,
    /// The outcomes in the replies as lines of the trace, in case the answering host loses its
    /// disk.
    pub(crate) results: Option<FinalResults>,
    /// The Raft index that the answering host has applied.
    pub(crate) applied: u64,
    /// Whether the answering host's state has the caller as lost, so that the host may take over
    /// the caller's messages at any time.
    pub(crate) is_caller_lost: bool,
}

/// What the host that answers `Call::Merge` has of one message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RowReply {
    /// The host has the text, and its record contains nothing that the caller lacks.
    Same,
    /// The host has this record, which contains something that the caller lacks.
    Newer(MessageRecord),
    /// The host has neither the text nor a tombstone.
    Missing,
    /// The host is storing, transferring or verifying the message.
    Busy,
}

/// Identifies the caller's process, and shows how far its spool was synced at startup and is synced
/// now. Other hosts detect restarts and lost data from these values.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    /// A random number that identifies the process, and changes with each start.
    pub(crate) process: u64,
    pub(crate) position_at_start: (u32, u32),
    pub(crate) position: (u32, u32),
}

/// A host's answer to a heartbeat.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    /// A random number that identifies the answering process, and changes with each start.
    pub(crate) process: u64,
    /// The digest of the message records that name both the answering host and the caller.
    pub(crate) digest: Digest,
    /// Whether the caller's disk lacks data that the caller had synced.
    pub(crate) has_lost_data: bool,
    /// The free disk space that the answering host has for mail; 0 if it cannot store any.
    pub(crate) room_bytes: u64,
    /// The time in the newest queue ID of the answering host.
    pub(crate) queue_time_us: u64,
    /// The number of messages in the queue of the answering host.
    pub(crate) queued: u64,
    /// The number of the answering host's messages that lack a copy.
    pub(crate) without_copy: u64,
    pub(crate) takeovers: Vec<Takeover>,
    /// Whether the answering process has found damaged or unreadable records in its spool.
    #[serde(default)]
    pub(crate) is_damaged: bool,
}

/// The record that a host has begun to deliver another host's messages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Takeover {
    /// The name of the host that had accepted the messages.
    pub from: String,
    /// The name of the host that has taken the messages over.
    pub by: String,
    #[serde(serialize_with = "to_the_second")]
    pub at: UnixTime,
    /// The number of messages that were taken over.
    pub messages: u64,
    /// The number of messages taken over that their previous owner may have delivered already.
    pub possible_duplicates: u64,
}

impl Call {
    /// Sends this call to `host`, followed by `texts`. Fails if the host refuses, or if the call
    /// makes no progress for `patience`.
    pub(crate) async fn send<T: DeserializeOwned>(
        &self,
        cluster: &Cluster,
        host: HostId,
        texts: Option<mpsc::Receiver<Bytes>>,
        patience: Duration,
    ) -> Result<T, CopyError> {
        let allowed = cluster.view().hosts().check_call(self);
        allowed.map_err(|why| CopyRefusal::Invalid(why.to_string()))?;
        let call = serde_json::to_vec(self)?;
        let answer = cluster.ask_peer(host, Topic::COPIES, call, texts, patience).await?;
        Ok(serde_json::from_slice::<Result<T, CopyRefusal>>(&answer)??)
    }
}

/// Returns how many of the first `items` fit into one call: at least one, if there is any.
pub(crate) fn count_fitting_call(items: impl ExactSizeIterator<Item: Serialize>) -> usize {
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
        let count =
            |text: &str| count_fitting_call(vec![text.repeat(CALL_BYTES_MAX / 5); 9].iter());
        assert_eq!([count(""), count("x"), count("\""), count("too large")], [9, 4, 2, 1]);
    }
}
