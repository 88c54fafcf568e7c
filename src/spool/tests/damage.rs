//! Damaged data is detected, counted and moved to the folder `corrupt`, and nothing else is lost.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::support::*;
use crate::sim_fs::{Random, SimFs};
use crate::{EntryId, OpenError, ReadError, Spool, read_segment};

fn segments(fs: &SimFs) -> Vec<PathBuf> {
    let is_segment = |path: &PathBuf| path.extension().is_some_and(|end| end == "seg");
    fs.names().into_iter().filter(is_segment).collect()
}

fn find(content: &[u8], needle: &[u8]) -> usize {
    content.windows(needle.len()).position(|window| window == needle).unwrap()
}

/// A closed spool with three entries.
async fn three() -> (SimFs, Vec<EntryId>) {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let mut ids = Vec::new();
    for text in [&b"first text"[..], b"second text", b"third text"] {
        ids.push(put(&spool, &["a@one.test"], text).await.unwrap().id);
    }
    spool.close().await.unwrap();
    (fs.kill(), ids)
}

#[tokio::test]
async fn a_damaged_text_is_set_aside_at_the_start() {
    let (fs, ids) = three().await;
    fs.damage(&segments(&fs)[0], |content| {
        let at = find(content, b"second text");
        content[at] ^= 1;
    });
    let (spool, recovered) = open(&fs);
    assert_eq!(recovered.report().corrupt, 1);
    assert_eq!(recovered_ids(recovered), [ids[0], ids[2]]);
    assert_eq!(spool.stats().corrupt, 1);
    let kept = fs.names().into_iter().find(|path| path.starts_with("/spool/corrupt")).unwrap();
    assert!(kept.to_str().unwrap().contains(&ids[1].to_string()));
    find(&fs.content(&kept).unwrap(), b"recond text".as_slice());
    spool.close().await.unwrap();
    let (spool, recovered) = open(&fs);
    assert_eq!((recovered.report().corrupt, spool.stats().corrupt), (0, 1));
    assert_eq!(recovered_ids(recovered), [ids[0], ids[2]]);
}

#[tokio::test]
async fn a_damaged_record_header_does_not_affect_later_records() {
    let (fs, ids) = three().await;
    fs.damage(&segments(&fs)[0], |content| {
        let at = find(content, b"first text") + b"first text".len();
        content[at + 9] ^= 0x40;
    });
    let (spool, recovered) = open(&fs);
    assert_eq!(recovered.report().corrupt, 1);
    assert_eq!(recovered_ids(recovered), [ids[0], ids[2]]);
    assert_eq!(spool.stats().corrupt, 1);
}

#[tokio::test]
async fn a_damaged_text_is_set_aside_when_it_is_read() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let small = put(&spool, &["a@one.test"], b"small text").await.unwrap();
    let large = put(&spool, &["a@one.test"], &text(8, 30_000)).await.unwrap();
    let good = put(&spool, &["a@one.test"], b"good text").await.unwrap();
    let needle = text(8, 30_000)[20_000..20_016].to_vec();
    fs.damage(&segments(&fs)[0], |content| {
        for at in [find(content, b"small text"), find(content, &needle)] {
            content[at] ^= 1;
        }
    });
    let error = spool.load(small.id).err();
    assert!(matches!(error, Some(ReadError::Corrupt(id)) if id == small.id), "{error:?}");
    let mut reader = spool.load(large.id).unwrap().unwrap().text();
    let mut read = 0;
    let error = loop {
        match reader.next_chunk().await {
            Ok(piece) => read += piece.unwrap().len(),
            Err(error) => break error,
        }
    };
    assert!(read <= 20_000 && matches!(error, ReadError::Corrupt(id) if id == large.id));
    spool.flush().await.unwrap();
    assert_eq!(spool.ids(), [good.id]);
    assert_eq!(spool.stats().corrupt, 2);
    spool.close().await.unwrap();
    let (_, recovered) = open(&fs.kill());
    assert_eq!(recovered_ids(recovered), [good.id]);
}

/// Makes one sector of the first segment unreadable.
fn spoil_sector(fs: &SimFs) {
    fs.fail_reads(vec![(segments(fs)[0].clone(), 8192..12_288)]);
}

