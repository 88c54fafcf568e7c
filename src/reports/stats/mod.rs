//! The statistics: how much mail the fleet, each customer and each domain had, by minute, hour and
//! day.
//!
//! Events are counted in memory (`tally.rs`), and added to a SQLite database every ten
//! seconds (`store.rs`). That database also has copies of the rows of all other hosts. An answer
//! reads a few rows for each interval, whatever the number of domains and messages.

mod gaps;
mod mailboxes;
mod row;
mod store;
mod tally;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use gaps::gaps;
pub use mailboxes::{MAILBOXES_MAX, MailboxCount, MailboxDays};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::Observer;
use mxfleet_cluster::Cluster;
use mxfleet_state::hosts::Host;
use mxfleet_state::{HostId, Person};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;
use parking_lot::Mutex;
pub use row::{DAYS_KEPT, Key, Measure, Period, ProcessCounts, Reason, Scope, Values};
pub use store::{Batch, Changes};

use self::store::Store;
use self::tally::Tally;
use super::trace;

/// The maximum number of rows that wait in memory while the disk is full, about 40 MiB. Beyond
/// that, all but the fleet's totals are dropped.
const UNWRITTEN_MAX: usize = 200_000;
/// How long a host may take to fetch the changes of a busy fleet before it counts as behind.
const LAG_MAX: Duration = Duration::from_mins(2);
/// The number of domains whose mailboxes are counted before writers get their turn.
const DOMAINS_AT_ONCE: usize = 1000;

/// The mail statistics on this host. Clones share their state. Methods that return an `io::Result`
/// block.
#[derive(Clone)]
pub struct Stats {
    inner: Arc<Inner>,
}

struct Inner {
    cluster: Cluster,
    path: PathBuf,
    reserve_bytes: u64,
    tally: Arc<Tally>,
    /// The counts that are not in the database yet. Lock this before `store`.
    unwritten: Mutex<UnwrittenRows>,
    /// The database, which is opened on first use so that a node can start on a full disk.
    store: Mutex<Option<Store>>,
    copies: Mutex<ReplicationProgress>,
}

#[derive(Default)]
struct UnwrittenRows {
    counts: HashMap<Key, Values>,
    mailboxes: HashSet<MailboxDays>,
    /// The day that this process has [opened](Measure::Opened), and not closed yet.
    open_day: Option<u64>,
    /// Whether the node is stopping, and so opens no day.
    has_ended: bool,
}

/// How far other hosts have copied this host's rows.
#[derive(Default)]
struct ReplicationProgress {
    /// The start of the last flush. The database has all earlier counts, unless that flush failed.
    flushed: Option<Instant>,
    /// For each host, the last position sent to it, and the flush time that this position covers.
    sent: HashMap<HostId, (u64, Instant)>,
    /// The latest flush time up to which some other host has stored all rows of this host.
    confirmed: Option<Instant>,
    /// When this host last had all rows of the hosts that it copies from.
    caught_up: Option<Instant>,
}

impl UnwrittenRows {
    fn add(&mut self, scope: Scope, at: UnixTime, values: &Values) {
        for period in Period::ALL {
            let key = Key(period, at.periods(period.interval()), scope);
            self.counts.entry(key).or_default().add(values);
        }
    }

    /// Closes the open day and opens `day`, if they differ.
    fn turn_to(&mut self, day: Option<u64>, host: HostId) {
        let before = std::mem::replace(&mut self.open_day, day);
        let marks = [(before, Measure::Closed), (day, Measure::Opened)];
        for (day, mark) in marks.into_iter().filter(|_| before != day) {
            let keys =
                [Scope::FLEET, Scope::of_host(host)].map(|of| Some(Key(Period::Month, day?, of)));
            for key in keys.into_iter().flatten() {
                self.counts.entry(key).or_default().add(&Values::of(mark, 1));
            }
        }
    }
}

impl Stats {
    /// Creates the statistics, with their database at `path`. The database leaves `reserve_bytes`
    /// of the disk free for mail.
    pub fn new(cluster: Cluster, path: PathBuf, reserve_bytes: u64) -> Self {
        let tally = Arc::new(Tally::new(cluster.clone()));
        let (unwritten, store, copies) = Default::default();
        let inner = Inner { cluster, path, reserve_bytes, tally, unwritten, store, copies };
        Self { inner: Arc::new(inner) }
    }

    /// Returns the observer that counts the events of the delivery log.
    pub fn observer(&self) -> Arc<dyn Observer> {
        self.inner.tally.clone()
    }

    /// Records that this host's mail before now is missing from the statistics.
    pub fn mark_counting_start(&self) {
        self.inner.tally.mark_counting_start();
    }

