//! Recovery: builds the index from the segments when a spool is opened.
//!
//! Segments are replayed in the order in which they were written. A sealed segment has a sidecar
//! with all relevant data; others are scanned and get one. Afterwards all segments are sealed, and
//! the writer starts a new one.
//!
//! Damaged bytes at the end of the last segment come from an unfinished write, and are cut. Damaged
//! bytes before a valid record go to the quarantine. After a power loss the disk may have a later
//! part of the last write without an earlier one. This is treated as damage too, since a false
//! alarm is better than a lost message.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::HostId;

use super::entry::IndexEntry;
use super::error::OpenError;
use super::format::{Cut, HeaderError, Kind, Location, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::fs::{SpoolFile, SpoolFs};
use super::index::Index;
use super::item::{self, EntryItem, Item, ItemKind};
use super::kept::Requeued;
use super::quarantine;
use super::scan::{Damage, Scan, ScanDepth, ScannedPart, SegmentTail};
use super::segments::Segment;
use super::shared::{read_file, segment_path, sidecar_path, write_file};
use super::sidecar::Sidecar;
use super::{EntryId, Ownership};

/// How many of the newest segments may hold ends of messages that other hosts have not learned.
const SEGMENTS_WITH_NEW_ENDS: usize = 2;

/// What recovery found when the spool was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RecoveryReport {
    /// The number of messages in this host's queue.
    pub entries: u64,
    /// Number of segment files.
    pub segments: u64,
    /// The number of segments that were scanned because they lacked a valid index file (sidecar).
    pub scanned: u64,
    /// The number of segments with an unfinished write at the end.
    pub torn_tails: u64,
    /// The number of damaged records that were moved to the quarantine.
    pub quarantined: u64,
    /// The segment and offset at which the log ends; see [`super::Spool::synced_position`].
    pub position: (u32, u32),
}

/// The state of the spool after all segments have been replayed.
pub(super) struct RecoveredState {
    pub(super) index: Index,
    pub(super) report: RecoveryReport,
    /// The timestamp of the latest queue ID on the disk, which new IDs must exceed.
    pub(super) id_floor: u64,
    pub(super) next_segment: u32,
    /// The valid ends of segments with an unfinished write, for the header of the next segment.
    pub(super) cuts: Vec<Cut>,
    /// The hosts that have written the segments.
    pub(super) writers: BTreeSet<HostId>,
    pub(super) requeued: Requeued,
}

/// Recovers the spool in `dir`, which must be locked, for the host `node`.
pub(super) fn recover(
    fs: &dyn SpoolFs,
    dir: &Path,
    node: HostId,
) -> Result<RecoveredState, OpenError> {
    let mut recovery = Recovery {
        fs,
        dir,
        quarantine: dir.join("quarantine"),
        index: Index::new(node),
        report: RecoveryReport::default(),
        id_floor: 0,
        cuts: Vec::new(),
        damaged: HashMap::new(),
        headless: BTreeSet::new(),
        requeued: Requeued::new(),
    };
    let numbers = recovery.tidy_up()?;
    let headers = recovery.headers(&numbers)?;
    recovery.headless = recovery.quarantined_segments()?;
    let mut ends: BTreeMap<u32, u32> = BTreeMap::new();
    for (number, (header, size)) in &headers {
        let segment = Segment {
            salt: header.salt,
            end: u32::try_from(*size).unwrap_or(u32::MAX),
            sealed: true,
            ..Segment::default()
        };
        recovery.index.segments.insert(*number, segment);
        for cut in &header.cuts {
            let end = ends.entry(cut.segment).or_insert(cut.end);
            *end = cut.end.min(*end);
        }
    }
    let last = headers.last_key_value().map(|(number, _)| *number);
    for (number, (header, size)) in &headers {
        for cut in &header.cuts {
            recovery.index.segments.note_replaced(cut.segment, *number);
        }
        let end = ends.get(number).map_or(*size, |end| u64::from(*end).min(*size));
        let depth = if last == Some(*number) { ScanDepth::Text } else { ScanDepth::Meta };
        let sidecar = recovery.sidecar(header, end, depth)?;
        recovery.replay(&sidecar);
        recovery.report.position = (*number, sidecar.end);
        if headers.range(*number..).nth(SEGMENTS_WITH_NEW_ENDS).is_some() {
            recovery.index.changes.take();
        }
    }
    recovery.quarantine_damaged()?;
    // The time when a text became obsolete is unknown, so its segment's creation time is used.
    for (number, (header, _)) in &headers {
        let segment = recovery.index.segments.get_mut(*number);
        if let Some(segment) = segment.filter(|segment| segment.has_dead_text) {
            segment.dead_since_us = Some(header.id_floor);
        }
    }
    recovery.index.segments.mark_synced();
    let next_segment = numbers.last().map_or(1, |last| last + 1);
    recovery.report.entries = recovery.index.stats().messages;
    recovery.report.segments = headers.len() as u64;
    Ok(RecoveredState {
        index: recovery.index,
        report: recovery.report,
        id_floor: recovery.id_floor,
        next_segment,
        cuts: recovery.cuts,
        requeued: recovery.requeued,
        writers: headers.values().map(|(header, _)| header.node).collect(),
    })
}

