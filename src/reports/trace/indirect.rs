//! The tables for recipients below wildcards and in alias domains.
//!
//! Mail belongs to the row that matched when it arrived, and that decides which customer may see
//! it. For most recipients the row is the domain of the address, and they have no record here.
//!
//! These are tables of their own instead of columns, so that a day can be read and written by
//! programs with and without them.

use rusqlite::Connection;

/// `original` refers to `address`; `wildcard` and `domain` refer to `word`; `rejection` is a rowid.
const TABLES: [&str; 2] = [
    "indirect (message INTEGER NOT NULL, number INTEGER NOT NULL, original INTEGER, \
     wildcard INTEGER, PRIMARY KEY (message, number)) WITHOUT ROWID",
    "indirect_rejection (rejection INTEGER PRIMARY KEY, domain INTEGER NOT NULL)",
];
const INDEXES: &str = "
CREATE INDEX indirect_original ON indirect (original, message) WHERE original IS NOT NULL;
CREATE INDEX indirect_wildcard ON indirect (wildcard, message) WHERE wildcard IS NOT NULL;
";

/// Joins the record `x` of a recipient `r`.
pub(super) const JOIN: &str =
    "LEFT JOIN indirect x ON x.message = r.message AND x.number = r.number";

/// Add the tables to a day that is written, unless it has them.
pub(super) fn create(db: &Connection) -> rusqlite::Result<()> {
    if exist(db)? {
        return Ok(());
    }
    let tables = TABLES.map(|table| format!("CREATE TABLE {table};")).concat();
    db.execute_batch(&format!("BEGIN; {tables} {INDEXES} COMMIT"))
}

/// Give a reader empty tables if the day has none.
pub(super) fn pretend(db: &Connection) -> rusqlite::Result<()> {
    if exist(db)? {
        return Ok(());
    }
    db.pragma_update(None, "temp_store", "memory")?;
    db.execute_batch(&TABLES.map(|table| format!("CREATE TEMP TABLE {table};")).concat())
}

fn exist(db: &Connection) -> rusqlite::Result<bool> {
    db.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'indirect'")?.exists([])
}
