//! The active segment, to which records are appended.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use mxfleet_base::system::random::random_u64;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_state::HostId;

use super::format::{
    Location, RECORD_HEADER_BYTES, RecordHeader, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::fs::SpoolFile;
use super::segments::Segment;
use super::shared::Shared;

/// The segment file that is being appended to, with a buffer of unwritten records.
pub(super) struct ActiveSegment {
    pub(super) segment: u32,
    salt: u64,
    file: Arc<dyn SpoolFile>,
    capacity: u64,
    /// The offset up to which the segment file has been written.
    written: u32,
    /// The offset up to which the segment file is on stable storage.
    synced: u32,
    /// The offset after the last record, including buffered records.
    end: u32,
    /// The pieces of the unwritten records. Texts stay where they were received.
    buffer: Vec<Bytes>,
}

impl ActiveSegment {
    /// Creates a segment file, syncs the file and its directory, and adds the segment to the index.
    pub(super) fn create(shared: &Shared, header: &SegmentHeader) -> io::Result<Self> {
        let path = shared.segment_path(header.segment);
        let file = shared.fs.create(&path)?;
        let capacity = u64::from(shared.segment_bytes());
        let made = (|| {
            match file.preallocate(capacity) {
                // Preallocation is only an optimization, and a full disk raises its own alert.
                Err(error) if may_skip_preallocation(&error) => {}
                other => other?,
            }
            file.write_at(0, &[&header.encode()])?;
            file.sync_data()?;
            shared.fs.sync_dir(&shared.dir)
        })();
        if let Err(error) = made {
            // If the removal fails as well, recovery removes the empty segment.
            let _ = shared.fs.remove(&path);
            return Err(error);
        }
        let end = SEGMENT_HEADER_BYTES;
        let mut index = shared.index.lock();
        let segment = Segment { salt: header.salt, end, ..Segment::default() };
        index.segments.insert(header.segment, segment);
        for cut in &header.cuts {
            index.segments.note_replaced(cut.segment, header.segment);
        }
        drop(index);
        Ok(Self {
            segment: header.segment,
            salt: header.salt,
            file,
            capacity,
            written: end,
            synced: end,
            end,
            buffer: Vec::new(),
        })
    }

    /// Returns the header for a new segment, with a random salt.
    pub(super) fn header(segment: u32, node: HostId, id_floor: u64) -> SegmentHeader {
        SegmentHeader { segment, node, salt: random_u64(), id_floor, cuts: Vec::new() }
    }

    /// Returns the location that the next record will have, if its length is `bytes`.
    pub(super) fn next_location(&self, bytes: u32) -> Location {
        Location { segment: self.segment, offset: self.end(), bytes }
    }

    /// Returns the offset after the last record, including buffered records.
    pub(super) fn end(&self) -> u32 {
        self.end
    }

    pub(super) fn synced_end(&self) -> u32 {
        self.synced
    }

    /// Returns the number of buffered bytes that are not written yet.
    pub(super) fn buffered(&self) -> usize {
        (self.end - self.written) as usize
    }

    /// Returns whether a record of `bytes` fits. An empty segment accepts a record of any size.
    pub(super) fn has_room(&self, bytes: u64) -> bool {
        u64::from(self.end()) + bytes <= self.capacity || self.end() == SEGMENT_HEADER_BYTES
    }

    /// Appends a record to the buffer, and returns its location.
    pub(super) fn put(&mut self, header: &RecordHeader, meta: &[u8], text: Bytes) -> Location {
        let at = self.next_location(header.stored_bytes());
        let mut head = Vec::with_capacity(RECORD_HEADER_BYTES as usize + meta.len());
        header.encode(self.salt, at.offset, &mut head);
        head.extend_from_slice(meta);
        self.end += super::codec::stored_len(head.len() + text.len());
        self.buffer.extend([head.into(), text]);
        at
    }

    /// Writes the buffer to the file. After an error the segment must be abandoned.
    pub(super) fn write(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let pieces = Vec::from_iter(self.buffer.iter().map(Bytes::as_ref));
        self.file.write_at(u64::from(self.written), &pieces)?;
        self.written = self.end;
        self.buffer.clear();
        Ok(())
    }

    /// Syncs what has been written. After an error the segment must be abandoned.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        if self.synced == self.written {
            return Ok(());
        }
        let start = Instant::now();
        self.file.sync_data()?;
        METRICS.spool_fsync_duration_seconds.observe(start.elapsed().as_secs_f64());
        self.synced = self.written;
        Ok(())
    }

    /// Closes the segment for writing, and cuts off its unsynced part. `suspect` means that a sync
    /// has failed.
    pub(super) fn seal(self, shared: &Shared, suspect: bool) {
        // Truncating only frees disk space; recovery stops at the same offset anyway.
        let _ = self.file.truncate(u64::from(self.synced));
        if let Some(segment) = shared.index.lock().segments.get_mut(self.segment) {
            segment.end = self.synced;
            segment.sealed = true;
            segment.suspect = suspect;
        }
        shared.housekeeping.notify();
    }
}

fn may_skip_preallocation(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::Unsupported)
}
