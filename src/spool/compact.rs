//! Compaction: copies the records that are still needed out of a segment, so that it can be
//! removed.

use std::io;
use std::sync::Arc;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::format::{Kind, Location, RecordHeader};
use super::item::UpdateItem;
use super::queue::{Copy, CopyOf, Request};
use super::read::{Care, Fault, Reader, Snapshot};
use super::record::{self, Part};
use super::scan::{Depth, Scan, ScannedPart};
use super::shared::Shared;
use super::{EntryId, quarantine};

/// Bytes sent to the writer before waiting for its replies.
const WINDOW_BYTES: u64 = 1024 * 1024;
/// Minimum size that is counted for a record.
const RECORD_BYTES: u64 = 256;

/// Copy all needed records out of segment `number`. Returns whether it can be removed.
pub(super) fn compact(shared: &Arc<Shared>, number: u32) -> io::Result<bool> {
    let found = shared.index.lock().segments.get(number).cloned();
    let Some(segment) = found else { return Ok(true) };
    let file = shared.open_segment(number)?;
    let mut scan = Scan::new(file, segment.salt, u64::from(segment.end), Depth::Meta);
    let mut run = Run::new(shared, number);
    while let Some(found) = scan.next()? {
        if shared.housekeeping.is_stopped() {
            return Ok(false);
        }
        match found {
            ScannedPart::Record { at, header, meta } => run.record(at, &header, meta)?,
            // With its header it is either an entry, which can be set aside by its id, or an
            // update, whose content memory still has. Without, nobody knows what it was.
            ScannedPart::Bad(bad) => match bad.header {
                Some(header) => {
                    run.damaged(Location { segment: number, offset: bad.at }, &header)?
                }
                None => run.failed = true,
            },
        }
    }
    run.settle();
    let mut index = shared.index.lock();
    let Some(segment) = index.segments.get_mut(number) else { return Ok(true) };
    if run.failed {
        return Ok(false);
    }
    // Records that ended entries in other segments have been copied.
    segment.ends.clear();
    Ok(segment.live == 0)
}

/// One pass over a segment.
struct Run<'a> {
    shared: &'a Arc<Shared>,
    number: u32,
    /// Pending replies of the writer, and the size of their records.
    waiting: Vec<mpsc::Receiver<bool>>,
    window: u64,
    start: Instant,
    bytes: u64,
    /// A record could not be copied.
    failed: bool,
}

impl<'a> Run<'a> {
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

    fn record(&mut self, at: u32, header: &RecordHeader, meta: Vec<u8>) -> io::Result<()> {
        let here = Location { segment: self.number, offset: at };
        let id = header.id;
        match header.kind {
            Kind::Message | Kind::Commit => {
                if self.shared.index.lock().get(id).is_some_and(|entry| entry.home == here) {
                    self.entry(id)?;
                }
            }
            Kind::Chunk => {
                let of_entry = self
                    .shared
                    .index
                    .lock()
                    .parts(id)
                    .iter()
                    .any(|part| part.segment == self.number && part.offset == at);
                if of_entry {
                    self.entry(id)?;
                }
            }
            Kind::Update if !header.ends => {
                if let Some((_, update)) = record::decode_update_meta(&meta) {
                    let item = UpdateItem::from(&update);
                    if self.shared.index.lock().needs_update(id, item, here) {
                        self.send(CopyOf::Update { id, update, from: here }, RECORD_BYTES);
                    }
                }
            }
            Kind::Update | Kind::Removal => {
                let home = super::codec::Input(&meta).u32().unwrap_or_default();
                let exists = self.shared.index.lock().segments.get(home).is_some();
                if exists && home != self.number {
                    // The writer rejects it while a newer copy with the same ID is in the queue.
                    self.send(CopyOf::Ending { kind: header.kind, id, meta, home }, RECORD_BYTES);
                }
            }
        }
        Ok(())
    }