struct Recovery<'a> {
    fs: &'a dyn SpoolFs,
    dir: &'a Path,
    quarantine: PathBuf,
    index: Index,
    report: RecoveryReport,
    id_floor: u64,
    cuts: Vec<Cut>,
    /// Damaged entries that no later record has ended or replaced.
    damaged: HashMap<EntryId, (u32, Damage)>,
    /// Segments moved to the quarantine because of a damaged header.
    headless: BTreeSet<u32>,
    requeued: Requeued,
}

impl Recovery<'_> {
    /// Removes temporary files and orphaned sidecars. Returns the segment numbers in order.
    fn tidy_up(&self) -> Result<Vec<u32>, OpenError> {
        let names = self.fs.list(self.dir).map_err(io_error("list", self.dir))?;
        let number = |name: &str, suffix: &str| {
            let digits = name.strip_suffix(suffix).filter(|digits| digits.len() == 8)?;
            u32::from_str_radix(digits, 16).ok().filter(|number| *number != 0)
        };
        let mut numbers: Vec<u32> = names.iter().filter_map(|name| number(name, ".seg")).collect();
        numbers.sort_unstable();
        for name in &names {
            let orphan = number(name, ".idx").is_some_and(|n| numbers.binary_search(&n).is_err());
            if orphan || name.ends_with(".tmp") {
                // Recovery ignores a leftover file, so a failed removal does no harm.
                let _ = self.fs.remove(&self.dir.join(name));
            }
        }
        Ok(numbers)
    }

    /// Reads the header and the file length of each segment.
    fn headers(
        &mut self,
        numbers: &[u32],
    ) -> Result<BTreeMap<u32, (SegmentHeader, u64)>, OpenError> {
        let mut headers = BTreeMap::new();
        for number in numbers {
            let path = segment_path(self.dir, *number);
            let mut bytes = vec![0; SEGMENT_HEADER_BYTES as usize];
            let read = self.fs.open(&path).and_then(|file| {
                let filled = file.read_at(0, &mut bytes)?;
                bytes.truncate(filled);
                file.bytes()
            });
            let size = read.map_err(io_error("read", &path))?;
            match SegmentHeader::decode(&bytes) {
                Ok(header) if header.segment == *number => {
                    self.id_floor = self.id_floor.max(header.id_floor);
                    headers.insert(*number, (header, size));
                }
                Err(HeaderError::Version(version)) => {
                    return Err(OpenError::Version { path, version });
                }
                Ok(_) | Err(HeaderError::Damaged) => self.handle_bad_header(&path)?,
            }
        }
        Ok(headers)
    }

    /// Handles a segment with a damaged header. Records are written only after the header is
    /// synced, so an empty segment was never used and is removed. Any other is quarantined.
    fn handle_bad_header(&mut self, path: &Path) -> Result<(), OpenError> {
        let file = self.fs.open(path).map_err(io_error("open", path))?;
        // The salt is unknown, so the scan only finds out whether all bytes are zero.
        let size = file.bytes().map_err(io_error("read", path))?;
        let mut scan = Scan::new(file, 0, size, ScanDepth::Meta);
        let empty = match scan.next().map_err(io_error("read", path))? {
            None => !scan.tail().garbage,
            Some(_) => false,
        };
        if empty {
            return self.fs.remove(path).map_err(io_error("remove", path));
        }
        let name = path.file_name().unwrap_or_default();
        tracing::error!(?path, "segment with a damaged header moved to the quarantine");
        let mut kept = self.quarantine.join(name);
        kept.set_extension("seg.rec");
        self.fs.rename(path, &kept).map_err(io_error("quarantine", path))?;
        self.fs.sync_dir(&self.quarantine).map_err(io_error("sync", &self.quarantine))?;
        self.fs.sync_dir(self.dir).map_err(io_error("sync", self.dir))?;
        self.count_quarantined();
        Ok(())
    }

    /// Returns the numbers of the segments that are in the quarantine for a damaged header.
    fn quarantined_segments(&self) -> Result<BTreeSet<u32>, OpenError> {
        let names = self.fs.list(&self.quarantine).map_err(io_error("list", &self.quarantine))?;
        let digits = names.iter().filter_map(|name| name.strip_suffix(".seg.rec"));
        Ok(digits.filter_map(|digits| u32::from_str_radix(digits, 16).ok()).collect())
    }

    /// Returns whether a segment with chunks of `entry` is gone. Segments are removed only when
    /// they are no longer needed, so such an entry has ended, or a newer copy exists.
    fn is_obsolete(&self, entry: &EntryItem) -> bool {
        let gone = |number: u32| {
            self.index.segments.get(number).is_none() && !self.headless.contains(&number)
        };
        entry.parts.iter().any(|part| gone(part.segment))
    }

    /// Reads the sidecar (index file) of a segment, or rebuilds it by scanning the segment.
    fn sidecar(
        &mut self,
        header: &SegmentHeader,
        end: u64,
        depth: ScanDepth,
    ) -> Result<Sidecar, OpenError> {
        let number = header.segment;
        let sidecar = match stored_sidecar(self.fs, self.dir, number, header.salt) {
            Some(sidecar) if u64::from(sidecar.end) <= end => sidecar,
            _ => self.scan(header, end, depth)?,
        };
        self.id_floor = self.id_floor.max(sidecar.id_max);
        if let Some(segment) = self.index.segments.get_mut(number) {
            segment.end = sidecar.end;
            segment.has_sidecar = true;
        }
        Ok(sidecar)
    }

    fn scan(
        &mut self,
        header: &SegmentHeader,
        end: u64,
        depth: ScanDepth,
    ) -> Result<Sidecar, OpenError> {
        let number = header.segment;
        let path = segment_path(self.dir, number);
        self.report.scanned += 1;
        let file = self.fs.open(&path).map_err(io_error("open", &path))?;
        let mut scan = Scan::new(Arc::clone(&file), header.salt, end, depth);
        let mut sidecar = Sidecar::new(number, header.salt, 0);
        let mut chunks = HashSet::new();
        while let Some(found) = scan.next().map_err(io_error("read", &path))? {
            match found {
                ScannedPart::Record { at, header, meta } => {
                    sidecar.id_max = sidecar.id_max.max(header.id.micros());
                    match item::read(at, &header, &meta) {
                        Ok(None) => drop(chunks.insert(at)),
                        Ok(Some(item)) if item.is_complete(number, &chunks) => sidecar.push(&item),
                        Ok(Some(_)) | Err(item::InvalidRecord) => {
                            let size = u32::try_from(header.record_bytes()).unwrap_or(u32::MAX);
                            self.handle_damage(
                                &file,
                                number,
                                Damage { at, size, header: Some(header) },
                                &mut sidecar,
                            )?;
                        }
                    }
                }
                ScannedPart::Bad(bad) => self.handle_damage(&file, number, bad, &mut sidecar)?,
            }
        }
        // Some chunks may belong to a message that was never committed, and must be erased.
        if !chunks.is_empty() {
            self.index.segments.mark_dead_text(number);
        }
        let tail = scan.tail().clone();
        sidecar.end = tail.end;
        self.cut_tail(&file, number, &tail)?;
        if u64::from(tail.end) < end
            && let Ok(file) = self.fs.open_write(&path)
        {
            // Truncating only frees space: the next segment's header records where this one ends.
            let _ = file.truncate(u64::from(tail.end));
        }
        // After a killed process, the data may exist only in the kernel's memory. It must be
        // durable from now on, because older records are removed and the sidecar refers to it.
        match file.sync_data() {
            // A write error is harmless: without a sidecar, the next start scans the segment again.
            Ok(()) => {
                let path = sidecar_path(self.dir, number);
                drop(write_file(self.fs, &path, &sidecar.encode()));
            }
            Err(error) => tracing::warn!(?path, %error, "cannot sync a recovered segment"),
        }
        Ok(sidecar)
    }

    /// Handles damage that is followed by a valid record, and so is not an unfinished write.
    fn handle_damage(
        &mut self,
        file: &Arc<dyn SpoolFile>,
        segment: u32,
        bad: Damage,
        sidecar: &mut Sidecar,
    ) -> Result<(), OpenError> {
        tracing::error!(segment, ?bad, "damaged record in the spool");
        match bad.header {
            // For a record that ends an entry, the valid header has all that is needed.
            Some(header) if header.ends => {
                let what = ItemKind::Removal { home: 0 };
                sidecar.push(&Item { id: header.id, at: bad.at, what });
            }
            // The quarantine can wait, because later records may have ended the entry.
            Some(header) if matches!(header.kind, Kind::Message | Kind::Commit) => {
                self.damaged.insert(header.id, (segment, bad));
            }
            // A message with a damaged chunk goes to the quarantine when it is read.
            Some(header) if header.kind == Kind::Chunk => {}
            _ => self.set_aside(file, segment, bad)?,
        }
        Ok(())
    }

    fn cut_tail(
        &mut self,
        file: &Arc<dyn SpoolFile>,
        segment: u32,
        tail: &SegmentTail,
    ) -> Result<(), OpenError> {
        if !tail.is_torn() {
            return Ok(());
        }
        tracing::warn!(
            segment,
            end = tail.end,
            "unfinished write removed from the end of a segment"
        );
        self.report.torn_tails += 1;
        METRICS.spool_torn_tails_total.inc();
        self.cuts.push(Cut { segment, end: tail.end });
        // An unfinished record was most likely never acknowledged. In case it was, and the disk is
        // damaged, the operator finds it in the quarantine.
        for bad in &tail.unfinished {
            let bytes = read_damaged(file, *bad).map_err(io_error("read", self.dir))?;
            let name = format!("{segment:08x}-{:08x}.torn", bad.at);
            if let Err(error) = write_file(self.fs, &self.quarantine.join(name), &bytes) {
                self.keep_segment(segment, &error);
            }
        }
        Ok(())
    }

    fn replay(&mut self, sidecar: &Sidecar) {
        let (number, mut position) = (sidecar.segment, 0);
        while let Some(Item { id, at, what }) = sidecar.item_at(&mut position) {
            let here = Location { segment: number, offset: at };
            match what {
                ItemKind::IndexEntry(entry) if self.is_obsolete(&entry) => {
                    tracing::info!(%id, "obsolete record of a message ignored");
                }
                ItemKind::IndexEntry(entry) => {
                    self.damaged.remove(&id);
                    self.index.insert(id, indexed(&entry, here), &entry.parts);
                    self.requeued.extend(entry.requeued_from.map(|original| (id, *original)));
                }
                ItemKind::Update { home, ends, update } => {
                    let applied = self.index.apply(id, update, here);
                    if ends && !applied.is_some_and(|applied| applied.ends) {
                        self.end_entry(id, number, home);
                        self.index.changes.add(id, Ownership::default(), true);
                    }
                }
                ItemKind::Removal { home } => self.end_entry(id, number, home),
            }
        }
    }

    /// Replays a record in segment `at` that ended the entry `id` of segment `home`.
    fn end_entry(&mut self, id: EntryId, at: u32, home: u32) {
        self.damaged.remove(&id);
        // Segment `home` may still exist with a damaged or older record of the entry.
        if self.index.finish(id, at).is_none() {
            self.index.segments.note_ending(at, home);
        }
    }

    /// Quarantines the damaged entries that no later record has ended.
    fn quarantine_damaged(&mut self) -> Result<(), OpenError> {
        for (id, (segment, bad)) in std::mem::take(&mut self.damaged) {
            // If the index has the entry, only an unfinished copy by compaction is damaged.
            if self.index.get(id).is_some() {
                continue;
            }
            let path = segment_path(self.dir, segment);
            let file = self.fs.open(&path).map_err(io_error("open", &path))?;
            self.set_aside(&file, segment, bad)?;
        }
        Ok(())
    }

    fn set_aside(
        &mut self,
        file: &Arc<dyn SpoolFile>,
        segment: u32,
        bad: Damage,
    ) -> Result<(), OpenError> {
        let id = bad.header.map(|header| format!("{}-", header.id)).unwrap_or_default();
        let name = format!("{id}{segment:08x}-{:08x}", bad.at);
        let kept = read_damaged(file, bad)
            .and_then(|bytes| quarantine::save_record(self.fs, &self.quarantine, &name, &bytes));
        if let Err(error) = kept {
            self.keep_segment(segment, &error);
        }
        self.count_quarantined();
        Ok(())
    }

    fn keep_segment(&mut self, segment: u32, error: &io::Error) {
        tracing::error!(segment, %error, "cannot copy to the quarantine; the segment is kept");
        if let Some(segment) = self.index.segments.get_mut(segment) {
            segment.kept = true;
        }
    }

    fn count_quarantined(&mut self) {
        self.report.quarantined += 1;
        METRICS.spool_quarantined_records_total.inc();
    }
}