/// Stores three entries, of which only the second one lies in the sector of [`spoil_sector`].
async fn put_around_sector(spool: &Spool) -> Vec<EntryId> {
    let mut ids = Vec::new();
    for bytes in [100, 8000, 100] {
        ids.push(put(spool, &["a@one.test"], &text(1, bytes)).await.unwrap().id);
    }
    ids
}

#[tokio::test]
async fn an_unreadable_entry_stays_and_is_listed_until_it_can_be_read() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let ids = put_around_sector(&spool).await;
    spoil_sector(&fs);
    for id in &ids {
        let is_unreadable = matches!(spool.verify(*id).await, Err(ReadError::Io { .. }));
        assert_eq!(is_unreadable, *id == ids[1]);
    }
    assert_eq!((spool.unreadable().await, spool.damage()), (vec![ids[1]], (1, 1)));
    fs.fail_reads(Vec::new());
    assert_eq!((spool.unreadable().await, spool.damage()), (Vec::new(), (1, 0)));
    assert_eq!(spool.ids(), ids);
}

#[tokio::test]
async fn a_bad_sector_neither_prevents_a_start_nor_lets_its_segment_be_deleted() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let ids = put_around_sector(&spool).await;
    let fs = fs.kill();
    spoil_sector(&fs);
    let (spool, recovered) = open(&fs);
    assert_eq!(recovered_ids(recovered), [ids[0], ids[2]]);
    assert!(spool.damage().0 > 0);
    [ids[0], ids[2]].into_iter().for_each(|id| spool.record(id, vec![delivered(0)]));
    spool.flush().await.unwrap();
    housekeeping(&spool);
    spool.close().await.unwrap();

    let fs = fs.kill();
    fs.fail_reads(Vec::new());
    assert_eq!(recovered_ids(open(&fs).1), [ids[1]]);
}

#[tokio::test]
async fn a_damaged_record_of_an_ended_entry_is_ignored() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    let gone = put(&spool, &["a@one.test"], b"gone text").await.unwrap();
    let kept = put(&spool, &["a@one.test"], b"kept text").await.unwrap();
    spool.record(gone.id, vec![delivered(0)]);
    spool.close().await.unwrap();
    fs.damage(&segments(&fs)[0], |content| {
        let at = find(content, b"gone text");
        content[at] ^= 1;
    });
    let (spool, recovered) = open(&fs.kill());
    assert_eq!(recovered.report().corrupt, 0);
    assert_eq!(recovered_ids(recovered), [kept.id]);
    assert_eq!(spool.stats().corrupt, 0);
}

#[tokio::test]
async fn an_unfinished_write_is_removed_and_counted() {
    let (fs, ids) = three().await;
    let path = segments(&fs)[0].clone();
    let whole = fs.content(&path).unwrap();
    let start = find(&whole, b"second text") + b"second text".len();
    for end in start..whole.len() {
        // Torn with the file, and with zeros after it as in reserved space.
        for zeros in [0, 5000] {
            fs.damage(&path, |content| {
                *content = whole[..end].to_vec();
                content.resize(end + zeros, 0);
            });
            let fs = fs.kill();
            let (spool, recovered) = open(&fs);
            let report = recovered.report();
            assert_eq!(report.torn_tails, u64::from(end > start), "at {end}");
            assert_eq!(report.corrupt, 0);
            assert_eq!(recovered_ids(recovered), ids[..2]);
            spool.close().await.unwrap();
            let (_, recovered) = open(&fs.kill());
            assert_eq!(recovered.report().torn_tails, 0);
            assert_eq!(recovered_ids(recovered), ids[..2]);
        }
    }
}

#[tokio::test]
async fn an_unfinished_write_does_not_prevent_a_start_on_a_full_disk() {
    let (fs, ids) = three().await;
    fs.damage(&segments(&fs)[0], |content| {
        let at = find(content, b"third text");
        content[at..].fill(0);
    });
    let fs = fs.kill();
    fs.set_capacity(Some(0));
    let (_spool, recovered) = open(&fs);
    assert_eq!(recovered.report().torn_tails, 1);
    assert_eq!(recovered_ids(recovered), ids[..2]);
}

