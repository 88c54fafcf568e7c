//! The host's local store of facts that expire and may be lost. Only this file uses sled.
//!
//! sled can panic, hang or exhaust memory if its files are damaged or a write fails, and a panic
//! ends a node. So it runs in a child process (`child`), which starts at the first request and
//! ends when it is idle. A request and its answer are one line of JSON each.
//!
//! Mail is relayed without the store. If it is lost, a repeated bounce may count again, the host
//! finds the workarounds for servers again, and it gets the known senders from another host.
//!
//! sled is log-structured, so removed data stays in its files for some time. Keys are therefore
//! stored as keyed hashes, and values must not contain mail addresses.

mod child;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use mxfleet_util::workers::Supervisor;
use mxfleet_util::{Clock, UnixTime};
use ring::hmac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use crate::config::Limits;
use crate::system::random;

/// The size of sled's page cache, whose default would be 1 GiB.
const CACHE_BYTES: u64 = 8 << 20;
/// How often expired entries are deleted. The sweep runs at the first request after this interval.
const SWEEP_INTERVAL: Duration = Duration::from_hours(1);
/// The maximum number of requests that are queued for the child process. Further callers wait for
/// room.
const WAITING_MAX: usize = 64;
/// The maximum number of entries about servers, which is more than a host delivers to in a day.
const SERVERS_MAX: usize = 100_000;

/// A table of the local store. Each table holds one kind of fact.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Table {
    /// This table lists the recipients of VERP deliveries whose bounce was processed.
    Bounces = 1,
    /// This table holds what the host has learned about servers, such as workarounds.
    Servers = 2,
    /// This table holds the networks of known senders, one entry per shard.
    Networks = 3,
}

/// Whether a key is in a table of the local store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Presence {
    Present,
    #[default]
    Absent,
    /// The key is absent, and the table has no room to add it.
    Full,
}

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The store's child process has failed. The cause is in the node's log.
    #[error("the local store is unavailable")]
    Unavailable,
    #[error("the local store is full")]
    Full,
    #[error("cannot encode a value for the local store: {0}")]
    Value(#[from] serde_json::Error),
}

/// A handle to the local store of a node, which clones share. While the store is failing, a call
/// can take a minute.
#[derive(Clone)]
pub struct Store {
    requests: mpsc::Sender<PendingRequest>,
    clock: Clock,
    bounces_max: usize,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").finish_non_exhaustive()
    }
}

/// A request, with the channel for its answer. Dropping the channel signals that the store is
/// unavailable.
type PendingRequest = (Request, oneshot::Sender<StoreAnswer>);

#[derive(Debug, Serialize, Deserialize)]
struct Request {
    table: Table,
    entries_max: usize,
    now: UnixTime,
    action: Action,
}

#[derive(Debug, Serialize, Deserialize)]
enum Action {
    Check { key: String },
    Put { key: String, entry: Entry, replace: bool },
    Remove { key: String },
    List,
}

#[derive(Debug, Serialize, Deserialize)]
struct Entry(
    /// The time at which the entry expires.
    UnixTime,
    Value,
);

#[derive(Debug, Default, Serialize, Deserialize)]
struct StoreAnswer {
    /// Whether the key was in the table before the action.
    presence: Presence,
    values: Vec<Value>,
}

impl Store {
    /// Creates a handle to the store in `dir`, which is not touched before the first call. Must be
    /// called in a Tokio runtime.
    pub fn new(dir: PathBuf, clock: Clock, limits: &Limits) -> Self {
        let (requests, pending) = mpsc::channel(WAITING_MAX);
        // Other workers use the store while they stop, so this one ends only with the last handle.
        Supervisor::default().start("local-store", child::supervise(dir, pending));
        Self { requests, clock, bounces_max: limits.verp_reports_max }
    }

