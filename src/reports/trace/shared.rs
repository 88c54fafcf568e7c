//! The methods of `Trace` that involve other hosts: trace logs, and witnessed final results.

use std::collections::HashMap;
use std::io;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_us;
use mxfleet_spool::EntryId;
use mxfleet_state::HostId;

use super::logs::{Piece, TraceLogs};
use super::record::{Filter, MessageHistory, SearchResult};
use super::witnessed::FinalResults;
use super::{FLUSH_TIMEOUT, Request, Trace, days, history, search};

/// How long a search waits for a trace log to be unpacked. Unpacking then continues in the
/// background.
const UNPACK_TIMEOUT: Duration = Duration::from_secs(4);

impl Trace {
    /// Returns the trace logs on this host: its own, and those that it keeps for other hosts.
    pub fn logs(&self) -> &TraceLogs {
        &self.logs
    }

    /// Starts writing a trace log for other hosts, under the host ID `own`. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the trace's folder cannot be listed, or the manifest of the trace logs cannot be
    /// written.
    pub fn enable_replication(&self, own: HostId) -> io::Result<()> {
        self.ends.enable();
        self.logs.begin(own)
    }

    /// Blocks until earlier events about messages are written. Returns the time up to which
    /// rejections are written too, in microseconds since 1970, UTC.
    ///
    /// # Errors
    ///
    /// Fails if the writer thread has stopped, has a full channel, or does not reply within
    /// `FLUSH_TIMEOUT`.
    pub fn sync(&self) -> io::Result<u64> {
        let (now_us, (done, written)) = (wall_us(), mpsc::channel());
        let busy = || io::Error::other("the trace is written too slowly");
        self.requests.try_send(Request::Sync(done)).map_err(|_| busy())?;
        Ok(written.recv_timeout(FLUSH_TIMEOUT).map_err(|_| busy())?.min(now_us))
    }

    /// Restores lost lines of this host's own trace log, and adds their records to the databases.
    /// Blocks.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as `TraceLogs::append`, if the day's database cannot be written,
    /// or if the writer thread has stopped.
    pub fn recover(&self, piece: Piece, packed: Vec<u8>) -> io::Result<()> {
        let (done, added) = mpsc::channel();
        let stopped = || io::Error::other("the trace has stopped");
        self.requests.send(Request::Recover(piece, packed, done)).map_err(|_| stopped())?;
        self.writer.unpark();
        added.recv().map_err(|_| stopped())?.map(drop)
    }

    /// Searches like [`Trace::search`], but in the trace log that this host keeps for `origin`.
    pub fn search_replica(&self, origin: HostId, filter: &Filter) -> SearchResult {
        let period_us = filter.since_us..=filter.until_us.unwrap_or(u64::MAX);
        let unpacked = self.logs.unpack(origin, &period_us, Instant::now() + UNPACK_TIMEOUT);
        let folder = self.logs.folder(origin);
        let mut found =
            if folder.exists() { search::search(&folder, filter) } else { SearchResult::default() };
        found.problems.extend(match unpacked {
            Ok(day_us) => day_us.map(|day_us| {
                let day = days::name(day_us);
                format!("{day} and earlier days are still being indexed; try again later")
            }),
            Err(error) => Some(format!("its records cannot be indexed: {error}")),
        });
        found
    }

    /// Looks up a message like [`Trace::history`], but in the trace log of `origin`. `date_us` is
    /// the time in `id` converted to wall-clock time; the two differ after a clock was wrong.
    ///
    /// # Errors
    ///
    /// Fails if the message's day cannot be unpacked or read. If unpacking only takes longer than
    /// `UNPACK_TIMEOUT`, a later call can succeed.
    pub fn replica_history(
        &self,
        origin: HostId,
        id: EntryId,
        date_us: u64,
    ) -> io::Result<Option<MessageHistory>> {
        let deadline = Instant::now() + UNPACK_TIMEOUT;
        for at_us in [id.micros(), date_us] {
            if self.logs.unpack(origin, &(at_us..=at_us), deadline)?.is_some() {
                return Err(io::Error::other("the day is still being indexed"));
            }
        }
        history::history(&self.logs.folder(origin), id)
    }

    /// Returns the results of messages that have just ended, for the host that deletes their
    /// copies.
    pub fn final_results(&self, ids: &[EntryId]) -> Option<FinalResults> {
        self.ends.results(ids)
    }

    /// Keeps another host's results in memory until [`Trace::settle_witnessed`]. If there is no
    /// room, they go into this host's trace at once.
    pub fn witness(&self, owner: HostId, results: FinalResults) {
        if let Some(results) = self.ends.witness(owner, results) {
            self.adopt(&results);
        }
    }

    /// Returns the hosts whose results this host witnesses, each with the age of its oldest
    /// results.
    pub fn witnessed_hosts(&self) -> HashMap<HostId, Duration> {
        self.ends.owners()
    }

    /// Drops the witnessed results of `owner` whose timestamp passes `is_safe`. Remaining results
    /// that have waited for `wait_max` are written into this host's trace.
    pub fn settle_witnessed(
        &self,
        owner: HostId,
        is_safe: impl Fn(u64) -> bool,
        wait_max: Duration,
    ) {
        self.ends.take(owner, |at_us, _| is_safe(at_us));
        self.ends.take(owner, |_, age| age >= wait_max).iter().for_each(|one| self.adopt(one));
    }

    fn adopt(&self, results: &FinalResults) {
        match results.changes() {
            Ok(changes) => self.send(Request::Witnessed(changes)),
            Err(_) => tracing::error!("another host has sent invalid results of messages"),
        }
    }
}
