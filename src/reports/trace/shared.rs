//! What the trace does for other hosts: trace logs, and the results of messages that end.

use std::collections::HashMap;
use std::io;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_us;
use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;

use super::ends::FinalResults;
use super::logs::{Piece, TraceLogs};
use super::record::{Filter, MessageHistory, SearchResult};
use super::{FLUSH_TIMEOUT, Request, Trace, days, history, search};

/// How long a search waits until a trace log is unpacked. That continues afterwards.
const UNPACK_TIMEOUT: Duration = Duration::from_secs(4);

impl Trace {
    /// The trace logs of this host and of others.
    pub fn logs(&self) -> &TraceLogs {
        &self.logs
    }

    /// Write a trace log for other hosts, as the host with this ID. Blocks.
    pub fn share(&self, own: HostId) -> io::Result<()> {
        self.ends.begin();
        self.logs.begin(own)
    }

    /// Wait until earlier events about messages are written. Returns the time until which
    /// rejections are, too: microseconds since 1970, UTC. Blocks.
    pub fn sync(&self) -> io::Result<u64> {
        let (now_us, (done, written)) = (wall_us(), mpsc::channel());
        let busy = || io::Error::other("the trace is written too slowly");
        self.requests.try_send(Request::Sync(done)).map_err(|_| busy())?;
        Ok(written.recv_timeout(FLUSH_TIMEOUT).map_err(|_| busy())?.min(now_us))
    }

    /// Add lines of this host's own trace log that it has lost, and their records. Blocks.
    pub fn recover(&self, piece: Piece, packed: Vec<u8>) -> io::Result<()> {
        let (done, added) = mpsc::channel();
        let stopped = || io::Error::other("the trace has stopped");
        self.requests.send(Request::Recover(piece, packed, done)).map_err(|_| stopped())?;
        self.writer.unpark();
        added.recv().map_err(|_| stopped())?.map(drop)
    }

    /// Like [`Trace::search`], in the records of another host.
    pub fn search_of(&self, origin: HostId, filter: &Filter) -> SearchResult {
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

    /// Like [`Trace::history`], in the records of another host. `date_us`: the date of the time in
    /// the ID, which differs after a clock was wrong.
    pub fn history_of(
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

    /// The results of messages that have just ended, for the host that deletes their copies.
    pub fn final_results(&self, ids: &[EntryId]) -> Option<FinalResults> {
        self.ends.results(ids)
    }

    /// Keep another host's results until [`Trace::settle`].
    pub fn witness(&self, owner: HostId, results: FinalResults) {
        if let Some(results) = self.ends.witness(owner, results) {
            self.adopt(&results);
        }
    }

    /// The owners of witnessed results, each with the age of its oldest ones.
    pub fn witnessed(&self) -> HashMap<HostId, Duration> {
        self.ends.owners()
    }

    /// Forget the witnessed results of `owner` at whose time it `is_safe`, and write those into
    /// this host's trace that are at least as old as `wait_max`.
    pub fn settle(&self, owner: HostId, is_safe: impl Fn(u64) -> bool, wait_max: Duration) {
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
