//! Whether Raft has stopped on this node. The node then relays mail from its last good state, as
//! it does without a quorum, until it is restarted.

use tokio::sync::SetOnce;

/// Why Raft has stopped.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HaltReason {
    /// A bug. All hosts with the same program stop at this entry.
    #[error("log entry {index} cannot be applied: {why}")]
    Entry { index: u64, why: String },
    /// The only reason that ends the node, because it could not read the others' mail either.
    #[error("{what} was written by a newer version: {remedy}")]
    TooOld { what: String, remedy: String },
    /// An error of the disk, or of openraft.
    #[error("{0}")]
    Raft(String),
}

/// Keeps the first reason.
#[derive(Debug, Default)]
pub(crate) struct Halt(SetOnce<HaltReason>);

impl Halt {
    pub(crate) fn set(&self, reason: HaltReason) {
        let text = reason.to_string();
        if self.0.set(reason).is_ok() {
            tracing::error!("Raft has stopped on this host: {text}");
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
