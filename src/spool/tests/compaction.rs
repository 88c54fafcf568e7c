//! Removal and compaction of segments.

use std::path::PathBuf;
use std::time::Duration;

use mxfleet_base::config::Limits;

use super::support::*;
use crate::sim_fs::{EIO, Fault, SimFs};
use crate::{EntryId, Hold, RecipientOutcome, Spool, SpoolFs as _};

/// Fill several segments with delivered entries and a few undelivered ones, which are returned.
async fn mostly_done(spool: &Spool) -> Vec<(EntryId, Vec<u8>)> {
    let mut kept = Vec::new();
    for number in 0..40_u64 {
        let bytes = if number % 13 == 5 { 50_000 } else { 6000 };
        let text = text(number, bytes);
        let queued = put(spool, &["a@one.test", "b@two.test"], &text).await.unwrap();
        if number % 13 == 5 || number % 11 == 7 {
            spool.record(queued.id, vec![delivered(0), deferred(1, 4, 9_000_000)]);
            spool.set_held(queued.id, true);
            kept.push((queued.id, text));
        } else {
            spool.record(queued.id, vec![delivered(0), delivered(1)]);
        }
    }
    spool.flush().await.unwrap();
    kept
}

async fn check(spool: &Spool, kept: &[(EntryId, Vec<u8>)], context: &str) {
    let ids: Vec<EntryId> = kept.iter().map(|(id, _)| *id).collect();
    assert_eq!(spool.ids(), ids, "{context}");
    for (id, text) in kept {
        let message = spool.load(*id).unwrap().unwrap();
        assert!(message.hold.is_held(), "{context}");
        assert_eq!(message.states[0].last_reply.as_deref(), Some("250 ok"), "{context}");
        let second = &message.states[1];
        assert_eq!((second.attempts, second.due_us), (4, 9_000_000), "{context}");
        assert_eq!(second.last_reply.as_deref(), Some("450 busy 4"), "{context}");
        assert_eq!(text_of(&message).await, *text, "{context}");
    }
}

#[tokio::test]
async fn a_segment_without_undelivered_entries_is_removed() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    for number in 0..60 {
        let queued = put(&spool, &["a@one.test"], &text(number, 5000)).await.unwrap();
        spool.record(queued.id, vec![delivered(0)]);
    }
    spool.flush().await.unwrap();
    assert!(spool.stats().segments > 4);
    housekeeping(&spool);
    assert_eq!(spool.stats().segments, 1);
    let files = fs.names().iter().filter(|path| path.extension().is_some()).count();
    assert_eq!(files, 1, "{:?}", fs.names());
}

/// Limits that remove the texts of delivered messages at once.
fn no_retention() -> Limits {
    Limits { delivered_text_retention: Duration::from_millis(0), ..limits() }
}

/// Whether any file contains these bytes.
fn is_on_disk(fs: &SimFs, secret: &[u8]) -> bool {
    let has = |path: &PathBuf| {
        let Ok(file) = fs.open(path) else { return false };
        let mut bytes = vec![0; usize::try_from(file.bytes().unwrap()).unwrap()];
        file.read_at(0, &mut bytes).unwrap();
        memchr::memmem::find(&bytes, secret).is_some()
    };
    fs.names().iter().any(has)
}

#[tokio::test]
async fn the_text_of_a_delivered_message_is_removed_without_further_mail() {
    let fs = SimFs::new();
    let (spool, _) = open_with(&fs, no_retention());
    let queued = put(&spool, &["a@one.test"], b"my secret diagnosis").await.unwrap();
    assert!(is_on_disk(&fs, b"secret diagnosis"));
    housekeeping(&spool);
    assert!(is_on_disk(&fs, b"secret diagnosis"), "it is still to be delivered");
    spool.record(queued.id, vec![delivered(0)]);
    spool.flush().await.unwrap();
    housekeeping(&spool);
    assert!(!is_on_disk(&fs, b"secret diagnosis"));
    let next = put(&spool, &["a@one.test"], b"the next").await.unwrap();
    assert!(next.id > queued.id);
    assert_eq!(spool.stats().segments, 1, "there is nothing more to move");
    assert!(!housekeeping_step(&spool).unwrap());
}

