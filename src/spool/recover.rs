//! Recovery: builds the index from the segments when a spool is opened.
//!
//! Segments are replayed in the order in which they were written. A sealed segment has a sidecar
//! with all relevant data; others are scanned and get one. Afterwards all segments are sealed, and
//! the writer starts a new one.
//!
//! Damaged bytes at the end of the last segment come from an unfinished write, and are cut. Damaged
//! bytes before a valid record are set aside. After a power loss the disk may have a later
//! part of the last write without an earlier one. This is treated as damage too, since a false
//! alarm is better than a lost message.
//!
//! A segment with bad sectors stays as it is, and is scanned at each start, since its sectors may
//! become readable again.

mod damage;
mod salvage;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};

use mxfleet_state::HostId;

use self::salvage::Salvage;
use super::entry::IndexEntry;
use super::error::OpenError;
use super::format::{Cut, HeaderError, Location, SEGMENT_HEADER_BYTES, SegmentHeader};
use super::fs::SpoolFs;
use super::index::Index;
use super::item::{self, EntryItem, ItemKind};
use super::kept::Requeued;
use super::scan::{Damage, Scan, ScanDepth, ScannedPart};
use super::segments::Segment;
use super::shared::{read_file, segment_path, sidecar_path, write_file};
use super::sidecar::{Position, Sidecar};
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
    /// The number of damaged records that were moved to the folder `corrupt`.
    pub corrupt: u64,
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
        corrupt_dir: dir.join("corrupt"),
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
    recovery.headless.extend(recovery.corrupt_segments()?);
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
    recovery.set_aside_damaged()?;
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
    corrupt_dir: PathBuf,
    index: Index,
    report: RecoveryReport,
    id_floor: u64,
    cuts: Vec<Cut>,
    /// Damaged entries that no later record has ended or replaced.
    damaged: HashMap<EntryId, (u32, Damage)>,
    /// The segments whose header is damaged or unreadable.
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
            let file = self.fs.open(&path).map_err(io_error("open", &path))?;
            let size = file.bytes().map_err(io_error("read", &path))?;
            match file.read_at(0, &mut bytes) {
                Ok(filled) => bytes.truncate(filled),
                // The other hosts take the whole queue over if the disk has failed as a whole.
                Err(error) if file.read_at(size / 2, &mut [0]).is_err() => {
                    return Err(io_error("read", &path)(error));
                }
                Err(error) => {
                    tracing::error!(?path, %error, "cannot read the header; the segment is skipped");
                    self.headless.insert(*number);
                    self.count_corrupt();
                    continue;
                }
            }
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
        let salvage = Salvage::new(&*file);
        let mut scan = Scan::new(&salvage, header.salt, end, depth);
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
        if salvage.has_bad_sectors() {
            self.keep_segment(number, &io::Error::other("it has unreadable sectors"));
            self.count_corrupt();
        } else {
            self.cut_tail(&file, number, &tail)?;
            if u64::from(tail.end) < end
                && let Ok(file) = self.fs.open_write(&path)
            {
                // Truncating only frees space: the next segment's header records where this one
                // ends.
                let _ = file.truncate(u64::from(tail.end));
            }
        }
        // After a killed process, the data may exist only in the kernel's memory. It must be
        // durable from now on, because older records are removed and the sidecar refers to it.
        match file.sync_data() {
            Ok(()) if salvage.has_bad_sectors() => {}
            // A write error is harmless: without a sidecar, the next start scans the segment again.
            Ok(()) => {
                let path = sidecar_path(self.dir, number);
                drop(write_file(self.fs, &path, &sidecar.encode()));
            }
            Err(error) => tracing::warn!(?path, %error, "cannot sync a recovered segment"),
        }
        Ok(sidecar)
    }

    fn replay(&mut self, sidecar: &Sidecar) {
        let (number, mut position) = (sidecar.segment, Position::default());
        while let Some(item) = sidecar.item_at(&mut position) {
            let (id, here) = (item.id, item.location(number));
            match item.what {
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
                        self.end_entry(id, here, home);
                        self.index.changes.add(id, Ownership::default(), true);
                    }
                }
                ItemKind::Removal { home } => self.end_entry(id, here, home),
            }
        }
    }

    /// Replays the record `at`, which ended the entry `id` of segment `home`.
    fn end_entry(&mut self, id: EntryId, at: Location, home: u32) {
        self.damaged.remove(&id);
        // Segment `home` may still exist with a damaged or older record of the entry.
        if self.index.finish(id, at).is_none() {
            self.index.segments.note_ending(at, home);
        }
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
    let mut entry = IndexEntry::new(home, item.size, item.parties());
    entry.restore_state(item.ownership, &item.updates);
    entry
}

pub(super) fn io_error(
    action: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> OpenError + use<> {
    let path = path.to_owned();
    move |source| OpenError::Io { action, path, source }
}