/// Reads the sidecar (index file) of a segment. Returns `None` if it is missing or invalid.
pub(super) fn stored_sidecar(
    fs: &dyn SpoolFs,
    dir: &Path,
    segment: u32,
    salt: u64,
) -> Option<Sidecar> {
    let bytes = read_file(fs, &sidecar_path(dir, segment)).ok()?;
    Sidecar::decode(bytes).filter(|sidecar| sidecar.segment == segment && sidecar.salt == salt)
}

fn indexed(item: &EntryItem, home: Location) -> IndexEntry {
    let mut entry = IndexEntry::new(home, item.size, item.recipient_count());
    entry.restore_state(item.ownership, &item.updates);
    entry
}

/// Reads the raw bytes of a damaged part of a segment.
fn read_damaged(file: &Arc<dyn SpoolFile>, bad: Damage) -> io::Result<Vec<u8>> {
    let size = match bad.header {
        Some(_) => bad.size,
        None => bad.size.min(quarantine::UNSIZED_BYTES_MAX),
    };
    let mut bytes = vec![0; size as usize];
    let filled = file.read_at(u64::from(bad.at), &mut bytes)?;
    bytes.truncate(filled);
    Ok(bytes)
}

pub(super) fn io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> OpenError + use<> {
    let path = path.to_owned();
    move |source| OpenError::Io { action, path, source }
}
