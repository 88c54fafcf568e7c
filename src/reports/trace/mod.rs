//! The trace: what happened to each message on this host, for as long as `trace.retention`.
//!
//! It observes the same events as the delivery log. A thread writes them into a SQLite database for
//! each day (`day.rs`), several times a second, so mail never waits for it. If the disk is full or
//! too slow, records are dropped, and searches name the period (`dropped.rs`). Junk has a share
//! of its own (`junk.rs`).
//!
//! A message belongs to the day on which it was accepted, and so do all its attempts. Its queue ID
//! therefore names the database and the row, unless a clock was wrong (`days::key`).
//!
//! In a fleet, the thread also writes a trace log for other hosts (`logs/`).

mod address_list;
mod batch;
mod column;
mod day;
mod days;
mod dropped;
mod failures;
mod findings;
mod history;
mod junk;
mod lines;
mod logs;
mod notifications;
mod prune;
mod record;
mod rejections;
mod search;
mod shared;
#[cfg(test)]
mod tests;
mod value;
mod witnessed;
mod writer;
mod writing;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, TrySendError};
use std::time::Duration;

use batch::{Accepted, AttemptResult, Attempted, Change, Notified};
pub use column::AddedColumn;
pub(super) use day::{connect, is_corruption};
pub use days::first_kept_us;
pub(super) use days::{check_space, create, remove};
use dropped::DroppedPeriods;
pub use failures::{Failure, FailureQuery, Failures};
pub use lines::address_hash;
pub use logs::{
    Coverage, LINES_BYTES_MAX, Piece, Stream, StreamLengths, TraceLogSummary, TraceLogs,
};
use mxfleet_base::smtp::{Address, Enhanced, Envelope, RejectionKind, Reply};
use mxfleet_base::system::clock::wall_us;
use mxfleet_base::telemetry::delivery_log::{
    Acceptance, Attempt, EarlierResult, Observer, Rejection,
};
use mxfleet_spool::EntryId;
use mxfleet_state::Person;
use mxfleet_util::workers::blocking_worker;
pub use record::{
    CountedOnly, Filter, MessageHistory, Notification, PastAttempt, RecipientHistory, SearchResult,
    TraceRow, TraceStatus,
};
use rejections::Rejections;
pub use value::{portable_address, stored_address};
pub use witnessed::FinalResults;
use witnessed::RecentResults;
use writer::Writer;

/// How long a search waits until earlier events are written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// A handle for recording and searching the trace of this host. Clones share their state.
#[derive(Clone)]
pub struct Trace {
    requests: mpsc::SyncSender<Request>,
    /// The writer thread, which reads no requests while it collects a batch unless it is unparked.
    writer: std::thread::Thread,
    rejections: Arc<Rejections>,
    dropped: Arc<DroppedPeriods>,
    logs: Arc<TraceLogs>,
    ends: Arc<RecentResults>,
    dir: PathBuf,
}

/// The memory and disk space that the trace may use.
#[derive(Debug, Clone, Copy)]
pub struct TraceLimits {
    /// The maximum number of events that wait to be written. Further events are dropped and
    /// counted.
    pub events_max: usize,
    /// The size limit for all databases together, and separately for all trace logs. Beyond it, the
    /// oldest day is deleted.
    pub bytes_max: u64,
    /// The disk space that the trace leaves free for mail.
    pub reserve_bytes: u64,
}

/// The result of erasing an address from the trace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasedRecords {
    /// The number of records that named the address.
    pub records: u64,
    /// The number of damaged daily databases that were deleted with all their records.
    pub damaged_days: u64,
}

/// A request to the writing thread.
enum Request {
    Accepted(Box<Accepted>),
    /// Like `Accepted`, but the results in `earlier` are this host's own rejections.
    Rejected(Box<Accepted>),
    Attempted(Box<Attempted>),
    Notified(Box<Notified>),
    /// Like `Notified`, but the message has left the queue, so its key in the trace must be looked
    /// up from its queue ID.
    Returned(Box<Notified>),
    Witnessed(Vec<Change>),
    /// Writes the pending events about messages, and then replies.
    Sync(mpsc::Sender<u64>),
    /// Writes the pending events about messages and the pending rejections, and then replies.
    Flush(mpsc::Sender<u64>),
    Erase(Box<Person>, Option<u64>, mpsc::Sender<io::Result<ErasedRecords>>),
    Recover(Piece, Vec<u8>, mpsc::Sender<io::Result<u64>>),
    Expire(String),
}