#[tokio::test]
async fn a_segment_with_a_damaged_header_is_set_aside() {
    let (fs, _) = three().await;
    fs.damage(&segments(&fs)[0], |content| content[..4096].fill(0));
    let (spool, recovered) = open(&fs);
    assert_eq!(recovered.report().corrupt, 1);
    assert_eq!(recovered_ids(recovered), []);
    assert_eq!(spool.stats().corrupt, 1);
    put(&spool, &["a@one.test"], b"new").await.unwrap();
}

#[tokio::test]
async fn a_segment_with_an_unreadable_header_is_skipped_until_it_can_be_read() {
    let fs = SimFs::new();
    let ids = put_around_sector(&open(&fs).0).await;
    let fs = fs.kill();
    fs.fail_reads(vec![(segments(&fs)[0].clone(), 0..4096)]);
    let (spool, recovered) = open(&fs);
    assert_eq!((recovered_ids(recovered), spool.damage().0), (Vec::new(), 1));
    housekeeping(&spool);
    let fs = fs.kill();
    fs.fail_reads(Vec::new());
    assert_eq!(recovered_ids(open(&fs).1), ids);
}

#[tokio::test]
async fn a_spool_of_another_version_is_rejected() {
    for format in [1, 9] {
        let (fs, _) = three().await;
        fs.damage(&segments(&fs)[0], |content| (content[8], content[8 + 2048]) = (format, format));
        let opened = Spool::open_with_writer(config(limits()), Arc::new(fs));
        assert!(
            matches!(opened, Err(OpenError::Version { version, .. }) if version == u16::from(format))
        );
    }
}

#[tokio::test]
async fn a_missing_or_damaged_sidecar_is_recreated() {
    let fs = SimFs::new();
    let (spool, _) = open(&fs);
    for number in 0..40 {
        put(&spool, &["a@one.test"], &text(number, 6000)).await.unwrap();
    }
    housekeeping(&spool);
    spool.close().await.unwrap();
    let (_, recovered) = open(&fs.kill());
    // The last segment was sealed by the end of the writer, and housekeeping had no time for it.
    assert_eq!(recovered.report().scanned, 1);
    drop(recovered);
    let fs = fs.kill();
    for path in fs.names().iter().filter(|path| path.extension().is_some_and(|e| e == "idx")) {
        let middle = fs.content(path).unwrap().len() / 2;
        fs.damage(path, |content| content[middle] ^= 1);
    }
    let (_, recovered) = open(&fs);
    assert!(recovered.report().scanned > 3);
    assert_eq!(recovered_ids(recovered).len(), 40);
}

#[test]
fn reading_random_bytes_returns_only_written_records() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let bytes = runtime.block_on(async {
        let fs = SimFs::new();
        let (spool, _) = open(&fs);
        for number in 0..5_u64 {
            // Text that looks like records, which it is not without the salt.
            let text = b"\x8dMR\n\x01\0".repeat(20 * usize::try_from(number).unwrap());
            let queued = put(&spool, &["a@one.test"], &text).await.unwrap();
            spool.record(queued.id, vec![deferred(0, 1, 5)]);
        }
        put(&spool, &["a@one.test"], &text(1, 9000)).await.unwrap();
        spool.flush().await.unwrap();
        fs.content(Path::new("/spool/00000001.seg")).unwrap()
    });
    let whole = read_segment(&bytes).unwrap();
    assert_eq!((whole.messages.len(), whole.damaged, whole.torn), (5, 0, false));
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let check = |bytes: &[u8]| {
        let Some(read) = read_segment(bytes) else { return };
        for message in &read.messages {
            assert!(whole.messages.contains(message));
        }
    };
    for cut in (0..end).step_by(29) {
        check(&bytes[..cut]);
    }
    let mut random = Random(7);
    for at in (0..end).step_by(13) {
        let mut flipped = bytes[..end].to_vec();
        flipped[at] ^= 1 << random.below(8);
        check(&flipped);
    }
    for _ in 0..500 {
        let mut mixed = bytes[..end].to_vec();
        for _ in 0..=random.below(4) {
            let (from, to) = (random.below(end), random.below(end));
            let size = random.below(300).min(end - from.max(to));
            mixed.copy_within(from..from + size, to);
        }
        check(&mixed);
        check(&text(random.next_u64(), random.below(9000)));
    }
}
