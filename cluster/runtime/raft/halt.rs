//! Whether Raft has stopped on this node. The node then relays mail from its last good state, as
//! it does without a quorum, until it is restarted. After an error of the disk, it exits for that
//! as soon as the disk works again (`handle/disk.rs`).

use std::io;

use tokio::sync::SetOnce;

/// Why Raft has stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HaltReason {
    /// A bug prevents a log entry from being applied. All hosts with the same program stop at this
    /// entry.
    #[error("log entry {index} cannot be applied: {why}")]
    Entry { index: u64, why: String },
    /// A newer program wrote the data. Only this reason ends the node, which could not read other
    /// hosts' mail either.
    #[error("{what} was written by a newer version: {remedy}")]
    TooOld { what: String, remedy: String },
    /// The operating system could not read or write a file of Raft.
    #[error("{0}")]
    Disk(String),
    /// A file is damaged, or openraft has failed.
    #[error("{0}")]
    Raft(String),
}

/// A latch that records the first reason for which Raft has stopped.
#[derive(Debug, Default)]
pub(crate) struct Halt(SetOnce<HaltReason>);

impl Halt {
    pub(crate) fn set(&self, reason: HaltReason) {
        let text = reason.to_string();
        if self.0.set(reason).is_ok() {
            tracing::error!("Raft has stopped on this host: {text}");
        }
    }

    /// Stops Raft if `error` is about damaged data, which a restart would not repair. Call this
    /// before openraft gets the error, because it keeps only the text.
    pub(crate) fn set_if_damaged(&self, error: &io::Error) {
        if error.kind() == io::ErrorKind::InvalidData {
            self.set(HaltReason::Raft(format!("damaged data: {error}")));
        }
    }

    pub(crate) fn reason(&self) -> Option<&HaltReason> {
        self.0.get()
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.initialized()
    }

    pub(crate) async fn wait(&self) -> &HaltReason {
        self.0.wait().await
    }
}
