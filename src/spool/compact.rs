//! Compaction: copies the records that are still needed out of a segment, so that it can be
//! removed.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_util::workers::blocking_idle;
use tokio::sync::oneshot;

use super::format::{Kind, Location, RecordHeader};
use super::item::UpdateItem;
use super::read::{Fault, ReadMode, Reader, Snapshot};
use super::record::{self, ChunkLocation};
use super::requests::{CompactionRequest, LiveRecord, Request};
use super::rewrite::bytes_of;
use super::scan::{Scan, ScanDepth, ScannedPart};
use super::segments::Segment;
use super::shared::Shared;
use super::{EntryId, corrupt};

/// The number of bytes that compaction sends to the writer before it waits for the replies.
const WINDOW_BYTES: u64 = 1024 * 1024;

/// Copies all live records out of segment `number`. Returns whether the segment can be removed.
pub(super) async fn compact(shared: &Arc<Shared>, number: u32) -> io::Result<bool> {
    let found = shared.index.lock().segments.get(number).cloned();
    let Some(segment) = found else { return Ok(true) };
    let file = shared.open_segment(number)?;
    let mut scan = Scan::new(file, segment.salt, u64::from(segment.end), ScanDepth::Meta);
    let mut run = Compaction::new(shared, number);
    while let Some(found) = scan.next()? {
        if shared.housekeeping.is_stopped() {
            return Ok(false);
        }
        match found {
            ScannedPart::Record { at, header, meta } => run.copy_record(at, &header, meta).await?,
            // A valid header identifies a damaged record, so that an entry can be set aside by
            // its ID. Without a header the record is unknown, and the segment must stay.
            ScannedPart::Bad(bad) => match bad.header {
                Some(header) => {
                    run.handle_damaged(Location::of(number, bad.at, &header), &header)?
                }
                None => run.failed = true,
            },
        }
    }
    run.await_replies().await;
    let mut index = shared.index.lock();
    let Some(segment) = index.segments.get_mut(number) else { return Ok(true) };
    if run.failed {
        return Ok(false);
    }
    // Records that ended entries in other segments have been copied.
    segment.ends.clear();
    Ok(segment.live == 0)
}

/// The state of one compaction pass over a segment.
struct Compaction<'a> {
    shared: &'a Arc<Shared>,
    number: u32,
    /// The writer's pending replies. `window` is the total size of their records.
    waiting: Vec<oneshot::Receiver<bool>>,
    window: u64,
    start: Instant,
    bytes: u64,
    /// Whether any record could not be copied, so that the segment must stay.
    failed: bool,
}

impl<'a> Compaction<'a> {
    fn new(shared: &'a Arc<Shared>, number: u32) -> Self {
        Self {
            shared,
            number,
            waiting: Vec::new(),
            window: 0,
            start: Instant::now(),
            bytes: 0,
            failed: false,
        }
    }

    async fn copy_record(
        &mut self,
        at: u32,
        header: &RecordHeader,
        meta: Vec<u8>,
    ) -> io::Result<()> {
        let here = Location::of(self.number, at, header);
        let id = header.id;
        match header.kind {
            Kind::Message | Kind::Commit => {
                if self.shared.index.lock().get(id).is_some_and(|entry| entry.home == here) {
                    self.copy_entry(id).await?;
                }
            }
            Kind::Chunk => {
                let part =
                    ChunkLocation { segment: self.number, offset: at, size: header.text_bytes };
                // A draft that is committed meanwhile is then found as an entry.
                self.move_draft_chunk(id, part).await?;
                if self.shared.index.lock().parts(id).contains(&part) {
                    self.copy_entry(id).await?;
                }
            }
            Kind::Update if !header.ends => {
                if let Some((_, update)) = record::decode_update_meta(&meta) {
                    let item = UpdateItem::from(&update);
                    if self.shared.index.lock().is_latest_update(id, item, here) {
                        self.send(LiveRecord::Update { id, update, from: here }).await;
                    }
                }
            }
            Kind::Update | Kind::Removal => {
                let home = super::codec::Input(&meta).u32().unwrap_or_default();
                let exists = self.shared.index.lock().segments.get(home).is_some();
                if exists && home != self.number {
                    // The writer refuses this end record while a newer entry with the same ID is in
                    // the spool.
                    self.send(LiveRecord::Ending { kind: header.kind, id, meta, home }).await;
                }
            }
        }
        Ok(())
    }

    /// Handles a record with a valid header and a damaged body.
    fn handle_damaged(&mut self, here: Location, header: &RecordHeader) -> io::Result<()> {
        let is_home =
            self.shared.index.lock().get(header.id).is_some_and(|entry| entry.home == here);
        if is_home {
            corrupt::set_aside(self.shared, header.id)?;
        } else if matches!(header.kind, Kind::Update | Kind::Removal) {
            self.failed = true;
        }
        Ok(())
    }

