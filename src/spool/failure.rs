//! What the writer does after a disk error: it abandons the segment, and confirms nothing that was
//! not synced before.
//!
//! A failed sync is never repeated: the kernel drops dirty pages after it, so the next sync would
//! succeed without storing them. The header of a new segment records where the old one ends.
//! Waiting clients receive a reply only when that header is durable, or no segment can be created.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Instant;

use mxfleet_base::telemetry::metrics::METRICS;

use super::active::ActiveSegment;
use super::error::SpoolError;
use super::format::{CUTS_MAX, Cut};
use super::item::UpdateItem;
use super::record::{self, EntryChange};
use super::writer::{PendingChange, RETRY_AFTER, Unsynced, Writer, discard_draft};

impl Writer {
    /// Abandons the active segment after a disk error, tries to open a new one, and fails all
    /// unsynced requests. `in_sync` means that a sync failed rather than a write.
    pub(super) fn abandon_segment(&mut self, error: &io::Error, in_sync: bool) {
        let Some(active) = self.active.take() else { return };
        let cut = Cut { segment: active.segment, end: active.synced_end() };
        if in_sync {
            METRICS.spool_fsync_errors_total.inc();
        }
        tracing::error!(segment = cut.segment, end = cut.end, in_sync, %error,
            "the spool's disk failed; unsynced messages are deferred and the segment is abandoned");
        self.shared.errors.fetch_add(1, Ordering::Relaxed);
        self.shared.set_writable(false);
        active.seal(&self.shared, in_sync);
        self.cuts.push(cut);
        self.failure = to_spool_error(error);
        self.drop_cut_drafts(cut);
        let waiting = self.take_unsynced();
        self.reopen();
        for record in waiting {
            match record {
                Unsynced::Commit { answer, .. } => drop(answer.send(Err(to_spool_error(error)))),
                Unsynced::Chunk { answer: Some(answer) } => {
                    drop(answer.send(Err(to_spool_error(error))))
                }
                Unsynced::Copy { answer, .. } => _ = answer.send(false),
                Unsynced::Flush(answer) => drop(answer.send(Err(to_spool_error(error)))),
                Unsynced::Chunk { answer: None } | Unsynced::Change(_) => {}
            }
        }
    }

    /// Takes all unsynced records. Status changes are queued to be written again, and the other
    /// records are returned.
    fn take_unsynced(&mut self) -> Vec<Unsynced> {
        let mut waiting = Vec::new();
        for record in std::mem::take(&mut self.unsynced) {
            match record {
                Unsynced::Change(pending) => self.redo.push(pending),
                Unsynced::Commit { ref parts, .. } | Unsynced::Copy { moved: ref parts, .. } => {
                    discard_draft(&mut self.shared.index.lock(), parts);
                    waiting.push(record);
                }
                record => waiting.push(record),
            }
        }
        waiting
    }

    /// Discards the drafts that have chunks beyond `cut`, because they can never be committed.
    fn drop_cut_drafts(&mut self, cut: Cut) {
        let beyond = |segment: u32, offset: u32| segment == cut.segment && offset >= cut.end;
        let lost: Vec<_> = self
            .drafts
            .iter()
            .filter(|(_, parts)| parts.iter().any(|part| beyond(part.segment, part.offset)))
            .map(|(id, _)| *id)
            .collect();
        lost.into_iter().for_each(|id| self.abandon_draft(id));
    }

    /// Creates a segment if none is active, unless an attempt failed a moment ago.
    pub(super) fn open_if_due(&mut self) -> Result<(), SpoolError> {
        if self.retry_at.is_none_or(|at| Instant::now() >= at) {
            self.reopen();
        }
        if self.active.is_some() { Ok(()) } else { Err(self.failure.clone()) }
    }

    /// Creates a segment if none is active, and writes the status changes that have waited for one.
    pub(super) fn reopen(&mut self) {
        if self.active.is_some() {
            return;
        }
        match self.create_segment() {
            Ok(active) => {
                self.active = Some(active);
                self.cuts.clear();
                if self.retry_at.take().is_some() {
                    tracing::info!("created a new segment of the spool; mail is accepted again");
                }
                self.shared.space.invalidate();
                self.shared.set_writable(true);
                self.write_again();
            }
            Err(error) => {
                // The error is logged only once, because creating a segment is retried twice a
                // second.
                if self.retry_at.is_none() {
                    tracing::error!(%error,
                        "cannot create a segment of the spool; rejecting mail until this works");
                }
                self.failure = to_spool_error(&error);
                self.retry_at = Some(Instant::now() + RETRY_AFTER);
                self.shared.set_writable(false);
            }
        }
    }

    fn create_segment(&mut self) -> io::Result<ActiveSegment> {
        if self.cuts.len() > CUTS_MAX {
            return Err(io::Error::other("too many segments have failed in a row"));
        }
        let segment = self.next_segment;
        // A segment number is never reused, because a failed attempt may have left a file behind.
        self.next_segment = segment
            .checked_add(1)
            .ok_or_else(|| io::Error::other("the segment numbers are used up"))?;
        let mut header =
            ActiveSegment::header(segment, self.shared.node_id, self.shared.ids.floor());
        header.cuts.clone_from(&self.cuts);
        ActiveSegment::create(&self.shared, &header)
    }

    fn write_again(&mut self) {
        let mut waiting = std::mem::take(&mut self.redo).into_iter();
        while let Some(pending) = waiting.next() {
            // Making room may fail this segment as well, which queues its changes ahead of the
            // remaining ones.
            let Ok(at) = self.reserve(record::change_bytes(&pending.change)) else {
                self.redo.push(pending);
                self.redo.extend(waiting);
                return;
            };
            let mut index = self.shared.index.lock();
            match &pending.change {
                EntryChange::Update(update) if !pending.applied.ends => {
                    index.move_update(pending.id, UpdateItem::from(update), pending.at, at);
                }
                _ => index.segments.note_ending(at, pending.applied.home),
            }
            drop(index);
            self.put_change(PendingChange { at, ..pending });
        }
    }
}

/// Converts a disk error to the error that waiting callers receive.
fn to_spool_error(error: &io::Error) -> SpoolError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => SpoolError::Full,
        _ => SpoolError::Disk(error.to_string()),
    }
}