    /// Handle a record with a valid header and a damaged body.
    fn damaged(&mut self, here: Location, header: &RecordHeader) -> io::Result<()> {
        let is_home =
            self.shared.index.lock().get(header.id).is_some_and(|entry| entry.home == here);
        if is_home {
            quarantine::set_aside(self.shared, header.id)?;
        } else if matches!(header.kind, Kind::Update | Kind::Removal) {
            self.failed = true;
        }
        Ok(())
    }

    /// Copy an entry with its updates folded in. Of a large one only the chunks in this segment:
    /// with the others, a message over two segments would be moved for ever, its ends ever in new
    /// ones.
    fn entry(&mut self, id: EntryId) -> io::Result<()> {
        let Some(snapshot) = Snapshot::of(self.shared, id) else { return Ok(()) };
        let mut reader = Reader::new(self.shared);
        let copied = match reader.stored(&snapshot, Care::Exact) {
            Ok(stored) => {
                let here = |part: &&Part| part.segment == self.number;
                let moving: Vec<Part> = stored.parts.iter().filter(here).copied().collect();
                let sent = moving.iter().try_for_each(|part| {
                    let text = reader.segment(part.segment)?.chunk(id, *part)?;
                    self.chunk(id, text.into());
                    Ok(())
                });
                sent.map(|()| CopyOf::IndexEntry {
                    id,
                    ownership: snapshot.ownership,
                    updates: stored.updates,
                    envelope: stored.envelope.into(),
                    text: stored.text.into(),
                    parts: stored.parts,
                    from: self.number,
                    snapshot: snapshot.entry,
                })
            }
            Err(fault) => Err(fault),
        };
        match copied {
            Ok(copy) => {
                let CopyOf::IndexEntry { text, parts, .. } = &copy else { return Ok(()) };
                let (bytes, large) = (text.len() as u64, !parts.is_empty());
                self.send(copy, bytes + RECORD_BYTES);
                // Afterwards the scan finds that its other chunks here are no longer needed.
                if large {
                    self.settle();
                }
                Ok(())
            }
            Err(fault) => {
                self.shared.queue.push(Request::GiveUp(id));
                match fault {
                    Fault::Io(error) => Err(error),
                    // The entry has just ended, or another segment of it is lost.
                    Fault::Gone => {
                        self.failed = true;
                        Ok(())
                    }
                    Fault::Damaged => quarantine::set_aside(self.shared, id),
                }
            }
        }
    }

    fn chunk(&mut self, id: EntryId, text: Vec<u8>) {
        self.throttle(text.len() as u64);
        let (answer, answered) = oneshot::channel();
        self.shared.queue.push(Request::Chunks {
            id,
            texts: vec![text.into()],
            answer,
            room: None,
        });
        // If this fails, the copy of the entry fails because of the missing chunk.
        let _ = answered.blocking_recv();
    }

    fn send(&mut self, what: CopyOf, bytes: u64) {
        self.throttle(bytes);
        let (answer, answered) = mpsc::channel();
        self.shared.queue.push(Request::Copy(Box::new(Copy { what, answer })));
        self.waiting.push(answered);
        self.window += bytes;
        if self.window >= WINDOW_BYTES {
            self.settle();
        }
    }

    /// Wait for all pending replies.
    fn settle(&mut self) {
        for answered in self.waiting.drain(..) {
            if answered.recv() != Ok(true) {
                self.failed = true;
            }
        }
        self.window = 0;
    }

    /// Wait as long as needed to observe `compact_bytes_per_second`.
    fn throttle(&mut self, bytes: u64) {
        self.bytes += bytes;
        let rate = self.shared.limits.compact_bytes_per_second.max(1);
        let due = Duration::from_millis(self.bytes.saturating_mul(1000) / rate);
        let ahead = due.saturating_sub(self.start.elapsed());
        // Short pauses are combined, so that the writer is woken less often.
        if ahead > Duration::from_millis(20) {
            self.shared.housekeeping.pause(ahead);
        }
    }
}
