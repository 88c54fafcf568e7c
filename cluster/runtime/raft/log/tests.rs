//! Tests of durability, bounds and damage.

mod conformance;

use std::sync::Arc;
use std::time::Duration;

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorageExt;
use openraft::testing::blank_ent;

use super::testing::{entry, log_at};
use super::*;
use crate::raft::log_id;
use crate::raft::machine::StateMachine;
use crate::raft::snapshot::SnapshotDir;

fn machine(dir: &tempfile::TempDir) -> StateMachine {
    StateMachine::open(SnapshotDir::open(dir.path().join("snapshots"), 1, None).unwrap()).unwrap()
}

#[tokio::test]
async fn acknowledged_entries_and_the_vote_survive_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log_at(dir.path());
    log.blocking_append((0..50).map(|n| blank_ent::<Types>(1, 1, n))).await.unwrap();
    log.blocking_append([entry(50, 300_000), entry(51, 10)]).await.unwrap();
    log.save_vote(&Vote::new_committed(3, 2)).await.unwrap();
    log.purge(log_id(1, 1, 9)).await.unwrap();
    drop(log);

    let mut log = log_at(dir.path());
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(3, 2)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 1, 9)));
    assert_eq!(state.last_log_id, Some(log_id(1, 1, 51)));
    let all = log.try_get_log_entries(0..100).await.unwrap();
    assert_eq!(all.len(), 42, "purged entries are hidden");
    assert_eq!(all[40], entry(50, 300_000), "a large entry comes back in one piece");
}

async fn assert_replaced_entries_are_not_read(mut log: LogStore) {
    let newer = |n| blank_ent::<Types>(2, 2, n);
    log.blocking_append((0..8).map(|n| entry(n, 100))).await.unwrap();
    let mut reader = log.get_log_reader().await;
    log.truncate_after(Some(log_id(1, 1, 2))).await.unwrap();
    let kept: Vec<Entry> = (0..3).map(|n| entry(n, 100)).collect();
    assert_eq!(reader.try_get_log_entries(..).await.unwrap(), kept);
    assert!(reader.try_get_log_entries(3..8).await.unwrap().is_empty());
    log.blocking_append((3..6).map(newer)).await.unwrap();
    let after: Vec<Entry> = (3..6).map(newer).collect();
    for log in [&mut log, &mut reader] {
        assert_eq!(log.try_get_log_entries(..).await.unwrap(), [&kept[..], &after].concat());
        assert_eq!(log.limited_get_log_entries(3, 8).await.unwrap(), after);
    }
    let last = log.get_log_state().await.unwrap().last_log_id;
    assert_eq!(last, Some(log_id(2, 2, 5)));
}