    /// Creates an empty store that runs within this process, since a test binary cannot act as the
    /// child process.
    #[cfg(any(test, feature = "testing"))]
    #[allow(clippy::unwrap_used, reason = "only tests use this")]
    pub fn temporary(clock: Clock, limits: &Limits) -> Self {
        let (requests, mut pending) = mpsc::channel::<PendingRequest>(WAITING_MAX);
        std::thread::spawn(move || {
            let (dir, mut opened) = (tempfile::tempdir().unwrap(), None);
            while let Some((request, caller)) = pending.blocking_recv() {
                let database = opened.get_or_insert_with(|| Database::open(dir.path()).unwrap());
                drop(caller.send(database.apply(request).unwrap()));
            }
        });
        Self { requests, clock, bounces_max: limits.verp_reports_max }
    }

    /// Returns whether `table` has an unexpired entry for `key`, and if not, whether there is room
    /// for one.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Unavailable`] if the child process cannot answer, even after a
    /// restart.
    pub async fn check(&self, table: Table, key: &str) -> Result<Presence, StoreError> {
        Ok(self.call(table, Action::Check { key: key.to_owned() }).await?.presence)
    }

    /// Adds a key without a value if it is [`Presence::Absent`]. Returns the key's presence before
    /// the call.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Unavailable`] if the child process cannot answer. A full table is not
    /// an error, but gives [`Presence::Full`].
    pub async fn add(
        &self,
        table: Table,
        key: &str,
        lifetime: Duration,
    ) -> Result<Presence, StoreError> {
        let entry = self.entry(Value::Null, lifetime);
        let action = Action::Put { key: key.to_owned(), entry, replace: false };
        Ok(self.call(table, action).await?.presence)
    }

    /// Sets the value of a key for `lifetime`. Keys are hashed and cannot be read back, so the
    /// value must identify what it is about.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Full`] if the key is new and the table has no room. Also fails if
    /// `value` cannot be encoded as JSON, or the child process cannot answer.
    pub async fn put(
        &self,
        table: Table,
        key: &str,
        value: &impl Serialize,
        lifetime: Duration,
    ) -> Result<(), StoreError> {
        let entry = self.entry(serde_json::to_value(value)?, lifetime);
        let action = Action::Put { key: key.to_owned(), entry, replace: true };
        match self.call(table, action).await?.presence {
            Presence::Present | Presence::Absent => Ok(()),
            Presence::Full => Err(StoreError::Full),
        }
    }

    /// Removes a key, and returns whether it was present.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Unavailable`] if the child process cannot answer, even after a
    /// restart.
    pub async fn remove(&self, table: Table, key: &str) -> Result<bool, StoreError> {
        let outcome = self.call(table, Action::Remove { key: key.to_owned() }).await?;
        Ok(outcome.presence == Presence::Present)
    }

    /// Returns all unexpired values of a table, in no particular order. Skips values that are not a
    /// `T`, which another version of the program may have written.
    ///
    /// # Errors
    ///
    /// Returns [`StoreError::Unavailable`] if the child process cannot answer, even after a
    /// restart.
    pub async fn values<T: DeserializeOwned>(&self, table: Table) -> Result<Vec<T>, StoreError> {
        let values = self.call(table, Action::List).await?.values;
        Ok(values.into_iter().filter_map(|value| serde_json::from_value(value).ok()).collect())
    }

    fn entry(&self, value: Value, lifetime: Duration) -> Entry {
        Entry((self.clock)() + lifetime, value)
    }

    async fn call(&self, table: Table, action: Action) -> Result<StoreAnswer, StoreError> {
        let entries_max = match table {
            Table::Bounces => self.bounces_max,
            Table::Servers => SERVERS_MAX,
            Table::Networks => usize::from(u8::MAX) + 1,
        };
        let request = Request { table, entries_max, now: (self.clock)(), action };
        let (caller, outcome) = oneshot::channel();
        self.requests.send((request, caller)).await.map_err(|_| StoreError::Unavailable)?;
        outcome.await.map_err(|_| StoreError::Unavailable)
    }
}

/// Runs the store's child process, which answers requests until its standard input ends.
///
/// # Errors
///
/// Fails if the resource limits cannot be set, the database cannot be opened, read or written, a
/// request is malformed, or a pipe breaks.
pub fn serve(dir: &Path) -> io::Result<()> {
    child::confine()?;
    let mut database = Database::open(dir)?;
    for line in io::stdin().lock().lines() {
        let outcome = database.apply(serde_json::from_str(&line?)?)?;
        writeln!(io::stdout(), "{}", serde_json::to_string(&outcome)?)?;
    }
    Ok(())
}

