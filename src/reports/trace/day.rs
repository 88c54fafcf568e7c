//! The SQLite database with the trace of one day.
//!
//! Addresses and frequent texts are stored once, so a delivered message takes some 300 bytes with
//! its indexes. Times are milliseconds since the start of the day. Addresses are in one form
//! (`value.rs`), so that they are found in any spelling.

use std::path::Path;

use mxfleet_state::Person;
use rusqlite::functions::FunctionFlags;
use rusqlite::{Connection, ErrorCode, OpenFlags, params};

use super::address_list;
use super::batch::DayRecords;
use super::writing::{IdCache, RecordWriter};

/// The schema version. A database of another version counts as damaged, so this number and
/// [`SCHEMA`] never change. A table grows by an [`AddedColumn`](super::AddedColumn), so each
/// statement names its columns.
const SCHEMA_VERSION: i64 = 6;

/// The tables of a day. The columns `domain`, `helo`, `tls`, `server`, `wildcard`, `reason` and
/// `rejection.sender` refer to the table `word`, and `original` refers to `address`. Only the
/// customer in `owner` may see a recipient.
///
/// `author` and `author_name` come from the From field. `author` is NULL if it equals the sender,
/// and `queue_id` is NULL if it can be derived from the row ID.
const SCHEMA: &str = "
CREATE TABLE address (id INTEGER PRIMARY KEY, value TEXT NOT NULL UNIQUE, domain INTEGER);
CREATE INDEX address_domain ON address (domain) WHERE domain IS NOT NULL;
CREATE TABLE word (id INTEGER PRIMARY KEY, value TEXT NOT NULL UNIQUE);
CREATE INDEX word_domain ON word (substr(value, instr(value, '@') + 1));
CREATE TABLE message (
    id INTEGER PRIMARY KEY,
    sender INTEGER NOT NULL,
    author INTEGER,
    author_name TEXT,
    client BLOB,
    helo INTEGER,
    tls INTEGER,
    bytes INTEGER,
    message_id TEXT,
    message_id_hash INTEGER,
    authentication TEXT,
    queue_id TEXT
);
CREATE INDEX message_queue_id ON message (queue_id) WHERE queue_id IS NOT NULL;
CREATE INDEX message_sender ON message (sender);
CREATE INDEX message_author ON message (author) WHERE author IS NOT NULL;
CREATE INDEX message_client ON message (client) WHERE client IS NOT NULL;
CREATE INDEX message_hash ON message (message_id_hash) WHERE message_id_hash IS NOT NULL;
CREATE TABLE recipient (
    message INTEGER NOT NULL,
    number INTEGER NOT NULL,
    address INTEGER NOT NULL,
    status INTEGER NOT NULL,
    first INTEGER,
    last INTEGER,
    count INTEGER NOT NULL,
    dsn INTEGER,
    server INTEGER,
    reply TEXT,
    original INTEGER,
    wildcard INTEGER,
    owner INTEGER,
    PRIMARY KEY (message, number)
) WITHOUT ROWID;
CREATE INDEX recipient_address ON recipient (address, message);
CREATE INDEX recipient_original ON recipient (original, message) WHERE original IS NOT NULL;
CREATE INDEX recipient_owner ON recipient (owner, message) WHERE owner IS NOT NULL;
CREATE INDEX recipient_undelivered ON recipient (status, message) WHERE status <> 2;
CREATE TABLE attempt (
    message INTEGER NOT NULL,
    number INTEGER NOT NULL,
    first INTEGER NOT NULL,
    last INTEGER NOT NULL,
    count INTEGER NOT NULL,
    status INTEGER NOT NULL,
    dsn INTEGER,
    server INTEGER,
    reply TEXT,
    PRIMARY KEY (message, number, first)
) WITHOUT ROWID;
CREATE TABLE notification (
    id INTEGER PRIMARY KEY,
    message INTEGER NOT NULL,
    address INTEGER NOT NULL,
    domain INTEGER NOT NULL,
    at INTEGER NOT NULL,
    kind INTEGER NOT NULL,
    suppressed INTEGER,
    dsn TEXT,
    reply TEXT NOT NULL
);
CREATE INDEX notification_message ON notification (message, address);
CREATE INDEX notification_domain ON notification (domain);
CREATE TABLE rejection (
    recipient INTEGER,
    client BLOB,
    sender INTEGER NOT NULL,
    reason INTEGER NOT NULL,
    first INTEGER NOT NULL,
    last INTEGER NOT NULL,
    count INTEGER NOT NULL,
    reply TEXT NOT NULL,
    owner INTEGER NOT NULL
);
CREATE UNIQUE INDEX rejection_key
    ON rejection (ifnull(recipient, 0), ifnull(client, x''), sender, reason, owner);
