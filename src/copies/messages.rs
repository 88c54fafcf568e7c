//! Calls between owner and holder, in JSON.

use serde::{Deserialize, Serialize};

use super::record::Takeover;
use crate::fleet::messages::SentMessage;
use crate::spool::{EntryId, RecipientState};

/// A call from the owner of messages to a host that has copies, or will have them.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "call", rename_all = "snake_case")]
pub(super) enum Call {
    /// Store these copies. Their texts follow in this order, except those sent before.
    Store { messages: Vec<Copied> },
    /// The text of a large message follows while it arrives. `Store` comes later.
    Text { id: EntryId },
    /// Could you store a copy now? A text follows.
    Test,
    /// These messages wait, and this is their state.
    Update { messages: Vec<Waiting> },
    /// The caller delivers these messages now.
    Active { ids: Vec<EntryId> },
    /// These copies are no longer needed.
    Release { ids: Vec<EntryId> },
    /// The caller's disk has lost these messages: deliver them.
    Deliver { ids: Vec<EntryId> },
    /// Which copies of the caller's messages do you have, after this one?
    List { after: Option<EntryId> },
    /// Which messages of `host`, whose disk the caller has, have you taken over in this epoch?
    /// Continue after `after`.
    TakenOver { host: u16, epoch: u64, after: Option<EntryId> },
    /// The same from a host that is about to take over its copies. If your ID is lower, claim yours
    /// first.
    Recorded { host: u16, epoch: u64, after: Option<EntryId> },
    /// Which messages of `host` have others reported with `Share`? Continue after `after`.
    Shared { host: u16, epoch: u64, after: Option<EntryId> },
    /// The caller has taken over these messages of `host`, and has delivered or copied them.
    Share { host: u16, epoch: u64, ids: Vec<EntryId> },
    /// Which of your messages lack a copy, and what have you taken over recently?
    Status,
    /// Can you reach this host?
    Reach { host: u64 },
}

/// A message to copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Copied {
    pub(super) message: SentMessage,
    /// The text came with `Call::Text`.
    pub(super) has_text: bool,
}

/// The state of a message that is not being delivered.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Waiting {
    pub(super) id: EntryId,
    /// An operator holds it.
    pub(super) held: bool,
    pub(super) states: Vec<RecipientState>,
}

/// The answer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "snake_case")]
pub(super) enum Reply {
    /// The call was carried out.
    Done,
    /// The copies survive a power loss, except these, with the reason.
    Stored { failed: Vec<(EntryId, String)> },
    /// Messages, in order. None: there are no more.
    Copies { ids: Vec<EntryId> },
    /// Whether the host answers.
    Reached { answers: bool },
    /// The state of the host.
    Status {
        /// A random number that changes with each start.
        process: u64,
        /// Free space for mail.
        room_bytes: u64,
        /// The number of its messages that lack a copy.
        without_copy: u64,
        takeovers: Vec<Takeover>,
    },
    /// Nothing was changed.
    Refused { why: String },
}

impl Call {
    pub(super) fn encode(&self) -> Vec<u8> {
        // Serializing plain values does not fail; an empty body would be rejected.
        serde_json::to_vec(self).unwrap_or_default()
    }
}

impl Reply {
    pub(super) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).unwrap_or_default()
    }
}