    /// Records how many recipients are now queued in the whole fleet. Blocks during a flush.
    pub fn record_queue_sizes(&self, queued: impl IntoIterator<Item = (Scope, u64)>) {
        let (now, mut unwritten) = (wall_time(), self.inner.unwritten.lock());
        for (scope, recipients) in queued.into_iter().filter(|(_, recipients)| *recipients > 0) {
            unwritten.add(scope, now, &Values::of(Measure::Queued, recipients));
        }
    }

    /// Writes all counts so far to the database.
    ///
    /// # Errors
    ///
    /// Fails if the disk is down to its reserve or the database cannot be written. The counts stay
    /// in memory for the next call, up to `UNWRITTEN_MAX` rows.
    pub fn flush(&self) -> io::Result<()> {
        let began = Instant::now();
        let written = self.write();
        // A failed flush counts too, so that a drain does not wait for rows that cannot be written.
        self.inner.copies.lock().flushed = Some(began);
        written
    }

    /// Writes the last counts of a node that stops, and notes that none are missing.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::flush`].
    pub fn close(&self) -> io::Result<()> {
        self.inner.unwritten.lock().has_ended = true;
        self.flush()
    }

    fn write(&self) -> io::Result<()> {
        let (mut unwritten, state) = (self.inner.unwritten.lock(), self.inner.cluster.view());
        let mailboxes = self.inner.tally.take(|scope, at, values| unwritten.add(scope, at, values));
        if let (Ok(_), Some(id)) = (state.hosts().since::<19, _>(()), self.inner.cluster.node_id())
        {
            unwritten.mailboxes.extend(mailboxes);
            // A host out of service closes its day now, since nobody fetches what it writes at its
            // stop.
            let goes_on =
                !unwritten.has_ended && state.hosts().get(id).is_some_and(Host::is_in_service);
            unwritten.turn_to(goes_on.then(|| wall_time().periods(DAY)), id);
        }
        let UnwrittenRows { counts, mailboxes, .. } = &mut *unwritten;
        if counts.is_empty() {
            return Ok(());
        }
        let version = state.hosts().cluster_version().unwrap_or(0);
        let rows = counts.iter().map(|(key, values)| (*key, values.in_version(version)));
        let add = |store: &mut Store| store.add(rows, mailboxes.iter().copied().collect());
        let written = self.check_space().and_then(|()| self.with_store(add));
        if written.is_ok() {
            (*counts, *mailboxes) = Default::default();
        } else if counts.len() + mailboxes.len() > UNWRITTEN_MAX {
            // The fleet's totals are kept, and marked to show in which intervals other scopes lost
            // counts.
            mailboxes.clear();
            counts.retain(|Key(_, _, scope), _| *scope == Scope::FLEET);
            counts.values_mut().for_each(|sum| sum.add(&Values::of(Measure::Dropped, 1)));
        }
        written
    }

    /// Returns the rows of `scope` for some `intervals` of a `period`, including copies from other
    /// hosts.
    ///
    /// # Errors
    ///
    /// Fails if the database cannot be opened or queried. A damaged database is deleted, and the
    /// next call starts an empty one.
    pub fn read(
        &self,
        scope: Scope,
        period: Period,
        intervals: RangeInclusive<u64>,
    ) -> io::Result<Vec<ProcessCounts>> {
        self.with_store(|store| store.read(scope, period, intervals))
    }

    /// Returns for each of the `scopes` the sums of some `measures` over the `days`.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::read`].
    pub fn sums(
        &self,
        scopes: impl Iterator<Item = Scope>,
        measures: &[Measure],
        days: impl IntoIterator<Item = u64>,
    ) -> io::Result<BTreeMap<Scope, Values>> {
        // In this order, the index of a day is read from its start to its end.
        let mut sums = BTreeMap::from_iter(scopes.map(|scope| (scope, Values::default())));
        for day in days {
            self.with_store(|store| store.add_day(day, measures, sums.iter_mut()))?;
        }
        Ok(sums)
    }

    /// Counts for each of the `domains` the mailboxes that have received mail on the `days`.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::read`].
    pub fn mailboxes(&self, domains: &[Scope], days: &Range<u64>) -> io::Result<Vec<MailboxCount>> {
        let mut all = Vec::new();
        for domains in domains.chunks(DOMAINS_AT_ONCE) {
            all.extend(self.with_store(|store| store.count_mailboxes(domains, days))?);
        }
        Ok(all)
    }

