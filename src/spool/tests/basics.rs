//! Committing, loading, updating and restarting without failures.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{DsnKind, Envelope, Generated, GeneratedKind};

use futures_util::FutureExt as _;
use futures_util::future::join_all;

use super::support::*;
use crate::sim_fs::SimFs;
use crate::{OpenError, OsFs, RecipientOutcome, RecoveredDestination, Spool, SpoolConfig};

#[tokio::test]
async fn a_committed_message_is_loaded_unchanged() {
    let (spool, _) = open(&SimFs::new());
    for bytes in [0, 1, 4096, 8192, 8193, 16_384, 16_385, 65_536, 65_537, 300_000] {
        let text = text(bytes as u64, bytes);
        let queued = put(&spool, &["a@one.test", "b@two.test"], &text).await.unwrap();
        assert_eq!(queued.bytes, bytes as u64);
        assert_eq!(queued.text.as_deref(), (bytes <= 16_384).then_some(&text[..]));
        let message = spool.load(queued.id).unwrap().unwrap();
        assert_eq!(message.envelope, queued.envelope);
        assert_eq!(message.states, queued.states);
        assert_eq!(text_of(&message).await, text, "{bytes}");
    }
    assert_eq!(spool.stats().messages, 10);
    assert_eq!(spool.stats().recipients, 20);
}

#[tokio::test]
async fn a_message_goes_to_the_disk_in_steps_while_others_use_the_memory() {
    let (spool, _) = open(&SimFs::new());
    let (shared, text) = (&spool.handle.shared, text(1, 12_000));
    let others = shared.fresh.reserve(shared.limits.fresh_cache_bytes_max - 10_000).unwrap();
    let queued = put(&spool, &["a@one.test"], &text).await.unwrap();
    assert!(queued.text.is_none());
    assert_eq!(text_of(&spool.load(queued.id).unwrap().unwrap()).await, text);
    drop(others);
    assert!(put(&spool, &["a@one.test"], &text).await.unwrap().text.is_some());
}

#[tokio::test]
async fn entries_survive_a_restart_with_their_updates() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let one = put(&spool, &["a@one.test", "b@two.test", "c@one.test"], b"one").await.unwrap();
    let two = put(&spool, &["d@one.test"], &text(1, 200_000)).await.unwrap();
    let gone = put(&spool, &["e@one.test"], b"gone").await.unwrap();
    let about = Generated {
        kind: GeneratedKind::Dsn(DsnKind::Failed),
        id: one.id.to_string(),
        recipients: vec![1, 3],
    };
    let report = Envelope { generated: Some(about.clone()), ..envelope(&["f@one.test"]) };
    let mut draft = spool.begin(0).unwrap();
    draft.push(b"report").await.unwrap();
    draft.commit(report).await.unwrap();
    spool.record(one.id, vec![delivered(0), deferred(2, 3, 77_000_000)]);
    spool.record(gone.id, vec![delivered(0)]);
    spool.set_held(two.id, true);
    spool.close().await.unwrap();

    let (spool, recovered) = open(&fs.kill());
    assert_eq!(recovered.report().entries, 3);
    assert_eq!((recovered.report().torn_tails, recovered.report().corrupt), (0, 0));
    let entries: Vec<_> = recovered.map(Result::unwrap).collect();
    assert_eq!(entries[0].id, one.id);
    let destination = |destination: &str, recipient, due_us| RecoveredDestination {
        destination: destination.into(),
        recipients: vec![recipient],
        due_us,
    };
    assert_eq!(
        entries[0].destinations,
        [destination("one.test", 2, 77_000_000), destination("two.test", 1, 0)]
    );
    assert!(entries[1].hold.is_held() && !entries[0].hold.is_held());
    assert_eq!((&entries[0].generated, &entries[2].generated), (&None, &Some(about.clone())));
    assert_eq!(entries[2].destinations, [destination("generated:one.test", 0, 0)]);
    let message = spool.load(one.id).unwrap().unwrap();
    assert_eq!(message.states[0].outcome, Some(RecipientOutcome::Delivered));
    assert_eq!(message.states[0].last_reply.as_deref(), Some("250 ok"));
    assert_eq!(message.states[2].last_reply.as_deref(), Some("450 busy 3"));
    let large = spool.load(two.id).unwrap().unwrap();
    assert_eq!(text_of(&large).await, text(1, 200_000));
    assert!(spool.load(gone.id).unwrap().is_none());
}