CREATE INDEX rejection_recipient ON rejection (recipient);
CREATE INDEX rejection_last ON rejection (last);
CREATE INDEX rejection_sender ON rejection (sender, last);
CREATE INDEX rejection_client ON rejection (client, last);
CREATE INDEX rejection_owner ON rejection (owner, last);
";

/// Creates the table in which a database built from a trace log records how many lines of each
/// stream it contains.
const REPLAYED_SCHEMA: &str =
    "CREATE TABLE IF NOT EXISTS replayed (stream INTEGER PRIMARY KEY, lines INTEGER NOT NULL)";

/// Selects the IDs of a person's addresses, including those in alias domains that have since been
/// removed.
const FIND_PERSON_ADDRESSES: &str = "WITH own AS (SELECT id FROM address WHERE is_person(value)) \
    SELECT id FROM own UNION \
    SELECT original FROM recipient WHERE address IN own AND original IS NOT NULL";

/// The SQLite VFS that keeps the index of the write-ahead log in memory. By default the index is a
/// memory-mapped file, where a write on a full disk can kill the process. With this VFS, only one
/// process can open a database.
const VFS: &str = "unix-excl";

/// The memory for the caches of all open days: SQLite's pages, and the IDs of addresses and words.
pub(super) const CACHE_BYTES: usize = 24 << 20;

/// The size at which the write-ahead log is checkpointed. Under load most pages change again soon,
/// so a long log saves writes.
const WAL_BYTES_MAX: u64 = 64 << 20;
/// The write-ahead log counts toward the trace's size limit, so it gets at most that limit divided
/// by this number.
const WAL_SIZE_DIVISOR: u64 = 16;
/// The size of a database page, which is SQLite's default.
pub(super) const PAGE_BYTES: u64 = 4096;

/// Opens the database at `path`. All connections must be made here, so that they use the same VFS.
pub(crate) fn connect(path: &Path, flags: OpenFlags) -> rusqlite::Result<Connection> {
    let db = Connection::open_with_flags_and_vfs(path, flags, VFS)?;
    // A read-only container has no place for temporary files.
    db.pragma_update(None, "temp_store", "memory")?;
    Ok(db)
}

/// Returns whether `error` means that the database is corrupt or has another schema version.
pub(crate) fn is_corruption(error: &rusqlite::Error) -> bool {
    match error {
        rusqlite::Error::InvalidQuery => true,
        error => matches!(
            error.sqlite_error_code(),
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase)
        ),
    }
}

/// The trace database of one day, open for writing.
pub(super) struct DayDatabase {
    db: Connection,
    start_us: u64,
    names: IdCache,
}

impl DayDatabase {
    /// Opens or creates the database at `path`. `bytes_max` is the size limit for all days
    /// together.
    pub(super) fn open(path: &Path, start_us: u64, bytes_max: u64) -> rusqlite::Result<Self> {
        let db = connect(path, OpenFlags::default())?;
        db.pragma_update(None, "journal_mode", "wal")?;
        // Each commit is synced, and there is at most one in half a second.
        db.pragma_update(None, "synchronous", "full")?;
        // Without `secure_delete`, an erased address could remain in unused parts of the file.
        db.pragma_update(None, "secure_delete", true)?;
        let log_bytes = WAL_BYTES_MAX.min(bytes_max / WAL_SIZE_DIVISOR);
        db.pragma_update(None, "wal_autocheckpoint", log_bytes.div_ceil(PAGE_BYTES))?;
        db.pragma_update(None, "journal_size_limit", log_bytes)?;
        db.set_prepared_statement_cache_capacity(32);
        let version: i64 = db.pragma_query_value(None, "user_version", |row| row.get(0))?;
        if version == 0 {
            let schema = [SCHEMA, address_list::SCHEMA].concat();
            db.execute_batch(&format!(
                "BEGIN; {schema} PRAGMA user_version = {SCHEMA_VERSION}; COMMIT"
            ))?;
        } else if version != SCHEMA_VERSION {
            return Err(rusqlite::Error::InvalidQuery);
        }
        Self { db, start_us, names: IdCache::new(0) }.with_cache(CACHE_BYTES / 2)
    }

    /// Sets the cache size: two thirds of `bytes` for pages, and the rest for address and word IDs.
    pub(super) fn with_cache(self, bytes: usize) -> rusqlite::Result<Self> {
        let kib = i64::try_from(bytes / 3 * 2 / 1024).unwrap_or(i64::MAX);
        self.db.pragma_update(None, "cache_size", -kib)?;
        Ok(Self { names: IdCache::new(bytes / 3), ..self })
    }