/// The open sled database. Each key consists of the number of its table and a hash of the caller's
/// key.
struct Database {
    db: sled::Db,
    hash_key: hmac::Key,
    /// The number of entries in each table, including those that have expired since the last sweep.
    entries: [usize; 4],
    swept_at: Option<UnixTime>,
}

impl Database {
    /// The database key under which the HMAC secret is stored. No table has this number.
    const HASH_KEY: [u8; 1] = [u8::MAX];
    /// The length of a hashed key, which is enough to make collisions negligible.
    const HASH_BYTES: usize = 16;

    fn open(dir: &Path) -> io::Result<Self> {
        // Each change is flushed, so sled needs no thread that syncs twice a second.
        let config = sled::Config::new().path(dir).cache_capacity(CACHE_BYTES).flush_every_ms(None);
        let db = config.open()?;
        let secret = match db.get(Self::HASH_KEY)? {
            Some(secret) => secret.to_vec(),
            None => {
                let secret = random::secret().ok_or(io::Error::other("no random numbers"))?;
                db.insert(Self::HASH_KEY, &secret[..])?;
                secret.to_vec()
            }
        };
        let hash_key = hmac::Key::new(hmac::HMAC_SHA256, &secret);
        Ok(Self { db, hash_key, entries: [0; 4], swept_at: None })
    }

    fn apply(&mut self, request: Request) -> io::Result<StoreAnswer> {
        let Request { table, entries_max, now, action } = request;
        if self.swept_at.is_none_or(|swept_at| swept_at.abs_diff(now) >= SWEEP_INTERVAL) {
            self.sweep(now)?;
        }
        let key = match &action {
            Action::Check { key } | Action::Put { key, .. } | Action::Remove { key } => key,
            Action::List => return self.list(table, now),
        };
        let hash = hmac::sign(&self.hash_key, key.as_bytes());
        let key = [&[table as u8], &hash.as_ref()[..Self::HASH_BYTES]].concat();
        let entries = &mut self.entries[table as usize];
        let presence = match self.db.get(&key)? {
            Some(entry) if unexpired_value(&entry, now)?.is_some() => Presence::Present,
            None if *entries >= entries_max => Presence::Full,
            Some(_) | None => Presence::Absent,
        };
        match (action, presence) {
            (Action::Put { entry, .. }, Presence::Absent)
            | (Action::Put { entry, replace: true, .. }, Presence::Present) => {
                let before = self.db.insert(key, serde_json::to_vec(&entry)?)?;
                *entries += usize::from(before.is_none());
            }
            (Action::Remove { .. }, _) => *entries -= usize::from(self.db.remove(key)?.is_some()),
            (Action::Put { .. } | Action::Check { .. } | Action::List, _) => {}
        }
        self.db.flush()?;
        Ok(StoreAnswer { presence, values: Vec::new() })
    }

    fn list(&self, table: Table, now: UnixTime) -> io::Result<StoreAnswer> {
        let mut outcome = StoreAnswer::default();
        for entry in self.db.scan_prefix([table as u8]).values() {
            outcome.values.extend(unexpired_value(&entry?, now)?);
        }
        Ok(outcome)
    }

    /// Deletes the expired entries, and recounts the entries of each table.
    fn sweep(&mut self, now: UnixTime) -> io::Result<()> {
        for (table, entries) in (0_u8..).zip(&mut self.entries) {
            *entries = 0;
            for found in self.db.scan_prefix([table]) {
                let (key, entry) = found?;
                match unexpired_value(&entry, now)? {
                    Some(_) => *entries += 1,
                    None => _ = self.db.remove(key)?,
                }
            }
        }
        self.swept_at = Some(now);
        Ok(())
    }
}

/// Decodes a stored entry and returns its value, or `None` if it has expired.
fn unexpired_value(entry: &[u8], now: UnixTime) -> io::Result<Option<Value>> {
    let Entry(expires_at, value) = serde_json::from_slice(entry)?;
    Ok((now < expires_at).then_some(value))
}
