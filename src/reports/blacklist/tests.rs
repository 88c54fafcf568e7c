//! Events survive crashes and are counted once.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::config::Limits;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{Cluster, UnixTime};
use mxfleet_spool::{EntryId, OsFs, Spool, SpoolConfig};
use tokio_util::sync::CancellationToken;

use super::*;

struct World {
    dir: tempfile::TempDir,
    cluster: Cluster,
    spool: Spool,
    limits: Limits,
    /// The thread of an earlier run may still write, so a crash is simulated on a copy.
    outbox: PathBuf,
}

impl World {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let limits = Limits {
            blacklist_batch_delay: Duration::from_millis(1),
            segment_bytes: 1 << 20,
            ..Limits::default()
        };
        let config = SpoolConfig {
            dir: dir.path().join("spool"),
            node_id: 1,
            limits: Arc::new(limits.clone()),
        };
        let (spool, _) = Spool::open(config, Arc::new(OsFs)).unwrap();
        let outbox = dir.path().join("outbox");
        Self { dir, cluster: Cluster::detached(), spool, limits, outbox }
    }

    fn open(&self, queued: &[EntryId]) -> EventRecorder {
        EventRecorder::open(&self.outbox, 1, queued, &self.limits).unwrap()
    }

    /// Send events until none is pending.
    async fn send(&self, recorder: &EventRecorder) {
        let stop = CancellationToken::new();
        let run = recorder.clone().run(self.cluster.clone(), self.spool.clone(), stop.clone());
        let run = tokio::spawn(run);
        while recorder.pending() > 0 {
            // Nothing signals the outcome, so poll.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        stop.cancel();
        run.await.unwrap();
        recorder.flush().await;
    }

    fn counted(&self, address: &str) -> usize {
        let entry = self.cluster.view().blacklist().entry(address, wall_time());
        entry.map_or(0, |entry| entry.rejections.len())
    }
}

fn id(number: u64) -> EntryId {
    EntryId::new(number, 1).unwrap()
}

fn rejection(number: u64, address: &str) -> Event {
    Event::rejected(id(number), 0, address.to_owned(), wall_time(), "550 5.1.1 unknown")
}

fn copy(from: &Path, to: &Path, size: usize) {
    std::fs::create_dir(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap() {
        let path = entry.unwrap().path();
        let bytes = std::fs::read(&path).unwrap();
        let is_file = path.extension().is_some_and(|e| e == "outbox");
        let cut = if is_file { bytes.len().min(size) } else { bytes.len() };
        std::fs::write(to.join(path.file_name().unwrap()), &bytes[..cut]).unwrap();
    }
}

#[tokio::test]
async fn events_on_disk_are_counted_after_a_restart() {
    let world = World::new();
    let first = world.open(&[]);
    first.record(vec![rejection(1, "a@x.test"), rejection(2, "a@x.test")]).await;
    drop(first);
    let second = world.open(&[]);
    assert_eq!(second.pending(), 2);
    world.send(&second).await;
    assert_eq!(world.counted("a@x.test"), 2);
    drop(second);
    assert_eq!(world.open(&[]).pending(), 0, "counted events are not sent again");
}

#[tokio::test]
async fn rejections_count_after_a_rollback_although_the_clock_was_ahead() {
    let mut world = World::new();
    std::fs::create_dir(&world.outbox).unwrap();
    std::fs::write(world.outbox.join("incarnation"), (2 * wall_time().ms()).to_string()).unwrap();
    for number in 1..=2 {
        let recorder = world.open(&[]);
        recorder.record(vec![rejection(number, "a@acme.test")]).await;
        world.send(&recorder).await;
        world.outbox = world.dir.path().join("older");
    }
    assert_eq!(world.counted("a@acme.test"), 2);
}

#[tokio::test]
async fn a_rejection_repeated_after_a_crash_counts_once() {
    let world = World::new();
    let first = world.open(&[]);
    first.record(vec![rejection(1, "a@x.test")]).await;
    world.send(&first).await;
    // The spool may lose the outcome in each of several runs.
    for _ in 0..3 {
        let next = world.open(&[id(1)]);
        next.record(vec![rejection(1, "a@x.test")]).await;
        next.record(vec![rejection(2, "b@x.test")]).await;
        world.send(&next).await;
    }
    assert_eq!(world.counted("a@x.test"), 1);
}

#[tokio::test]
async fn acknowledged_events_are_counted_once_wherever_a_crash_cuts_the_outbox() {
    let mut world = World::new();
    let counted = world.cluster.clone();
    let first = world.open(&[]);
    for number in 0..3 {
        first.record(vec![rejection(number, "a@x.test")]).await;
    }
    let acknowledged = bytes(&world.outbox).len();
    world.send(&first).await;
    drop(first);
    let whole = bytes(&world.outbox);
    let batch_end = end_of_batch(&whole);
    assert!(batch_end > acknowledged, "the batch is written after its events");
    let image = world.dir.path().join("image");
    copy(&world.outbox, &image, usize::MAX);
    for size in acknowledged..=whole.len() {
        if size < batch_end {
            // A batch that is not written completely was never proposed.
            world.cluster = Cluster::detached();
        } else if size == batch_end {
            world.cluster = counted.clone();
        }
        world.outbox = world.dir.path().join(size.to_string());
        copy(&image, &world.outbox, size);
        let again = world.open(&[]);
        world.send(&again).await;
        assert_eq!(world.counted("a@x.test"), 3, "cut at {size} of {}", whole.len());
    }
}

fn bytes(dir: &Path) -> Vec<u8> {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut files = files.filter(|path| path.extension().is_some_and(|e| e == "outbox"));
    std::fs::read(files.next().unwrap()).unwrap()
}

fn end_of_batch(bytes: &[u8]) -> usize {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n').scan(0, |end, line| {
        *end += line.len();
        Some((*end, line))
    });
    let is_batch = |line: &[u8]| line.windows(8).any(|w| w == b"\"batch\":");
    lines.filter(|(_, line)| is_batch(line)).last().unwrap().0
}

