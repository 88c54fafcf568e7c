//! The background loops and the calls between hosts that maintain message copies. They do the I/O
//! for `rules` and `tracker`.

mod answer;
pub(super) mod anti_entropy;
mod bulk;
mod copy;
mod detection;
mod exchange;
pub(super) mod isolation;
mod operator_changes;
pub(super) mod parking;
pub(super) mod repair;
pub(super) mod replicate;
pub(super) mod report;
pub(super) mod status;
mod store;
pub(super) mod surplus;
pub(super) mod takeover;
pub(super) mod transfer;
pub(super) mod unreadable;
mod verify;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{Draft, EntryId};
use mxfleet_state::HostId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::context::Context;
use super::message_locks::MessageLocks;

/// Answers the calls of other hosts.
pub(crate) struct Responder {
    pub(crate) cx: Arc<Context>,
    queue: QueueManager,
    texts: Mutex<HashMap<(HostId, EntryId), StreamedText>>,
    /// The locks of the messages whose texts are being received and written.
    arriving: Arc<MessageLocks>,
    text_arrived: Notify,
}

/// The complete text of a message that was streamed with `Call::Text`, and waits for its
/// `Call::Store`.
struct StreamedText {
    draft: Draft,
    bytes: u64,
    at: Instant,
}

impl Responder {
    pub(crate) fn new(cx: Arc<Context>, queue: QueueManager) -> Arc<Self> {
        let (texts, arriving, text_arrived) = Default::default();
        Arc::new(Self { cx, queue, texts, arriving, text_arrived })
    }
}