#[tokio::test]
async fn an_empty_spool_remembers_its_newest_id() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let message = put(&spool, &["a@one.test"], b"text").await.unwrap();
    spool.record(message.id, vec![delivered(0)]);
    spool.flush().await.unwrap();
    let mut fs = fs;
    let mut spool = spool;
    for _ in 0..3 {
        spool.close().await.unwrap();
        housekeeping(&spool);
        fs = fs.kill();
        let (next, _) = open(&fs);
        assert!(next.newest_id_time() >= message.id.time());
        housekeeping(&next);
        assert_eq!(next.stats().segments, 1, "obsolete segments are removed");
        spool = next;
    }
}

#[tokio::test]
async fn one_message_on_one_connection_costs_exactly_one_sync() {
    let fs = SimFs::new();
    let (spool, _) = open_with(&fs, mxfleet_base::config::Limits::default());
    let before = fs.syncs();
    for number in 0..20 {
        let queued = put(&spool, &["a@one.test"], b"text").await.unwrap();
        spool.record(queued.id, vec![delivered(0)]);
        assert_eq!(fs.syncs() - before, number + 1);
    }
}

#[tokio::test]
async fn messages_that_wait_for_the_writer_share_a_sync() {
    let fs = SimFs::new();
    let config = config(mxfleet_base::config::Limits::default());
    let (spool, _, writer) = Spool::open_without_threads(config, Arc::new(fs.clone())).unwrap();
    let before = fs.syncs();
    let mut stored = join_all((0..20).map(|_| put(&spool, &["a@one.test"], &[7; 4096])));
    assert!((&mut stored).now_or_never().is_none());
    std::thread::spawn(move || writer.run());
    assert!(stored.await.iter().all(Result::is_ok));
    assert_eq!(fs.syncs() - before, 1);
}

#[tokio::test]
async fn updates_are_synced_within_a_second() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let queued = put(&spool, &["a@one.test"], b"text").await.unwrap();
    let before = fs.syncs();
    spool.record(queued.id, vec![delivered(0)]);
    let start = Instant::now();
    // This tests a timer.
    while fs.syncs() == before {
        assert!(start.elapsed() < Duration::from_secs(20), "never synced");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    for seed in 0..10 {
        let (_, recovered) = open(&fs.crash(seed));
        assert_eq!(recovered_ids(recovered), []);
    }
}

#[tokio::test]
async fn a_second_process_cannot_open_the_spool() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let again = Spool::open_with_writer(config(limits()), Arc::new(fs.clone()));
    assert!(matches!(again, Err(OpenError::InUse(_))));
    spool.close().await.unwrap();
    assert!(Spool::open_with_writer(config(limits()), Arc::new(fs)).is_ok());
}

#[tokio::test]
async fn a_dropped_draft_leaves_nothing() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let mut draft = spool.begin(0).unwrap();
    draft.push(&text(1, 200_000)).await.unwrap();
    drop(draft);
    let mut draft = spool.begin(0).unwrap();
    draft.push(b"small").await.unwrap();
    drop(draft);
    spool.flush().await.unwrap();
    housekeeping(&spool);
    assert_eq!(spool.stats().messages, 0);
    assert_eq!(spool.stats().segments, 1);
    spool.close().await.unwrap();
    let (_, recovered) = open(&fs.kill());
    assert_eq!(recovered_ids(recovered), []);
}

#[tokio::test]
async fn a_cancelled_commit_is_removed() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    for _ in 0..50 {
        let draft = spool.begin(0).unwrap();
        let mut commit = Box::pin(draft.commit(envelope(&["a@one.test"])));
        // After the first poll, the writer has the request.
        if let Some(queued) = poll_once(commit.as_mut()).await {
            // The writer was faster.
            spool.record(queued.unwrap().id, vec![delivered(0)]);
        }
    }
    spool.flush().await.unwrap();
    spool.flush().await.unwrap();
    assert_eq!(spool.stats().messages, 0);
    spool.close().await.unwrap();
    let (_, recovered) = open(&fs.kill());
    assert_eq!(recovered_ids(recovered), []);
}