    /// Copies an entry with its updates folded in. Of a large message, only the chunks in this
    /// segment are copied. Moving all chunks would leave a message that spans two segments in new
    /// sparse segments each time, so it would be moved forever.
    async fn copy_entry(&mut self, id: EntryId) -> io::Result<()> {
        let Some(snapshot) = Snapshot::of(self.shared, id) else { return Ok(()) };
        let Err(fault) = self.try_copy_entry(snapshot).await else { return Ok(()) };
        self.shared.queue.push(Request::GiveUp(id));
        match fault {
            Fault::Io(error) => Err(error),
            // The entry has just ended, or another segment with a part of the entry is lost.
            Fault::Gone => {
                self.failed = true;
                Ok(())
            }
            Fault::Damaged => corrupt::set_aside(self.shared, id),
        }
    }

    async fn try_copy_entry(&mut self, snapshot: Snapshot) -> Result<(), Fault> {
        let (id, from, mut reader) = (snapshot.id, self.number, Reader::new(self.shared));
        let stored = reader.read_entry(&snapshot, ReadMode::Exact)?;
        for part in stored.parts.iter().filter(|part| part.segment == from) {
            let text = reader.segment(from)?.chunk(id, *part)?;
            self.copy_chunk(id, text.into()).await;
        }
        let is_large = !stored.parts.is_empty();
        let copy = LiveRecord::IndexEntry {
            id,
            ownership: snapshot.ownership,
            updates: stored.updates,
            envelope: stored.envelope.into(),
            text: stored.text,
            parts: stored.parts,
            from,
            snapshot: snapshot.entry,
        };
        self.send(copy).await;
        // Wait until the copy is indexed, so that the scan skips the message's other chunks in this
        // segment.
        if is_large {
            self.await_replies().await;
        }
        Ok(())
    }

    async fn copy_chunk(&mut self, id: EntryId, text: Vec<u8>) {
        self.throttle(text.len() as u64);
        let (answer, answered) = oneshot::channel();
        self.shared.queue.push(Request::Chunks {
            id,
            texts: vec![text.into()],
            answer,
            room: None,
        });
        // An error can be ignored here: the copy of the entry then fails because of the missing
        // chunk.
        let _ = answered.await;
    }

    /// Moves a chunk, if it belongs to a message that is still being received.
    async fn move_draft_chunk(&mut self, id: EntryId, from: ChunkLocation) -> io::Result<()> {
        let is_draft = |segment: &Segment| segment.drafts.contains(&from.offset);
        if !self.shared.index.lock().segments.get(from.segment).is_some_and(is_draft) {
            return Ok(());
        }
        let segment = Reader::new(self.shared).segment(from.segment);
        let text = match segment.and_then(|segment| segment.chunk(id, from)) {
            Ok(text) => text,
            Err(Fault::Io(error)) => return Err(error),
            // The chunk stays live, and so keeps its segment until the draft ends.
            Err(Fault::Gone | Fault::Damaged) => return Ok(()),
        };
        self.throttle(from.record().bytes.into());
        let (answer, answered) = oneshot::channel();
        self.shared.queue.push(Request::MoveChunk { id, from, text, answer });
        self.failed |= answered.await != Ok(true);
        Ok(())
    }

    async fn send(&mut self, what: LiveRecord) {
        let bytes = bytes_of(&what);
        self.throttle(bytes);
        let (answer, answered) = oneshot::channel();
        self.shared.queue.push(Request::Copy(Box::new(CompactionRequest { what, answer })));
        self.waiting.push(answered);
        self.window += bytes;
        if self.window >= WINDOW_BYTES {
            self.await_replies().await;
        }
    }

    /// Waits for all pending replies of the writer, and notes any failure.
    async fn await_replies(&mut self) {
        for answered in self.waiting.drain(..) {
            if answered.await != Ok(true) {
                self.failed = true;
            }
        }
        self.window = 0;
    }

    /// Sleeps as long as needed to stay within `compact_bytes_per_second`.
    fn throttle(&mut self, bytes: u64) {
        self.bytes += bytes;
        let rate = self.shared.limits.compact_bytes_per_second.max(1);
        let due = Duration::from_millis(self.bytes.saturating_mul(1000) / rate);
        let ahead = due.saturating_sub(self.start.elapsed());
        // Short pauses are combined, so that the writer is woken less often.
        if ahead > Duration::from_millis(20) {
            blocking_idle(|| self.shared.housekeeping.pause(ahead));
        }
    }
}
