//! What openraft needs on this host: its types and timings, the log, the state machine and
//! snapshots.

pub(crate) mod apply;
pub(crate) mod formats;
pub(crate) mod halt;
mod lease;
pub(crate) mod log;
pub(crate) mod machine;
pub(crate) mod replica;
pub(crate) mod runtime;
pub(crate) mod snapshot;
mod snapshot_status;
pub(crate) mod time;
pub(crate) mod version_file;
pub(crate) mod view;

use std::borrow::Borrow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mxfleet_state::hosts::Hash;
use mxfleet_state::{CommandResult, HostId, Request};
use mxfleet_util::codec;
use mxfleet_util::codec::{CodecError, Kind};
use openraft::type_config::alias;
use serde::{Deserialize, Serialize};

use crate::raft::machine::StateMachine;
use crate::raft::runtime::Runtime;
pub(crate) use crate::raft::snapshot::SnapshotData;
use crate::timers;

openraft::declare_raft_types!(
    /// The types that openraft is used with.
    pub(crate) Types:
        D = Batch,
        R = Outcomes,
        NodeId = HostId,
        Node = Peer,
        AsyncRuntime = Runtime,
);

pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type Vote = formats::Vote<HostId>;
pub(crate) type SnapshotMeta = formats::SnapshotMeta<HostId, Peer>;
pub(crate) type Membership = alias::StoredMembershipOf<Types>;
pub(crate) type Snapshot = alias::SnapshotOf<Types, SnapshotData>;
pub(crate) type Raft = openraft::Raft<Types, StateMachine>;
pub(crate) type Metrics = openraft::RaftMetrics<Types>;

/// Returns the ID of the entry at `index` that `leader` has written in `term`.
#[cfg(any(test, feature = "testing"))]
pub(crate) fn log_id(term: u64, leader: HostId, index: u64) -> LogId {
    openraft::testing::log_id::<Types>(term, leader, index)
}

/// The maximum number of log entries in one append; `log::READ_BYTES_MAX` limits their size.
const APPEND_ENTRIES_MAX: u64 = 256;
/// The maximum number of entries kept after a snapshot, so that a restarted node catches up without
/// one. `housekeeping::snapshots` deletes some earlier.
const KEPT_ENTRIES: u64 = 5_000;
const PURGE_BATCH_ENTRIES: u64 = 1024;

/// Builds and validates openraft's configuration for `fleet`.
pub(crate) fn config(fleet: &str) -> Result<Arc<openraft::Config>, Box<openraft::ConfigError>> {
    let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: fleet.to_owned(),
        heartbeat_interval: ms(timers::heartbeat()),
        election_timeout_min: ms(timers::vote_timeout()),
        // The maximum election timeout is also how long openraft refuses other candidates after a
        // call of the leader.
        election_timeout_max: ms(timers::lease()),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // `housekeeping::snapshots` triggers snapshots by bytes and time instead, because entries
        // differ a lot in size.
        snapshot_policy: openraft::SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: KEPT_ENTRIES,
        purge_batch_size: PURGE_BATCH_ENTRIES,
        // The log of a host that is reverted to a snapshot of its disk goes back.
        allow_log_reversion: Some(true),
        // A former leader that stood for election at its start would depose its successor.
        enable_leader_restore: Some(false),
        ..openraft::Config::default()
    };
    config.validate().map(Arc::new).map_err(Box::new)
}

/// A member of the Raft cluster. The hosts table may have a newer address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Peer {
    pub(crate) name: String,
    pub(crate) address: String,
    /// The SHA-256 hash of the member's public key.
    pub(crate) key: Hash,
}

/// The encoded size from which a batch of requests is compressed.
const PACKED_BYTES_MIN: usize = 8 << 10;

/// Requests that share one log entry, encoded until they are applied.
///
/// Late decoding lets a node store and replicate a command of a newer version. When the node must
/// apply the command, it stops with a message that names the version to install.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Batch(Bytes);

impl Batch {
    pub(crate) fn new<R: Borrow<Request> + Serialize>(requests: &[R]) -> Result<Self, CodecError> {
        let bytes = codec::encode(Kind::Batch, &requests)?;
        let packed = bytes.len() >= PACKED_BYTES_MIN;
        let bytes = if packed { codec::pack(Kind::PackedBatch, &bytes)? } else { bytes };
        Ok(Self(bytes.into()))
    }

    /// Creates a batch whose content is not a list of requests, for tests.
    #[cfg(test)]
    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self(codec::encode(Kind::Batch, value).unwrap().into())
    }

    /// Decodes the requests, and returns them with their encoded size before compression.
    pub(crate) fn read(&self) -> Result<(Vec<Request>, usize), CodecError> {
        let mut bytes = self.0.clone();
        if codec::has_kind(Kind::PackedBatch, &bytes) {
            bytes = codec::unpack(Kind::PackedBatch, &bytes)?.into();
        }
        Ok((codec::decode(Kind::Batch, &bytes)?, bytes.len()))
    }

    pub(crate) fn bytes(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "requests of {} bytes", self.bytes())
    }
}

/// The outcome of each request of a batch, in order; empty for Raft's own entries.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Outcomes(pub(crate) Vec<CommandResult>);