impl Trace {
    /// Opens the trace in `dir`, and starts its writer thread. `trace_logs` is the folder for the
    /// trace logs of this host and others.
    ///
    /// # Errors
    ///
    /// Fails if `dir` cannot be created or the writer thread cannot be spawned.
    pub fn start(dir: &Path, trace_logs: &Path, limits: TraceLimits) -> io::Result<Self> {
        std::fs::create_dir_all(dir)?;
        let (requests, received) = mpsc::sync_channel(limits.events_max.max(1));
        let rejections = Arc::new(Rejections::new(limits.bytes_max));
        let dropped = Arc::new(DroppedPeriods::open(dir));
        let logs = Arc::new(TraceLogs::open(trace_logs, dir, limits));
        let mut writer = Writer::new(
            dir,
            limits,
            Arc::clone(&rejections),
            Arc::clone(&dropped),
            Arc::clone(&logs),
        );
        let thread = std::thread::Builder::new()
            .name("trace".to_owned())
            .spawn(move || blocking_worker("trace-writer", || writer.run(&received)))?;
        let ends = Arc::default();
        Ok(Self {
            requests,
            writer: thread.thread().clone(),
            rejections,
            dropped,
            logs,
            ends,
            dir: dir.to_owned(),
        })
    }

    /// Returns the messages and rejected recipients that match `filter`, newest first. Blocks.
    pub fn search(&self, filter: &Filter) -> SearchResult {
        self.flush(FLUSH_TIMEOUT);
        let mut found = search::search(&self.dir, filter);
        found.dropped_us = self.dropped.between(filter.since_us, filter.until_us);
        // Expired days do not count as covered, because they keep only messages that were queued
        // for long.
        found.first_day = found.first_day.map(|day| day.max(days::name(self.logs.expired_us())));
        found
    }

    /// Returns the history of a message, or `None` if this host has no record of it. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the trace's folder cannot be listed, or the database of the message's day cannot be
    /// read.
    pub fn history(&self, id: EntryId) -> io::Result<Option<MessageHistory>> {
        self.flush(FLUSH_TIMEOUT);
        history::history(&self.dir, id)
    }

    /// Returns the failed mail to the domains in `query`. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if a folder of the trace cannot be listed. An unreadable database is logged and
    /// skipped.
    pub fn failures(&self, query: &FailureQuery<'_>) -> io::Result<Failures> {
        self.flush(FLUSH_TIMEOUT);
        let inherited = query.inherited.iter().map(|origin| self.logs.folder(*origin));
        let dirs = inherited.filter(|dir| dir.exists()).chain([self.dir.clone()]);
        let mut failures = failures::failures(dirs, query)?;
        let cached_us = self.logs.cached_us().filter(|_| !query.inherited.is_empty());
        failures.since = failures.since.max(cached_us.map(days::name));
        Ok(failures)
    }

    /// Records that a DSN about the recipient `to` was sent or suppressed. `envelope` is `None` if
    /// the message has left the queue, and `dsn` is the status code.
    pub fn record_notification(
        &self,
        id: EntryId,
        envelope: Option<&Envelope>,
        to: &Address,
        dsn: Enhanced,
        notification: Notification,
    ) {
        let mut recipients = envelope.into_iter().flat_map(|envelope| &envelope.recipients);
        let recipient = recipients.find(|recipient| recipient.address == *to);
        if recipient.is_some_and(|to| self.rejections.is_beyond_share(to, wall_us())) {
            return;
        }
        let reply = record::truncate_reply(&notification.reply);
        let notification = Notification { reply, ..notification };
        let to = stored_address(to.as_str()).into_owned();
        let notified = |id| Box::new(Notified { id, to, dsn, notification });
        self.send(match envelope {
            Some(envelope) => Request::Notified(notified(days::key(id, envelope))),
            None => Request::Returned(notified(id)),
        });
    }

    /// Erases an address from all records, including those kept for other hosts. `number`
    /// identifies the erasure in the replicated state. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if a file or database cannot be rewritten, or the writer thread has stopped. The
    /// erasure is then incomplete and can be repeated.
    pub fn erase(&self, person: &Person, number: Option<u64>) -> io::Result<ErasedRecords> {
        self.ends.erase(person)?;
        let (done, erased) = mpsc::channel();
        let stopped = || io::Error::other("the trace has stopped");
        self.requests
            .send(Request::Erase(Box::new(person.clone()), number, done))
            .map_err(|_| stopped())?;
        self.writer.unpark();
        erased.recv().map_err(|_| stopped())?
    }