#[tokio::test]
async fn replaced_entries_are_not_read() {
    let disk = Arc::new(MemoryDisk::default());
    let open = || LogStore::open(Arc::clone(&disk) as Arc<dyn LogDisk>, None).unwrap();
    assert_replaced_entries_are_not_read(open()).await;
    let from_disk = open().try_get_log_entries(3..).await.unwrap();
    assert_eq!(from_disk, (3..6).map(|n| blank_ent::<Types>(2, 2, n)).collect::<Vec<_>>());

    let dir = tempfile::tempdir().unwrap();
    assert_replaced_entries_are_not_read(log_at(dir.path())).await;
    let from_disk = log_at(dir.path()).try_get_log_entries(3..).await.unwrap();
    assert_eq!(from_disk, (3..6).map(|n| blank_ent::<Types>(2, 2, n)).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_read_for_sending_is_bounded_but_never_empty() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = log_at(dir.path());
    log.blocking_append((0..20).map(|n| entry(n, 100_000))).await.unwrap();
    let some = log.limited_get_log_entries(0, 20).await.unwrap();
    assert!((2..=6).contains(&some.len()), "{}", some.len());
    log.blocking_append([entry(20, 900_000)]).await.unwrap();
    assert_eq!(log.limited_get_log_entries(20, 21).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_log_with_missing_entries_does_not_open() {
    let disk = Arc::new(MemoryDisk::default());
    let mut log = LogStore::open(Arc::clone(&disk) as Arc<dyn LogDisk>, None).unwrap();
    log.blocking_append((0..10).map(|n| entry(n, 1))).await.unwrap();
    log.save_committed(Some(log_id(1, 1, 8))).await.unwrap();
    assert!(LogStore::open(Arc::clone(&disk) as Arc<dyn LogDisk>, None).is_ok());
    disk.truncate(8).unwrap();
    let error = LogStore::open(Arc::clone(&disk) as Arc<dyn LogDisk>, None).unwrap_err();
    assert_eq!(error.to_string(), "entries 8 to 8 are missing");
    disk.append(&[(9, codec::encode(Kind::Entry, &entry(9, 1)).unwrap())]).unwrap();
    let error = LogStore::open(Arc::clone(&disk) as Arc<dyn LogDisk>, None).unwrap_err();
    assert_eq!(error.to_string(), "entry 9 is out of order");
}

#[tokio::test]
async fn a_damaged_entry_does_not_count_as_a_passing_error_of_the_disk() {
    let (disk, halt) = (Arc::new(MemoryDisk::default()), Arc::default());
    let log = LogStore::open(Arc::clone(&disk) as Arc<dyn LogDisk>, None).unwrap();
    disk.append(&[(0, b"damaged".to_vec())]).unwrap();
    assert!(log.with_halt(&halt).try_get_log_entries(0..).await.is_err());
    assert!(matches!(halt.reason(), Some(crate::raft::halt::HaltReason::Raft(_))));
}

#[tokio::test]
async fn purged_entries_are_deleted_in_the_background() {
    let dir = tempfile::tempdir().unwrap();
    let disk = Arc::new(FileDisk::open(dir.path()).unwrap());
    let mut log = LogStore::open(Arc::clone(&disk) as Arc<dyn LogDisk>, None).unwrap();
    log.blocking_append((0..1000).map(|n| entry(n, 100))).await.unwrap();
    log.purge(log_id(1, 1, 989)).await.unwrap();
    for _ in 0..100 {
        if disk.read(0, 1000, usize::MAX).unwrap().len() == 10 {
            return;
        }
        // The deletion has no event to wait for.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    panic!("the entries were not deleted");
}

#[tokio::test]
async fn damage_to_any_byte_of_the_log_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let place = dir.path().join("raft");
    let mut log = log_at(&place);
    log.blocking_append((0..40).map(|n| entry(n, 2000))).await.unwrap();
    log.save_vote(&Vote::new(7, 2)).await.unwrap();
    drop(log);
    let file = place.join("0000000000000001.log");
    let good = std::fs::read(&file).unwrap();
    let used = good.iter().rposition(|byte| *byte != 0).unwrap();
    let mut refused = 0;
    for at in (0..used).step_by(used / 60) {
        let mut bad = good.clone();
        bad[at] ^= 0xff;
        std::fs::write(&file, &bad).unwrap();
        let opened = FileDisk::open(&place).map_err(|_| ()).and_then(|disk| {
            let guard = Guard::open(&place.join("guard")).unwrap();
            LogStore::open(Arc::new(disk), Some(guard)).map_err(|_| ())
        });
        let Ok(mut log) = opened else {
            refused += 1;
            continue;
        };
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new(7, 2)), "byte {at}");
        let all = log.try_get_log_entries(0..100).await.unwrap();
        assert_eq!(all, (0..40).map(|n| entry(n, 2000)).collect::<Vec<_>>(), "byte {at}");
    }
    assert!(refused > 30, "{refused} of 60");
}

#[test]
fn a_log_cannot_be_opened_by_another_node() {
    let disk = MemoryDisk::default();
    assert_eq!(claim(&disk, 7, 1).unwrap(), Claim::New);
    assert_eq!(claim(&disk, 7, 1).unwrap(), Claim::Known);
    assert!(claim(&disk, 7, 2).is_err());
}
