//! The faults of a disk that answers with errors.

use std::time::Duration;

use crate::chance::{one_of, percent, wait};
use crate::history::now;
use crate::host::{Host, SPOOL};
use crate::injected::{self, Effect};
use crate::oracle;

/// The kernel reads whole pages, so a bad sector affects this many bytes.
const SECTOR_BYTES: usize = 4096;

/// Keep the disk full until `end` completes.
pub(crate) async fn fill(host: &'static Host, end: impl Future<Output = ()>) {
    let _full = injected::begin(host, Effect::DiskFull);
    host.set_errors(|errors| errors.is_full = true);
    end.await;
    host.set_errors(|errors| errors.is_full = false);
}

/// Let the writes or the syncs of the spool fail until `end` completes.
pub(crate) async fn fail_writes(host: &'static Host, end: impl Future<Output = ()>) {
    let (failing, in_sync) = (injected::begin(host, Effect::WritesFail), percent(50));
    host.set_errors(|errors| (errors.fails_writes, errors.fails_syncs) = (!in_sync, in_sync));
    // A host that writes nothing cannot notice the fault, so the operator runs `mxfleet doctor`.
    let doctor = host.run(|node| async move { node.host.spool.test_disk().await });
    tokio::join!(doctor, end);
    drop(failing);
    if !lasts(host, Effect::WritesFail) {
        host.set_errors(|errors| (errors.fails_writes, errors.fails_syncs) = (false, false));
    }
}

/// Let all reads of the spool fail until `end` completes.
pub(crate) async fn fail_reads(host: &'static Host, end: impl Future<Output = ()>) {
    let failing = injected::begin(host, Effect::ReadsFail);
    host.set_errors(|errors| errors.fails_reads = true);
    end.await;
    drop(failing);
    host.set_errors(|errors| errors.fails_reads = lasts(host, Effect::ReadsFail));
}

/// Whether another fault still has this effect. The checks rely on the recorded end of each.
fn lasts(host: &Host, effect: Effect) -> bool {
    injected::recent(Duration::ZERO)
        .any(|it| it.host == host && it.effect == effect && it.until > now())
}

/// Make a sector with the text of a waiting or kept message unreadable. Returns `false` if the host has no
/// such sector, or has mail that no other disk has.
pub(crate) async fn spoil_sector(host: &'static Host) -> bool {
    // Mail in the quarantine gets its copy a little later.
    let mut texts = oracle::copied_texts(host);
    for _ in 0..10 {
        if texts.is_empty() {
            wait(500..501).await;
            texts = oracle::copied_texts(host);
        }
    }
    let files = host.disk().files.synced();
    let mut sectors = Vec::new();
    for path in files.names().into_iter().filter(|path| path.parent() == Some(SPOOL.as_ref())) {
        let content = String::from_iter(files.content(&path).unwrap().into_iter().map(ascii));
        // A write would repair the sector, so the log must have left it.
        let written = content.trim_end_matches('\0').len();
        let starts = texts.iter().filter_map(|text| content.find(text));
        let starts = starts.map(|at| at - at % SECTOR_BYTES);
        let full = starts.filter(|start| start + SECTOR_BYTES <= written);
        sectors.extend(full.map(|at| (path.clone(), at as u64..(at + SECTOR_BYTES) as u64)));
    }
    if sectors.is_empty() {
        return false;
    }
    let (_bad, sector) = (injected::begin(host, Effect::BadSector), one_of(&sectors));
    host.note(&format!("cannot read {sector:?} any more"));
    host.set_errors(|errors| errors.bad_sectors.push(sector));
    true
}

/// Maps each byte to a character of one byte, so that offsets stay the same.
fn ascii(byte: u8) -> char {
    if byte.is_ascii() { byte.into() } else { '?' }
}