#[tokio::test]
async fn an_undelivered_message_does_not_keep_delivered_texts() {
    for restart in [false, true] {
        let fs = SimFs::new();
        let (mut spool, _) = open_with(&fs, no_retention());
        // Most of the segment is live, so it is not compacted to save space.
        let large = text(3, 30_000);
        let waiting = put(&spool, &["a@dead.test"], &large).await.unwrap();
        let secret = put(&spool, &["a@one.test"], b"my secret diagnosis").await.unwrap();
        spool.record(secret.id, vec![delivered(0)]);
        spool.flush().await.unwrap();
        let mut disk = fs.clone();
        if restart {
            disk = fs.crash(7);
            assert!(is_on_disk(&disk, b"secret diagnosis"));
            let (again, recovered) = open_with(&disk, no_retention());
            assert_eq!(recovered_ids(recovered), [waiting.id]);
            spool = again;
        }
        housekeeping(&spool);
        assert!(!is_on_disk(&disk, b"secret diagnosis"), "restart: {restart}");
        let message = spool.load(waiting.id).unwrap().unwrap();
        assert_eq!(text_of(&message).await, large, "restart: {restart}");
        assert!(!housekeeping_step(&spool).unwrap(), "what is left is not written again");
    }
}

#[tokio::test]
async fn the_text_of_an_incomplete_message_is_removed() {
    for restart in [false, true] {
        let fs = SimFs::new();
        let (mut spool, _) = open_with(&fs, no_retention());
        let mut draft = spool.begin(0).unwrap();
        draft.push(&[b'x'; 20_000]).await.unwrap();
        spool.flush().await.unwrap();
        assert!(is_on_disk(&fs, &[b'x'; 100]));
        let mut disk = fs.clone();
        if restart {
            disk = fs.crash(1);
            spool = open_with(&disk, no_retention()).0;
            assert!(is_on_disk(&disk, &[b'x'; 100]));
        } else {
            drop(draft);
            spool.flush().await.unwrap();
        }
        housekeeping(&spool);
        assert!(!is_on_disk(&disk, &[b'x'; 100]), "restart: {restart}");
    }
}

#[tokio::test]
async fn a_message_with_an_unsynced_end_does_not_reappear_without_its_text() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    // The chunks of the second begin in the first segment, its record is in the next one.
    let first = put(&spool, &["a@one.test"], &text(1, 40_000)).await.unwrap();
    spool.record(first.id, vec![delivered(0)]);
    let second = put(&spool, &["a@one.test"], &text(2, 40_000)).await.unwrap();
    spool.record(second.id, vec![delivered(0)]);
    while spool.stats().messages > 0 {
        tokio::task::yield_now().await;
    }
    assert_eq!(spool.stats().segments, 2);
    housekeeping(&spool);
    for seed in 0..10 {
        let (spool, recovered) = open(&fs.crash(seed));
        for id in recovered_ids(recovered) {
            assert_eq!(id, second.id, "the end of the first was synced with the second");
            let message = spool.load(id).unwrap().unwrap();
            assert_eq!(text_of(&message).await, text(2, 40_000), "seed {seed}");
        }
    }
}

#[tokio::test]
async fn a_segment_is_removed_only_after_its_replacement_is_durable() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    // In the first segment are a message for two and one that another node gets, among others
    // that stay.
    let two = put(&spool, &["a@one.test", "b@two.test"], b"for two").await.unwrap();
    let handed = put(&spool, &["a@one.test"], b"for another node").await.unwrap();
    let full = |spool: &Spool, segments| spool.stats().segments == segments;
    let mut number = 0;
    let mut last = two.id;
    while full(&spool, 1) {
        number += 1;
        last = put(&spool, &["c@three.test"], &text(number, 7000)).await.unwrap().id;
    }
    // In the second is what became of the two so far, and nothing else that is needed.
    spool.record(last, vec![delivered(0)]);
    spool.record(two.id, vec![delivered(0)]);
    spool.revise_ownership(handed.id, |it| it.with_owner(9));
    while full(&spool, 2) {
        number += 1;
        let queued = put(&spool, &["c@three.test"], &text(number, 7000)).await.unwrap();
        spool.record(queued.id, vec![delivered(0)]);
    }
    spool.flush().await.unwrap();
    let entries = spool.ids().len();
    // In the third is their end, and no sync has followed yet.
    spool.record(two.id, vec![delivered(1)]);
    spool.remove_copy(handed.id);
    while spool.ids().len() > entries - 2 {
        tokio::task::yield_now().await;
    }
    housekeeping(&spool);
    for seed in 0..10 {
        let (spool, recovered) = open(&fs.crash(seed));
        drop(recovered);
        if let Some(message) = spool.load(two.id).unwrap() {
            let outcome = message.states[0].outcome;
            assert_eq!(
                outcome,
                Some(RecipientOutcome::Delivered),
                "seed {seed}: delivered once more"
            );
        }
        let hold = spool.hold_of(handed.id).unwrap_or(Hold::Copy { held: false });
        assert!(!hold.is_ours(), "seed {seed}: delivered by both nodes");
    }
}

