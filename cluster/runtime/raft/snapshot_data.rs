//! A snapshot as openraft passes it between the state machine and the network.

use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::raft::{LogId, Membership, Snapshot};

/// What a snapshot includes. It begins the file, and announces it to another host, which checks
/// that the two are equal.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SnapshotMeta {
    pub(crate) last_log_id: Option<LogId>,
    pub(crate) last_membership: Membership,
    /// Names the file while it is written.
    pub(crate) snapshot_id: String,
}

/// The file of a complete snapshot, with its description.
#[derive(Debug, Clone, Default)]
pub(crate) struct SnapshotData {
    pub(crate) meta: SnapshotMeta,
    pub(crate) path: PathBuf,
}

impl SnapshotData {
    pub(crate) fn into_snapshot(self) -> Snapshot {
        let SnapshotMeta { last_log_id, last_membership, .. } = self.meta.clone();
        Snapshot { meta: openraft::SnapshotMeta { last_log_id, last_membership }, snapshot: self }
    }
}