#[tokio::test]
async fn a_full_outbox_drops_the_oldest() {
    let mut world = World::new();
    world.limits.blacklist_backlog_max = 5;
    let recorder = world.open(&[]);
    for number in 0..8 {
        recorder.record(vec![rejection(number, &format!("u{number}@x.test"))]).await;
    }
    assert_eq!(recorder.pending(), 5);
    world.send(&recorder).await;
    let counted: Vec<_> = (0..8).map(|n| world.counted(&format!("u{n}@x.test"))).collect();
    assert_eq!(counted, [0, 0, 0, 1, 1, 1, 1, 1]);
}

#[tokio::test]
async fn accepted_mail_clears_rejections() {
    let world = World::new();
    let recorder = world.open(&[]);
    assert!(!recorder.has_rejections(&world.cluster.view(), "a@x.test"));
    recorder.record(vec![rejection(1, "a@x.test")]).await;
    assert!(recorder.has_rejections(&world.cluster.view(), "a@x.test"), "pending");
    world.send(&recorder).await;
    assert!(recorder.has_rejections(&world.cluster.view(), "a@x.test"), "counted");
    recorder.record(vec![Event::accepted(id(2), 0, "a@x.test".into())]).await;
    world.send(&recorder).await;
    assert_eq!(world.counted("a@x.test"), 0);
}

#[tokio::test]
async fn files_are_deleted_when_all_their_events_are_counted() {
    let world = World::new();
    let recorder = world.open(&[]);
    let reply = "x".repeat(120);
    for number in 0..40 {
        let event = |n: u64| {
            Event::rejected(
                id(number * 1000 + n),
                0,
                format!("u{n}@x.test"),
                UnixTime::from_ms(1),
                &reply,
            )
        };
        recorder.record((0..200).map(event).collect()).await;
    }
    let files = || std::fs::read_dir(&world.outbox).unwrap().count();
    assert!(files() > 2);
    world.send(&recorder).await;
    recorder.trim(&world.spool).await;
    recorder.flush().await;
    assert_eq!(files(), 2, "the active file and the incarnation");
}

#[tokio::test]
async fn a_node_starts_without_a_usable_outbox() {
    let world = World::new();
    std::fs::write(&world.outbox, "").unwrap();
    world.open(&[]).record(vec![rejection(1, "a@x.test")]).await;
    std::fs::remove_file(&world.outbox).unwrap();
    std::fs::create_dir_all(world.outbox.join("0000000000000009.outbox")).unwrap();
    let recorder = world.open(&[]);
    recorder.record(vec![rejection(2, "a@x.test")]).await;
    assert_eq!(recorder.pending(), 1, "other files are still used");
}

#[tokio::test]
async fn an_event_is_recorded_even_if_the_future_is_dropped() {
    let world = World::new();
    let recorder = world.open(&[]);
    drop(recorder.record(vec![rejection(1, "a@x.test")]));
    recorder.flush().await;
    assert_eq!(recorder.pending(), 1);
}
