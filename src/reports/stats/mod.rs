//! The statistics: how much mail the fleet, each customer and each domain had, by minute, hour and day.
//!
//! Events are counted in memory (`tally.rs`), and added to a SQLite database every ten
//! seconds (`store.rs`). That database also has copies of the rows of all other hosts. An answer reads a
//! few rows for each interval, whatever the number of domains and messages.

mod row;
mod store;
mod tally;

use std::collections::HashMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use mxfleet_cluster::{Cluster, HostId, UnixTime};
use parking_lot::Mutex;

pub use row::{Key, Measure, Period, Reason, Row, Scope, Values};
pub use store::Changes;

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::Observer;

use self::store::Store;
use self::tally::Tally;
use super::trace;

/// Rows that wait in memory while the disk is full, some 30 MiB. Beyond that, they are dropped.
const UNWRITTEN_MAX: usize = 200_000;

/// The statistics on this host. Clones share them. Methods with an `io::Result` block.
#[derive(Clone)]
pub struct Stats {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: Cluster,
    path: PathBuf,
    reserve_bytes: u64,
    tally: Arc<Tally>,
    /// Locked before `store`.
    unwritten: Mutex<Unwritten>,
    /// It is opened when it is needed, so that a node starts on a full disk.
    store: Mutex<Option<Store>>,
    copies: Mutex<Copies>,
}

#[derive(Default)]
struct Unwritten(HashMap<Key, Values>);

/// What other hosts have of the rows of this one.
#[derive(Default)]
struct Copies {
    /// The database has all counts until this time.
    flushed: Option<Instant>,
    /// The position that was the last one at some time, by the host that it was sent to.
    sent: HashMap<HostId, (u64, Instant)>,
    /// A host has stored all that this one had at this time.
    confirmed: Option<Instant>,
}

impl Unwritten {
    fn add(&mut self, scope: Scope, at: UnixTime, values: &Values) {
        for period in Period::ALL {
            let key = Key(period, at.periods(period.interval()), scope);
            self.0.entry(key).or_default().add(values);
        }
    }
}

impl Stats {
    /// With the database at `path`. It leaves `reserve_bytes` of the disk to mail.
    pub fn new(cluster: Cluster, path: PathBuf, reserve_bytes: u64) -> Self {
        let tally = Arc::new(Tally::new(cluster.clone()));
        let (unwritten, store, copies) = Default::default();
        let inner = Inner { cluster, path, reserve_bytes, tally, unwritten, store, copies };
        Self { inner: Arc::new(inner) }
    }

    /// Counts the events of the delivery log.
    pub fn observer(&self) -> Arc<dyn Observer> {
        self.inner.tally.clone()
    }

    /// Record that earlier mail of this host is not in the statistics.
    pub fn begin(&self) {
        self.inner.tally.begin();
    }

    /// Record the recipients that all hosts have queued now. Blocks while rows are written.
    pub fn sample(&self, queued: impl IntoIterator<Item = (Scope, u64)>) {
        let (now, mut unwritten) = (wall_time(), self.inner.unwritten.lock());
        for (scope, recipients) in queued.into_iter().filter(|(_, recipients)| *recipients > 0) {
            unwritten.add(scope, now, &Values::of(Measure::Queued, recipients));
        }
    }

    /// Write all that was counted so far. After an error, the next call tries again.
    pub fn flush(&self) -> io::Result<()> {
        let began = Instant::now();
        let written = self.write();
        // A drain does not wait for what cannot be written.
        self.inner.copies.lock().flushed = Some(began);
        written
    }

    fn write(&self) -> io::Result<()> {
        let mut unwritten = self.inner.unwritten.lock();
        self.inner.tally.take(|scope, at, values| unwritten.add(scope, at, values));
        if unwritten.0.is_empty() {
            return Ok(());
        }
        let rows = unwritten.0.iter().map(|(key, values)| (*key, *values));
        let written = self.check_space().and_then(|()| self.with(|store| store.add(rows)));
        if written.is_ok() {
            *unwritten = Unwritten::default();
        } else if unwritten.0.len() > UNWRITTEN_MAX {
            // The totals of the fleet stay, and show in which intervals the others lack something.
            unwritten.0.retain(|Key(_, _, scope), _| *scope == Scope::FLEET);
            unwritten.0.values_mut().for_each(|sum| sum.add(&Values::of(Measure::Dropped, 1)));
        }
        written
    }

    /// The rows of a scope that this host has, from all hosts. `now` is in the last interval.
    pub fn read(&self, scope: Scope, period: Period, now: UnixTime) -> io::Result<Vec<Row>> {
        self.with(|store| store.read(scope, period, now))
    }

    /// The next changes for the host `by`, which has stored those up to the position `after`.
    /// `by` is `None` if that host is no place to keep them.
    pub fn changes(&self, after: u64, by: Option<HostId>) -> io::Result<Changes> {
        let Some(now) = self.inner.copies.lock().flushed else {
            return self.with(|store| store.changes(after));
        };
        let changes = self.with(|store| store.changes(after));
        let mut copies = self.inner.copies.lock();
        match (&changes, by) {
            (Ok(changes), Some(by)) if changes.is_end => {
                let before = copies.sent.insert(by, (changes.position, now));
                let stored = before.filter(|(position, _)| *position == after).map(|(_, at)| at);
                let stored = if changes.rows.is_empty() { Some(now) } else { stored };
                copies.confirmed = copies.confirmed.max(stored);
            }
            (Ok(_), _) => {}
            // A drain does not wait for what cannot be read.
            (Err(_), _) => copies.confirmed = Some(now),
        }
        changes
    }

    /// Whether another host has stored all rows that this one had at a time.
    pub fn is_copied(&self, at: Instant) -> bool {
        self.inner.copies.lock().confirmed >= Some(at)
    }

    /// The position up to which the changes of another host are stored here.
    pub fn position_of(&self, host: HostId) -> io::Result<u64> {
        self.with(|store| store.position_of(host))
    }

    /// Store the changes of another host.
    pub fn merge(&self, host: HostId, changes: &Changes) -> io::Result<()> {
        self.check_space()?;
        self.with(|store| store.merge(host, changes, self.passed()))
    }

    /// Delete the rows that have expired, in steps between which others can read.
    pub fn expire(&self) -> io::Result<()> {
        while self.with(|store| store.expire(self.passed()))? {}
        Ok(())
    }

    fn passed(&self) -> UnixTime {
        self.inner.cluster.settled_time(wall_time()).min(wall_time())
    }

    fn check_space(&self) -> io::Result<()> {
        let Inner { path, reserve_bytes, .. } = &*self.inner;
        trace::check_space(path.parent().unwrap_or(path), *reserve_bytes)
    }

    fn with<T>(&self, work: impl FnOnce(&mut Store) -> rusqlite::Result<T>) -> io::Result<T> {
        let (path, mut store) = (&self.inner.path, self.inner.store.lock());
        let result = match &mut *store {
            Some(open) => work(open),
            None => {
                trace::create(path)?;
                Store::open(path).and_then(|open| work(store.insert(open)))
            }
        };
        if let Some(error) = result.as_ref().err().filter(|error| trace::is_damage(error)) {
            tracing::error!(%error, "the statistics are damaged; other hosts send their copies");
            *store = None;
            trace::remove(path)?;
            // A fleet of one host has no copy.
            self.begin();
        }
        result.map_err(io::Error::other)
    }
}
