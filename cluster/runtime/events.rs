//! The events that a node reports as they happen, for metrics.

use std::sync::Arc;
use std::time::Duration;

/// An event in the replication of the state that an operator may want to count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// An append to the Raft log became durable, which took this long.
    LogSynced(Duration),
    /// A snapshot was written, which took this long.
    SnapshotSaved(Duration),
    /// A command was proposed on this node, with this result and latency.
    Proposed(ProposalResult, Duration),
    /// Another node became the leader.
    LeaderChanged,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProposalResult {
    /// The command was applied.
    Done,
    /// The command was refused.
    Refused,
    /// No quorum could be reached; nothing was changed.
    NoQuorum,
    /// No reply arrived, so the command may or may not have been applied.
    Unknown,
}

/// A callback that receives each event on the thread where the event happens. It must return
/// quickly.
pub type Observer = Arc<dyn Fn(Event) + Send + Sync>;