    /// Erases that `person` has received mail, and returns the number of erased rows.
    ///
    /// # Errors
    ///
    /// Fails if the database cannot be opened or written.
    pub fn erase(&self, person: &Person) -> io::Result<u64> {
        let hashes = Vec::from_iter(person.mailboxes().map(|it| mailboxes::hash(&it)));
        if self.flush().is_err() {
            self.inner.unwritten.lock().mailboxes.retain(|row| !hashes.contains(&row.hash()));
        }
        self.with_store(|store| store.erase_mailboxes(&hashes)).map(|rows| rows as u64)
    }

    /// Returns the newest changes, and the number that stands for this process in its rows.
    ///
    /// # Errors
    ///
    /// Fails like [`Self::read`].
    pub fn latest(&self) -> io::Result<(Batch, u32)> {
        self.with_store(|store| Ok((store.latest()?, store.process)))
    }

    /// Notes that this host has fetched all rows of the hosts that it copies from.
    pub fn set_caught_up(&self) {
        self.inner.copies.lock().caught_up = Some(Instant::now());
    }

    /// Returns whether this host has all but the latest rows. One that is new or was away does not.
    pub fn is_caught_up(&self) -> bool {
        self.inner.copies.lock().caught_up.is_some_and(|at| at.elapsed() < LAG_MAX)
    }

    /// Returns the next changed rows for the host `by`, which has stored all changes up to the
    /// position `after`. `by` is `None` if that host's copy must not count for `is_copied`.
    ///
    /// # Errors
    ///
    /// Fails if the database cannot be opened or queried. The flushed rows then count as copied.
    pub fn changes(&self, after: u64, by: Option<HostId>) -> io::Result<Batch> {
        let Some(now) = self.inner.copies.lock().flushed else {
            return self.with_store(|store| store.changes(after));
        };
        let changes = self.with_store(|store| store.changes(after));
        let mut copies = self.inner.copies.lock();
        match (&changes, by) {
            (Ok((changes, _)), Some(by)) if changes.is_end => {
                let before = copies.sent.insert(by, (changes.position, now));
                let stored = before.filter(|(position, _)| *position == after).map(|(_, at)| at);
                let stored = if changes.position == after { Some(now) } else { stored };
                copies.confirmed = copies.confirmed.max(stored);
            }
            (Ok(_), _) => {}
            // Unreadable rows count as copied, so that a drain does not wait for them.
            (Err(_), _) => copies.confirmed = Some(now),
        }
        changes
    }

    /// Returns whether another host has stored all rows that this host had at the time `at`.
    pub fn is_copied(&self, at: Instant) -> bool {
        self.inner.copies.lock().confirmed >= Some(at)
    }

    /// Returns the position up to which the changes of `host` are stored here, or 0 if none are.
    ///
    /// # Errors
    ///
    /// Fails if the database cannot be opened or queried.
    pub fn position_of(&self, host: HostId) -> io::Result<u64> {
        self.with_store(|store| store.position_of(host))
    }

    /// Stores changed rows of another host. With `host`, they are the next of its changes.
    ///
    /// # Errors
    ///
    /// Fails if the disk is down to its reserve or the database cannot be written. The position of
    /// `host` does not advance, so the changes are fetched again.
    pub fn merge(&self, host: Option<HostId>, changes: &Batch) -> io::Result<()> {
        self.check_space()?;
        self.with_store(|store| store.merge(host, changes, self.now_for_expiry()))
    }

    /// Deletes expired rows, in batches so that readers are not blocked for long.
    ///
    /// # Errors
    ///
    /// Fails if the database cannot be opened or written. The next call deletes the remaining rows.
    pub fn expire(&self) -> io::Result<()> {
        while self.with_store(|store| store.expire(self.now_for_expiry()))? {}
        Ok(())
    }

    fn now_for_expiry(&self) -> UnixTime {
        self.inner.cluster.settled_time(wall_time()).min(wall_time())
    }

    fn check_space(&self) -> io::Result<()> {
        let Inner { path, reserve_bytes, .. } = &*self.inner;
        trace::check_space(path.parent().unwrap_or(path), *reserve_bytes)
    }

    fn with_store<T>(&self, work: impl FnOnce(&mut Store) -> rusqlite::Result<T>) -> io::Result<T> {
        let (path, mut store) = (&self.inner.path, self.inner.store.lock());
        let result = match &mut *store {
            Some(open) => work(open),
            None => {
                trace::create(path)?;
                Store::open(path).and_then(|open| work(store.insert(open)))
            }
        };
        if let Some(error) = result.as_ref().err().filter(|error| trace::is_corruption(error)) {
            tracing::error!(%error, "the statistics are damaged; other hosts send their copies");
            *store = None;
            self.inner.copies.lock().caught_up = None;
            trace::remove(path)?;
            // The loss is recorded, because a fleet of one host has no copy to restore the rows
            // from.
            self.mark_counting_start();
        }
        result.map_err(io::Error::other)
    }
}