#[tokio::test]
async fn the_spool_works_in_a_real_directory() {
    let dir = tempfile::tempdir().unwrap();
    let config = || SpoolConfig { dir: dir.path().join("deep/spool"), ..config(limits()) };
    let (spool, recovered) = Spool::open(config(), Arc::new(OsFs)).unwrap();
    drop(recovered);
    let mut kept = Vec::new();
    for number in 0..60 {
        let text = text(number, if number % 20 == 7 { 100_000 } else { 5000 });
        let queued = put(&spool, &["a@one.test"], &text).await.unwrap();
        if number % 20 == 7 {
            kept.push((queued.id, text));
        } else {
            spool.record(queued.id, vec![delivered(0)]);
        }
    }
    assert!(matches!(Spool::open(config(), Arc::new(OsFs)), Err(OpenError::InUse(_))));
    spool.close().await.unwrap();
    let (spool, recovered) = Spool::open(config(), Arc::new(OsFs)).unwrap();
    assert_eq!(recovered_ids(recovered), kept.iter().map(|(id, _)| *id).collect::<Vec<_>>());
    for (id, text) in kept {
        assert_eq!(text_of(&spool.load(id).unwrap().unwrap()).await, text);
    }
    spool.close().await.unwrap();
}

async fn poll_once<F: Future + Unpin>(mut future: F) -> Option<F::Output> {
    std::future::poll_fn(|context| match std::pin::Pin::new(&mut future).poll(context) {
        std::task::Poll::Ready(output) => std::task::Poll::Ready(Some(output)),
        std::task::Poll::Pending => std::task::Poll::Ready(None),
    })
    .await
}

#[tokio::test]
async fn ids_increase_even_if_the_clock_is_set_back() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    // As if the clock had been a year ahead.
    let ahead = mxfleet_base::system::clock::wall_us() + 365 * 86_400 * 1_000_000;
    let last = spool.handle.shared.ids.next(ahead);
    let kept = put(&spool, &["a@one.test"], b"x").await.unwrap();
    assert!(kept.id > last);
    spool.record(kept.id, vec![delivered(0)]);
    spool.close().await.unwrap();
    for _ in 0..3 {
        let (spool, _) = open(&fs);
        housekeeping(&spool);
        assert!(spool.begin(0).unwrap().id() > kept.id);
        spool.close().await.unwrap();
    }
}

#[tokio::test]
async fn after_a_crash_a_requeued_message_is_no_longer_kept() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let id = put(&spool, &["a@one.test", "b@one.test"], b"text").await.unwrap().id;
    let (outcome, dsn) = (RecipientOutcome::Kept, mxfleet_base::smtp::Enhanced(5, 1, 1));
    let kept = |recipient| crate::StatusUpdate::Final {
        recipient,
        outcome,
        dsn,
        reply: String::new(),
        at_us: 1,
    };
    spool.record(id, vec![kept(0), kept(1)]);
    let mut again = envelope(&["b@one.test"]);
    again.requeued_from = Some(Box::new((id.to_string(), vec![1])));
    spool.begin(0).unwrap().commit(again).await.unwrap();
    let (spool, _) = open(&fs.crash(1));
    spool.flush().await.unwrap();
    let states = spool.load_any(id).unwrap().unwrap().states;
    assert_eq!([0, 1].map(|at| states[at].outcome == Some(outcome)), [true, false]);
}

#[tokio::test]
async fn a_requeued_message_releases_the_copy_of_an_original_that_its_host_has_lost() {
    let (fs, lost) = (SimFs::new(), crate::EntryId::new(1, 1).unwrap());
    let (spool, _) = open(&fs);
    let mut again = envelope(&["b@one.test"]);
    again.requeued_from = Some(Box::new((lost.to_string(), vec![1])));
    let id = spool.begin(0).unwrap().commit(again).await.unwrap().id;
    let (spool, _) = open(&fs.crash(1));
    let (original, release) = &spool.releases_for(id)[0];

    let version = mxfleet_util::Since::decoded(());
    let ownership = crate::Ownership::new(1, Some(2)).with_copies_kept(version);
    let merged =
        crate::MessageRecord::new(ownership, vec![Some(RecipientOutcome::Kept); 3]).merge(release);
    assert_eq!((*original, merged.ownership()), (lost, Some(ownership)));
    assert_eq!([0, 1, 2].map(|at| merged.is_kept(at)), [true, false, true]);
}
