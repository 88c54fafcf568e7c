//! The loops and calls of copies. They do the I/O for `owner` and `holder`.

mod answer;
pub(super) mod anti_entropy;
pub(super) mod bulk;
pub(super) mod checkpoint;
mod detection;
mod find;
mod intent;
pub(super) mod isolation;
mod listing;
mod operated;
pub(super) mod probe;
mod rejoin;
pub(super) mod replicate;
pub(super) mod report;
pub(super) mod status;
mod store;
mod takeover;
pub(super) mod transfer;
mod verify;

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use mxfleet_cluster::HostId;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{Draft, EntryId};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::context::Context;
use super::exclusive::Exclusive;

/// Answers the calls of other hosts, and takes over their messages.
pub(crate) struct Responder {
    this: Weak<Self>,
    pub(crate) cx: Arc<Context>,
    queue: QueueManager,
    /// Held while copies become messages of this host, so that each is scheduled once.
    turn: tokio::sync::Mutex<()>,
    texts: Mutex<HashMap<(HostId, EntryId), EarlyText>>,
    /// The messages whose texts are being written.
    arriving: Exclusive,
    text_arrived: Notify,
}

/// The complete text of a message that has not been stored yet.
struct EarlyText {
    draft: Draft,
    bytes: u64,
    at: Instant,
}

impl Responder {
    pub(crate) fn new(cx: Arc<Context>, queue: QueueManager) -> Arc<Self> {
        let (turn, texts, arriving, text_arrived) = Default::default();
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            cx,
            queue,
            turn,
            texts,
            arriving,
            text_arrived,
        })
    }
}