#[tokio::test]
async fn compaction_keeps_the_state_of_entries() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let kept = mostly_done(&spool).await;
    let before = spool.stats().segment_bytes;
    housekeeping(&spool);
    assert!(spool.stats().segment_bytes * 10 < before * 9, "{:?}", spool.stats());
    check(&spool, &kept, "moved").await;
    spool.close().await.unwrap();
    let (spool, recovered) = open(&fs.kill());
    assert_eq!(recovered.count(), kept.len());
    check(&spool, &kept, "restarted").await;
}

#[tokio::test]
async fn compaction_waits_for_the_iterator_of_recovered_entries() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let kept = mostly_done(&spool).await;
    spool.close().await.unwrap();
    let (spool, mut recovered) = open(&fs.kill());
    let first = recovered.next().unwrap().unwrap();
    let segments = spool.stats().segments;
    housekeeping(&spool);
    assert!(spool.stats().segments + 2 >= segments);
    let mut ids: Vec<EntryId> = recovered.by_ref().map(|entry| entry.unwrap().id).collect();
    ids.push(first.id);
    ids.sort();
    assert_eq!(ids, kept.iter().map(|(id, _)| *id).collect::<Vec<_>>());
    drop(recovered);
    housekeeping(&spool);
    assert!(spool.stats().segments < segments);
}

#[tokio::test]
async fn a_crash_at_any_call_of_compaction_loses_nothing() {
    let mut nth = 1;
    loop {
        let fs = SimFs::new();
        let (spool, _) = open(&fs);
        let kept = mostly_done(&spool).await;
        fs.fail_nth(nth, Fault::Stop);
        let finished = loop {
            match housekeeping_step(&spool) {
                Ok(true) => {}
                Ok(false) => break !fs.is_stopped(),
                Err(_) => break false,
            }
        };
        for seed in 0..2 {
            let (spool, recovered) = open(&fs.crash(nth * 7 + seed));
            let context = format!("stop at {nth}, seed {seed}");
            assert_eq!(recovered.count(), kept.len(), "{context}");
            check(&spool, &kept, &context).await;
            housekeeping(&spool);
            check(&spool, &kept, &context).await;
        }
        if finished {
            break;
        }
        // Calls in the middle of a long compaction are alike.
        nth += if nth < 60 { 1 } else { 7 };
    }
    assert!(nth > 100, "compaction took only {nth} calls");
}

#[tokio::test]
async fn compaction_finishes_after_any_failed_call() {
    for nth in (1..60).chain((60..300).step_by(11)) {
        let fs = SimFs::new();
        let (spool, _) = open(&fs);
        let kept = mostly_done(&spool).await;
        fs.fail_nth(nth, Fault::Errno(EIO));
        let mut idle = 0;
        while idle < 3 {
            // The housekeeping thread would wait after an error.
            idle += usize::from(!matches!(housekeeping_step(&spool), Ok(true)));
        }
        fs.clear_faults();
        let context = format!("EIO at {nth}");
        check(&spool, &kept, &context).await;
        let (spool, recovered) = open(&fs.crash(nth));
        assert_eq!(recovered.count(), kept.len(), "{context}");
        check(&spool, &kept, &context).await;
    }
}