    /// Asks the writer thread to delete the records before `first_day`, such as `2010-05-31`, and
    /// to close past days. A message stays if it has had a result since.
    pub fn expire(&self, first_day: &str) {
        // If the writer's channel is full, the records expire at the next hourly call.
        let _ = self.requests.try_send(Request::Expire(first_day.to_owned()));
    }

    /// Blocks until all earlier events are written. Returns `false` after `timeout`, or if the
    /// writer's channel is full.
    pub fn flush(&self, timeout: Duration) -> bool {
        let (done, flushed) = mpsc::channel();
        let is_sent = self.requests.try_send(Request::Flush(done)).is_ok();
        self.writer.unpark();
        is_sent && flushed.recv_timeout(timeout).is_ok()
    }

    fn send(&self, request: Request) {
        if let Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) =
            self.requests.try_send(request)
        {
            self.dropped.add(1, wall_us());
            self.writer.unpark();
        }
    }
}

impl Observer for Trace {
    fn accepted(&self, acceptance: &Acceptance<'_>) {
        self.transferred(acceptance, &[]);
    }

    fn transferred(&self, acceptance: &Acceptance<'_>, results: &[EarlierResult<'_>]) {
        let Ok(id) = acceptance.id.parse() else { return };
        let is_left_out = |to| self.rejections.is_beyond_share(to, wall_us());
        if acceptance.envelope.recipients.iter().all(is_left_out) {
            return;
        }
        let earlier = results.iter().map(|result| AttemptResult {
            recipient: result.recipient,
            at_us: result.at_us,
            outcome: result.status.into(),
            code: value::result_code(result.dsn, None),
            repeated: None,
            server: None,
            reply: record::truncate_reply(result.reply),
        });
        self.send(Request::Accepted(Box::new(Accepted {
            id,
            envelope: Arc::clone(acceptance.envelope),
            bytes: acceptance.bytes,
            earlier: earlier.collect(),
        })));
    }

    fn attempted(&self, attempt: &Attempt<'_>) {
        let Ok(id) = attempt.id.parse() else { return };
        let attempted = Attempted {
            id,
            envelope: Arc::clone(attempt.envelope),
            result: AttemptResult {
                recipient: attempt.recipient,
                at_us: wall_us(),
                outcome: attempt.status.into(),
                code: value::result_code(attempt.dsn, attempt.failure)
                    + value::duplicate_code(attempt.duplicate),
                repeated: None,
                server: attempt
                    .relay
                    .map(|it| value::encode_server(it, attempt.encryption.get().copied())),
                reply: record::truncate_reply(attempt.reply),
            },
        };
        self.ends.attempted(&attempted);
        let to = attempt.envelope.recipients.get(attempt.recipient as usize);
        if to
            .filter(|_| attempt.is_unknown_user)
            .is_none_or(|to| self.rejections.admit_unknown_user_failure(to, wall_us()))
        {
            self.send(Request::Attempted(Box::new(attempted)));
        }
    }

    fn rejected_message(&self, message: &Acceptance<'_>, kind: RejectionKind, reply: &Reply) {
        let (Ok(id), envelope, at_us) = (message.id.parse(), message.envelope, wall_us()) else {
            return;
        };
        if !self.rejections.admit_message(&envelope.recipients, kind.name, at_us) {
            return;
        }
        let text = record::truncate_reply(&reply.to_string());
        let results = (0..).zip(&envelope.recipients).map(|(recipient, _)| AttemptResult {
            recipient,
            at_us,
            outcome: TraceStatus::Rejected,
            code: 0,
            repeated: None,
            server: None,
            reply: text.clone(),
        });
        let (envelope, earlier) = (Arc::clone(envelope), results.collect());
        let rejected = Accepted { id, envelope, bytes: message.bytes, earlier };
        self.send(Request::Rejected(Box::new(rejected)));
    }

    fn counted(&self, rejection: &Rejection<'_>) {
        self.rejections.count(rejection, wall_us());
    }

    fn rejected(&self, rejection: &Rejection<'_>) {
        self.rejections.record(rejection, wall_us());
    }
}
