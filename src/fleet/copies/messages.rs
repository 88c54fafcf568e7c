//! Calls between owner and holder, in JSON.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_cluster::{Cluster, HostId, Topic, UnixTime};
use mxfleet_reports::trace::FinalResults;
use mxfleet_spool::{EntryId, RecipientState};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::evidence::{Activity, Found};
use crate::messages::SentMessage;

/// Messages in one call that changes them, so that it is answered in time.
pub(crate) const IDS_MAX: usize = 1000;
/// Recipients in one call. Their addresses and states must fit into its body.
const RECIPIENTS_MAX: usize = 4000;

/// A call from the owner of messages to a host that has copies, or will have them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub(crate) enum Call {
    /// Store these copies. Their texts follow in this order, except those sent before.
    Store { messages: Vec<Copied> },
    /// The text of a large message follows while it arrives. `Store` comes later.
    Text { id: EntryId },
    /// Could you store a copy now? A text follows.
    Test,
    /// These messages wait, and this is their state.
    Update { messages: Vec<Waiting> },
    /// The caller delivers these messages now. Of which do you have no copy?
    Active { ids: Vec<EntryId> },
    /// Delete the copies of `ids`, which the caller has, and of messages that have `ended`. Record
    /// these ends, also of messages without a copy, and witness their `results`.
    Release {
        ids: Vec<EntryId>,
        ended: Vec<EntryId>,
        #[serde(default)]
        results: Option<FinalResults>,
    },
    /// An operator has changed these messages. Answer when that is on stable storage.
    Operated { held: Vec<EntryId>, released: Vec<EntryId>, ended: Vec<EntryId> },
    /// How often the caller has ended while processing these messages.
    Crashed { counts: Vec<(EntryId, u8)> },
    /// No host has these messages: deliver them. `is_possible`: they may have been delivered.
    Deliver { ids: Vec<EntryId>, is_possible: bool },
    /// These messages belong to another host now: keep the copies for it.
    Assign { to: HostId, ids: Vec<EntryId> },
    /// These messages are yours, and the caller has their copies. Which do you lack?
    HandOver { messages: Vec<Waiting>, is_due: bool },
    /// Which copies of the caller's messages do you have, after this one?
    List { after: Option<EntryId> },
    /// Take over your copies of `host`, which was lost in this epoch. The caller has the disk of
    /// that host (`is_owner`), or takes over its own copies next.
    TakeOver { host: HostId, epoch: u64, is_owner: bool },
    /// What do you know about these messages of `owner`?
    Find { owner: HostId, ids: Vec<EntryId> },
    /// Has a message ended that the caller accepted in this period?
    HasEnded { period_us: Range<u64> },
    /// Which of your messages lack a copy, and what have you taken over recently?
    Status,
    /// How many messages do only you have?
    Exposure,
    /// Can you reach this host?
    Reach { host: HostId },
}

/// A message to copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Copied {
    pub(crate) message: SentMessage,
    /// The text came with `Call::Text`.
    pub(crate) has_text: bool,
    /// Its delivery will be announced. Otherwise it may begin at once.
    pub(crate) is_at_rest: bool,
}

/// The state of a message that is not being delivered.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Waiting {
    pub(crate) id: EntryId,
    /// An operator holds it.
    pub(crate) held: bool,
    /// Empty if only the hold is reported.
    pub(crate) states: Vec<RecipientState>,
}

/// A copy in the answer to `Call::List`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Listed {
    pub(crate) id: EntryId,
    pub(crate) activity: Activity,
    /// Its recipients without an outcome.
    pub(crate) open: u64,
    /// The holder is about to hand the message over to the caller.
    pub(crate) is_outgoing: bool,
}

/// The state of a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Status {
    /// A random number that changes with each start.
    pub(crate) process: u64,
    /// Changes when it has copies of which their owner does not know.
    pub(crate) version: u64,
    /// The hosts whose copies it has compared with its queue, with their `process` at that time.
    pub(crate) listed: Vec<(HostId, u64)>,
    /// Free space for mail.
    pub(crate) room_bytes: u64,
    /// The time in its newest queue ID.
    pub(crate) queue_time_us: u64,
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

/// The answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub(crate) enum CallAnswer {
    /// The call was carried out.
    Done,
    /// The copies survive a power loss, except these, with the reason.
    Stored {
        failed: Vec<(EntryId, String)>,
    },
    /// The call was carried out, except for the messages that are `missing`. `queued`: the number
    /// of messages in the queue, after `Call::HandOver`.
    Missing {
        missing: Vec<EntryId>,
        queued: u64,
    },
    /// Copies, in order. None: there are no more.
    Listed {
        copies: Vec<Listed>,
    },
    /// The messages of which something is known.
    Found {
        found: Vec<(EntryId, Found)>,
        /// Those that the host is handing over. They may have no owner at the moment.
        #[serde(default)]
        in_transfer: Vec<EntryId>,
    },
    /// The answer to a question.
    Answer {
        yes: bool,
    },
    /// A number of messages.
    Count {
        messages: u64,
    },
    Status(Status),
    /// Nothing was changed.
    Refused {
        why: String,
    },
}

impl Call {
    /// Call a host. `texts` follow the call. It is an error if the host refuses, or if the call makes
    /// no progress for `patience`.
    pub(crate) async fn send(
        &self,
        cluster: &Cluster,
        host: HostId,
        texts: Option<mpsc::Receiver<Bytes>>,
        patience: Duration,
    ) -> Result<CallAnswer, String> {
        let call = serde_json::to_vec(self).map_err(|error| error.to_string())?;
        let answer = cluster.ask_peer(host, Topic::COPIES, call, texts, patience).await;
        match serde_json::from_slice(&answer.map_err(|error| error.to_string())?) {
            Ok(CallAnswer::Refused { why }) => Err(why),
            answer => answer.map_err(|error| error.to_string()),
        }
    }
}

impl CallAnswer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        // Serializing plain values does not fail; an empty body would be rejected.
        serde_json::to_vec(self).unwrap_or_default()
    }

    /// The error if this is not the answer to the call.
    pub(crate) fn unexpected(&self) -> String {
        tracing::debug!(reply = ?self, "unexpected reply");
        "the reply is of another kind".to_owned()
    }
}

/// Take the first messages that fit into one call: at least one, and at most `most`.
pub(crate) fn first_part<T>(all: &mut Vec<T>, most: usize, recipients: fn(&T) -> usize) -> Vec<T> {
    let mut sum = 0;
    let fits = |message: &&T| {
        let is_first = sum == 0;
        sum += recipients(message);
        is_first || sum <= RECIPIENTS_MAX
    };
    let count = all.iter().take(most).take_while(fits).count();
    all.drain(..count).collect()
}
