//! Tests of the tables. The child process is tested in `tests/system/operations/local_store.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mxfleet_util::duration::millis;

use super::Presence::{Absent, Full, Present};
use super::*;

const SECOND: Duration = Duration::from_secs(1);

/// A store with room for two bounces, and its time.
fn store() -> (Store, Arc<AtomicU64>) {
    let now = Arc::new(AtomicU64::new(0));
    let time = Arc::clone(&now);
    let limits = Limits { verp_reports_max: 2, ..Limits::default() };
    (
        Store::temporary(
            Arc::new(move || UnixTime::from_ms(time.load(Ordering::Relaxed))),
            &limits,
        ),
        now,
    )
}

#[tokio::test]
async fn adding_a_key_again_does_not_extend_its_lifetime() {
    let (store, now) = store();
    for (at, expected) in [(0, Absent), (999, Present), (1000, Absent), (1999, Present)] {
        now.store(at, Ordering::Relaxed);
        assert_eq!(store.add(Table::Servers, "a", SECOND).await.unwrap(), expected, "{at}");
    }
    assert_eq!(store.check(Table::Bounces, "a").await.unwrap(), Absent, "another table");
}

#[tokio::test]
async fn values_are_listed_until_they_are_replaced_removed_or_expired() {
    let (store, now) = store();
    for (key, value, seconds) in [("a", 1, 1), ("a", 2, 9), ("b", 3, 9), ("c", 4, 1)] {
        store.put(Table::Servers, key, &value, seconds * SECOND).await.unwrap();
    }
    store.put(Table::Servers, "d", &"another type", 9 * SECOND).await.unwrap();
    store.put(Table::Bounces, "e", &5, 9 * SECOND).await.unwrap();
    assert!(store.remove(Table::Servers, "b").await.unwrap());
    assert!(!store.remove(Table::Servers, "b").await.unwrap());
    now.store(1000, Ordering::Relaxed);
    assert_eq!(store.values::<u8>(Table::Servers).await.unwrap(), [2]);
}

#[tokio::test]
async fn a_full_table_has_room_again_after_a_removal_or_a_sweep() {
    let (store, now) = store();
    let add = async |key| store.add(Table::Bounces, key, SECOND).await.unwrap();
    assert_eq!([add("a").await, add("b").await, add("c").await], [Absent, Absent, Full]);
    assert_eq!([add("a").await, add("c").await], [Present, Full]);
    assert!(matches!(store.put(Table::Bounces, "c", &1, SECOND).await, Err(StoreError::Full)));
    store.remove(Table::Bounces, "a").await.unwrap();
    assert_eq!([add("c").await, add("d").await], [Absent, Full]);
    now.store(millis(SWEEP_INTERVAL), Ordering::Relaxed);
    assert_eq!([add("d").await, add("e").await, add("f").await], [Absent, Absent, Full]);
}

#[tokio::test]
async fn reading_and_removing_create_no_store() {
    let dir = tempfile::tempdir().unwrap();
    let store =
        Store::new(dir.path().join("store"), Arc::new(|| UnixTime::EPOCH), &Limits::default());
    assert!(store.values::<u8>(Table::Servers).await.unwrap().is_empty());
    assert!(!store.remove(Table::Servers, "a").await.unwrap());
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}
