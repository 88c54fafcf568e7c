//! Simulated fleets in one thread, with seeded faults of the network, disks and clocks.
//!
//! Real: openraft, the log store, the state machine, snapshots, the codec, the proposer and
//! forwarder. Simulated: time, the network (delays, losses, partitions), the disks (a crash loses
//! unsynced writes, and any write may fail for lack of space) and the clocks (one may be days off).
//! Clients record the outcomes of their requests, and the end of a run compares them with the
//! state.
//!
//! A run with an odd seed is repeatable; `runtime.rs` has the reason. `SIM_SEEDS=20000 cargo test
//! -p mxfleet-cluster simulation` runs more than the usual few.
//!
//! The public items are for the tests of other crates, above all `tests/sim`, which runs whole
//! nodes with their mail.

mod disk;
#[cfg(test)]
mod fleet;
#[cfg(test)]
mod network;
mod node;
mod port;
#[cfg(test)]
mod reports;
mod runtime;
#[cfg(test)]
mod tests;
mod watch;

pub use disk::SimDisk;
pub(crate) use port::save;
pub(crate) use runtime::SeededRng;
pub(crate) use watch::OrderedWatch;

/// A bug that is injected to check that the simulation detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(test), expect(dead_code, reason = "only the tests of this crate inject bugs"))]
enum Bug {
    VoteNotSynced,
    /// An append is reported before it is synced.
    AppendNotSynced,
    /// A crash loses synced writes.
    SyncedIsLost,
    /// Conflicting entries stay in the log.
    TruncateIgnored,
    /// An entry is changed in transit to one node.
    EntryChanged,
    /// A request is applied again with another ID.
    AppliedTwice,
    /// A leader reports success before a quorum has the entry.
    AnsweredEarly,
    /// A client gets a refusal of a request that was applied.
    RefusedApplied,
    /// A report whose outcome is unknown is sent again with another number.
    CountedTwice,
}
