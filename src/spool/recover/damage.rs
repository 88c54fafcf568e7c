//! What recovery does with the damaged parts of a segment.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use mxfleet_base::telemetry::metrics::METRICS;

use super::{Recovery, io_error};
use crate::corrupt;
use crate::error::OpenError;
use crate::format::{Cut, Kind};
use crate::fs::SpoolFile;
use crate::item::{Item, ItemKind};
use crate::scan::{Damage, Scan, ScanDepth, SegmentTail};
use crate::shared::{segment_path, write_file};
use crate::sidecar::Sidecar;

impl Recovery<'_> {
    /// Handles a segment with a damaged header. Records are written only after the header is
    /// synced, so an empty segment was never used and is removed. Any other is set aside.
    pub(super) fn handle_bad_header(&mut self, path: &Path) -> Result<(), OpenError> {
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
        tracing::error!(?path, "segment with a damaged header moved to the folder `corrupt`");
        let mut kept = self.corrupt_dir.join(name);
        kept.set_extension("seg.rec");
        self.fs.rename(path, &kept).map_err(io_error("set aside", path))?;
        self.fs.sync_dir(&self.corrupt_dir).map_err(io_error("sync", &self.corrupt_dir))?;
        self.fs.sync_dir(self.dir).map_err(io_error("sync", self.dir))?;
        self.count_corrupt();
        Ok(())
    }

    /// Returns the numbers of the segments that are in the folder `corrupt` for a damaged header.
    pub(super) fn corrupt_segments(&self) -> Result<BTreeSet<u32>, OpenError> {
        let names = self.fs.list(&self.corrupt_dir).map_err(io_error("list", &self.corrupt_dir))?;
        let digits = names.iter().filter_map(|name| name.strip_suffix(".seg.rec"));
        Ok(digits.filter_map(|digits| u32::from_str_radix(digits, 16).ok()).collect())
    }

    /// Handles damage that is followed by a valid record, and so is not an unfinished write.
    pub(super) fn handle_damage(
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
                sidecar.push(&Item {
                    id: header.id,
                    at: bad.at,
                    bytes: header.stored_bytes(),
                    what,
                });
            }
            // Setting it aside can wait, because later records may have ended the entry.
            Some(header) if matches!(header.kind, Kind::Message | Kind::Commit) => {
                self.damaged.insert(header.id, (segment, bad));
            }
            // A message with a damaged chunk goes to the folder `corrupt` when it is read.
            Some(header) if header.kind == Kind::Chunk => {}
            _ => self.set_aside(file, segment, bad)?,
        }
        Ok(())
    }

    pub(super) fn cut_tail(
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
        // damaged, the operator finds it in the folder `corrupt`.
        for bad in &tail.unfinished {
            let bytes = read_damaged(file, *bad).map_err(io_error("read", self.dir))?;
            let name = format!("{segment:08x}-{:08x}.torn", bad.at);
            if let Err(error) = write_file(self.fs, &self.corrupt_dir.join(name), &bytes) {
                self.keep_segment(segment, &error);
            }
        }
        Ok(())
    }

    /// Sets aside the damaged entries that no later record has ended.
    pub(super) fn set_aside_damaged(&mut self) -> Result<(), OpenError> {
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
            .and_then(|bytes| corrupt::save_record(self.fs, &self.corrupt_dir, &name, &bytes));
        if let Err(error) = kept {
            self.keep_segment(segment, &error);
        }
        self.count_corrupt();
        Ok(())
    }

    pub(super) fn keep_segment(&mut self, segment: u32, error: &io::Error) {
        tracing::error!(segment, %error, "cannot copy to the folder `corrupt`; the segment is kept");
        if let Some(segment) = self.index.segments.get_mut(segment) {
            segment.kept = true;
        }
    }

    pub(super) fn count_corrupt(&mut self) {
        self.report.corrupt += 1;
        METRICS.spool_corrupt_records_total.inc();
    }
}

/// Reads the raw bytes of a damaged part of a segment.
fn read_damaged(file: &Arc<dyn SpoolFile>, bad: Damage) -> io::Result<Vec<u8>> {
    let size = match bad.header {
        Some(_) => bad.size,
        None => bad.size.min(corrupt::UNSIZED_BYTES_MAX),
    };
    let mut bytes = vec![0; size as usize];
    let filled = file.read_at(u64::from(bad.at), &mut bytes)?;
    bytes.truncate(filled);
    Ok(bytes)
}
