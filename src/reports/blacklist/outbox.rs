//! The outbox on disk: files of [`Record`] lines, written and synced by a thread of its own.
//!
//! Events that arrive together share one sync. After a write error, a file gets no more records.
//! Reading stops at the first damaged line of a file, which is where a crash cut it.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use mxfleet_base::telemetry::metrics::METRICS;
use tokio::sync::oneshot;

use super::backlog::SharedBacklog;
use super::files::{FileSummary, OldFile, OutboxContent, SUFFIX};
use super::record::{Batch, Event, EventKey, Record};

/// The size of an outbox file at which the next file is started.
const FILE_BYTES: u64 = 1 << 20;
/// The permissions of outbox files. They name recipients, so only the node's user may read them.
const FILE_MODE: u32 = 0o600;

/// A request to the writing thread. The reply is whether the records are on stable storage.
pub(super) enum WriteRequest {
    /// Appends new events, which enter the backlog once they are synced.
    Events(Vec<Event>, oneshot::Sender<bool>),
    /// Records a batch before it is proposed.
    Batch(Batch, oneshot::Sender<bool>),
    /// Marks all events up to this number as done. The record is not synced, because proposing the
    /// events again does no harm.
    Done(u64),
    /// The spool has synced all outcomes, so old files may be deleted.
    Trim,
}

/// The state of the thread that writes the outbox.
pub(super) struct Writer {
    dir: PathBuf,
    backlog: Arc<SharedBacklog>,
    /// The events from earlier runs of the process whose messages are still queued.
    earlier: Arc<HashMap<EventKey, Event>>,
    active: Option<ActiveFile>,
    old: Vec<OldFile>,
    done: u64,
    /// The highest event number in use.
    last: u64,
    /// The number of the last event in the newest batch.
    batch_last: u64,
    /// The number of the newest event that was dropped because the backlog was full.
    dropped: u64,
}

/// The file that records are appended to.
struct ActiveFile {
    file: File,
    path: PathBuf,
    bytes: u64,
    content: FileSummary,
}

impl Writer {
    pub(super) fn new(
        dir: &Path,
        found: OutboxContent,
        backlog: Arc<SharedBacklog>,
        earlier: Arc<HashMap<EventKey, Event>>,
    ) -> Self {
        let OutboxContent { done, last, files, batch, .. } = found;
        let batch_last = batch.map_or(0, |batch| batch.last);
        let (dir, active, dropped) = (dir.to_owned(), None, 0);
        Self { dir, backlog, earlier, active, old: files, done, last, batch_last, dropped }
    }

    /// Handles write requests until all senders of the channel are dropped.
    pub(super) fn run(mut self, requests: &mpsc::Receiver<WriteRequest>) {
        while let Ok(first) = requests.recv() {
            let mut writes = vec![first];
            writes.extend(requests.try_iter());
            self.write(writes);
        }
    }

    /// Writes several requests with one sync, and then replies to each.
    fn write(&mut self, writes: Vec<WriteRequest>) {
        let mut records = Vec::new();
        let mut replies = Vec::new();
        let mut must_trim = false;
        for write in writes {
            match write {
                WriteRequest::Events(events, reply) => {
                    for event in events {
                        self.last += 1;
                        records.push(Record::Event(self.last, event));
                    }
                    replies.push(reply);
                }
                WriteRequest::Batch(batch, reply) => {
                    self.batch_last = batch.last;
                    records.push(Record::Batch(batch));
                    replies.push(reply);
                }
                WriteRequest::Done(number) => {
                    self.done = self.done.max(number);
                    records.push(Record::Done(number));
                }
                WriteRequest::Trim => must_trim = true,
            }
        }
        let written = self.append(&records, !replies.is_empty());
        match &written {
            Ok(()) => self.dropped = self.backlog.add(records).unwrap_or(self.dropped),
            Err(error) => {
                tracing::error!(%error, "cannot write the blacklist's outbox; events are lost");
                let events = records.iter().filter(|r| matches!(r, Record::Event(..))).count();
                METRICS.blacklist_events_dropped_total.inc_by(events as u64);
                self.close_active();
            }
        }
        if must_trim {
            self.trim();
        }
        for reply in replies {
            let _ = reply.send(written.is_ok()); // the receiver may be gone
        }
    }

    fn append(&mut self, records: &[Record], must_sync: bool) -> io::Result<()> {
        if records.is_empty() {
            return Ok(());
        }
        if self.active.as_ref().is_some_and(|active| active.bytes >= FILE_BYTES) {
            self.close_active();
        }
        let active = match &mut self.active {
            Some(active) => active,
            None => {
                let active = self.create()?;
                self.active.insert(active)
            }
        };
        let mut lines = Vec::new();
        for record in records {
            record.write_to(&mut lines)?;
            active.content.add(record);
        }
        active.file.write_all(&lines)?;
        active.bytes += lines.len() as u64;
        if must_sync { active.file.sync_data() } else { Ok(()) }
    }

    /// Creates an outbox file that starts with the records still needed from the older files.
    fn create(&self) -> io::Result<ActiveFile> {
        // A file is named after the highest event number so far, or the next free number if a file
        // without events already has that name.
        let mut name = self.last;
        let (file, path) = loop {
            let path = self.dir.join(format!("{name:016x}{SUFFIX}"));
            match File::options().append(true).create_new(true).mode(FILE_MODE).open(&path) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => name += 1,
                opened => break (opened?, path),
            }
        };
        File::open(&self.dir)?.sync_all()?;
        let mut active = ActiveFile { file, path, bytes: 0, content: FileSummary::default() };
        let mut lines = Vec::new();
        Record::Done(self.done).write_to(&mut lines)?;
        for event in self.earlier.values() {
            Record::Seen(event.clone()).write_to(&mut lines)?;
        }
        active.file.write_all(&lines)?;
        active.file.sync_data()?;
        Ok(active)
    }

    fn close_active(&mut self) {
        if let Some(ActiveFile { path, content, .. }) = self.active.take() {
            self.old.push(OldFile { path, content });
        }
        // Files with only dropped events can go: such events were never counted, so they need not
        // be recognized as duplicates after a crash.
        let (batch_last, dropped) = (self.batch_last, self.dropped);
        self.delete_old(|file| !file.has_batch && file.first > batch_last && file.last <= dropped);
    }

    /// Deletes old files up to the first that has a pending event. The active file stays, because
    /// it records which events are done.
    fn trim(&mut self) {
        if self.active.is_none() {
            return;
        }
        let done = self.done;
        let mut is_done = true;
        self.delete_old(|file| {
            is_done &= file.last <= done;
            is_done
        });
    }

    fn delete_old(&mut self, mut is_obsolete: impl FnMut(&FileSummary) -> bool) {
        self.old.retain(|file| {
            let is_obsolete = is_obsolete(&file.content);
            if is_obsolete && let Err(error) = std::fs::remove_file(&file.path) {
                tracing::warn!(path = %file.path.display(), %error, "cannot delete an old file");
            }
            !is_obsolete
        });
    }
}