    /// Writes `records` in one transaction.
    pub(super) fn write(&mut self, records: &DayRecords) -> rusqlite::Result<()> {
        self.in_transaction(|_, writer| writer.write_all(records))
    }

    /// Returns how many lines of a trace log's stream have been replayed into this database.
    pub(super) fn replayed_lines(&self, stream: u64) -> rusqlite::Result<u64> {
        self.db.execute_batch(REPLAYED_SCHEMA)?;
        let find = "SELECT ifnull(max(lines), 0) FROM replayed WHERE stream = ?";
        self.db.query_row(find, [stream], |row| row.get(0))
    }

    /// Writes records from a trace log's stream, and advances its position to `next`, in one
    /// transaction.
    pub(super) fn replay(
        &mut self,
        records: &DayRecords,
        stream: u64,
        next: u64,
    ) -> rusqlite::Result<()> {
        self.in_transaction(|db, writer| {
            writer.replay(records)?;
            db.execute("INSERT OR REPLACE INTO replayed VALUES (?, ?)", [stream, next]).map(drop)
        })
    }

    /// Adds those of `records` that the database lacks, in one transaction.
    pub(super) fn merge(&mut self, records: &DayRecords) -> rusqlite::Result<()> {
        self.in_transaction(|_, writer| writer.replay(records))
    }

    fn in_transaction(
        &mut self,
        write: impl FnOnce(&Connection, RecordWriter<'_>) -> rusqlite::Result<()>,
    ) -> rusqlite::Result<()> {
        let transaction = self.db.transaction()?;
        let written = RecordWriter::new(&transaction, &mut self.names, self.start_us)
            .and_then(|writer| write(&transaction, writer));
        // After a rollback, SQLite gives the cached IDs to other addresses.
        written.and_then(|()| transaction.commit()).inspect_err(|_| self.names.clear())
    }

    /// Erases the address of `person` from all records, and returns how many named it.
    pub(super) fn erase(&mut self, person: &Person) -> rusqlite::Result<u64> {
        self.names.clear();
        let db = self.db.transaction()?;
        register_predicate(&db, "is_person", person, Person::has_address)?;
        register_predicate(&db, "names_person", person, Person::is_named_in)?;
        let mut erased = 0;
        for table in ["recipient", "attempt", "notification", "rejection"] {
            erased += db
                .execute(&format!("UPDATE {table} SET reply = '' WHERE names_person(reply)"), [])?;
        }
        for column in ["message_id", "author_name", "authentication"] {
            let clear = format!("UPDATE message SET {column} = NULL WHERE names_person({column})");
            erased += db.execute(&clear, [])?;
        }
        db.execute("UPDATE message SET message_id_hash = NULL WHERE message_id IS NULL", [])?;
        let senders =
            "SELECT count(*) FROM rejection JOIN word ON id = sender WHERE is_person(value)";
        erased += db.query_row(senders, [], |row| row.get::<_, usize>(0))?;
        db.execute("UPDATE word SET value = '(erased ' || id || ')' WHERE is_person(value)", [])?;
        let ids: rusqlite::Result<Vec<i64>> =
            db.prepare(FIND_PERSON_ADDRESSES)?.query_map([], |row| row.get(0))?.collect();
        for id in ids? {
            let names = "UPDATE message SET author_name = NULL, authentication = NULL \
                         WHERE author = ?1 OR sender = ?1";
            db.execute(names, [id])?;
            for (table, column) in [
                ("recipient", "address"),
                ("recipient", "original"),
                ("message", "sender"),
                ("message", "author"),
                ("rejection", "recipient"),
            ] {
                let count = format!("SELECT count(*) FROM {table} WHERE {column} = ?");
                erased += db.query_row(&count, [id], |row| row.get::<_, usize>(0))?;
            }
            let forgotten = format!("(erased {id})");
            db.execute("UPDATE address SET value = ? WHERE id = ?", params![forgotten, id])?;
            address_list::replace(&db, id, &forgotten)?;
        }
        db.commit()?;
        self.db.query_row("PRAGMA wal_checkpoint(TRUNCATE)", [], |_| Ok(()))?;
        Ok(erased as u64)
    }
}

/// Registers the SQL function `name`, which applies `test` to `person` and its text argument.
fn register_predicate(
    db: &Connection,
    name: &str,
    person: &Person,
    test: fn(&Person, &str) -> bool,
) -> rusqlite::Result<()> {
    let person = person.clone();
    db.create_scalar_function(name, 1, FunctionFlags::SQLITE_UTF8, move |arguments| {
        Ok(arguments.get_raw(0).as_str().is_ok_and(|text| test(&person, text)))
    })
}
