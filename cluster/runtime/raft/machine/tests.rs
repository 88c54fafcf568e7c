//! Entries that cannot be applied, and snapshots that cannot be saved.

use mxfleet_state::hosts::{ClusterCommand, NewHost};
use mxfleet_state::{Command, Request};
use mxfleet_util::{Since, UnixTime};
use openraft::EntryPayload;

use super::*;
use crate::raft::Batch;
use crate::raft::log_id;

/// A machine that was given an entry between two good ones.
async fn after(entry: Batch, rule: OnFailure) -> (tempfile::TempDir, StateMachine) {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::open(dir.path().to_owned(), 1, None).unwrap();
    let mut machine = StateMachine::open(snapshots).unwrap().on_failure(rule);
    let host = NewHost {
        name: "mx1".to_owned(),
        address: "192.0.2.1:4190".to_owned(),
        version: "0.9.0".to_owned(),
        key: [0; 32],
        protocol_version: 9,
    };
    let batches =
        [batch(1, ClusterCommand::Bootstrap { host, seed: 1 }), entry, batch(3, Command::Tick)];
    let entry = |(index, batch)| Entry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Normal(batch),
    };
    assert_eq!(machine.apply_entries(&Vec::from_iter((1..).zip(batches).map(entry))).len(), 3);
    (dir, machine)
}

fn batch(id: u128, command: impl Into<Command>) -> Batch {
    Batch::new(&[Request::new(id, "fleet", UnixTime::from_ms(1), command)]).unwrap()
}

#[tokio::test]
async fn an_entry_of_a_newer_version_is_never_skipped() {
    let newer = Batch::of(&Since::<{ u16::MAX }>::decoded(()));
    let view = after(newer, OnFailure::Skip).await.1.view();
    assert_eq!(view.state().applied_index(), 1, "earlier entries are applied");
    assert_eq!(
        view.halt.reason().unwrap().to_string(),
        "log entry 2 was written by a newer version: install mxfleet 0.9.0 as on mx1"
    );
}

#[tokio::test]
async fn an_unreadable_entry_halts_raft_unless_it_is_skipped() {
    let view = after(Batch::of(&"nonsense"), OnFailure::Halt).await.1.view();
    assert!(matches!(view.halt.reason(), Some(HaltReason::Entry { index: 2, .. })));
    assert_eq!(view.state().applied_index(), 1);
    let view = after(Batch::of(&"nonsense"), OnFailure::Skip).await.1.view();
    assert_eq!((view.halt.reason(), view.state().applied_index()), (None, 3));
}

#[tokio::test]
async fn a_failed_snapshot_is_reported_and_covers_no_entry() {
    let (dir, mut machine) = after(batch(2, Command::Tick), OnFailure::Halt).await;
    let mut save = async || {
        let built = machine.get_snapshot_builder().await.build_snapshot().await.unwrap();
        (built.meta.last_log_id.map(|id| id.index), machine.view.saved.failure().is_some())
    };
    std::fs::remove_dir(dir.path()).unwrap();
    assert_eq!(save().await, (None, true));
    std::fs::create_dir(dir.path()).unwrap();
    assert_eq!(save().await, (Some(3), false));
}
