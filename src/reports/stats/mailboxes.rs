//! The mailboxes that have received mail. They cannot be counted by day like all else, because the
//! same mailbox must count once in any range of days.
//!
//! A row has the hash of an address, and a bit for each day of a block. Copies of a row are merged
//! with OR, so all hosts share one row. All functions block.

use std::collections::HashSet;
use std::ops::Range;

use rusqlite::{Connection, params};
use serde::{Deserialize, Serialize};

use super::row::Scope;
use crate::trace::address_hash;

/// The number of days in a block: the bits of a positive integer in SQLite.
const BLOCK_DAYS: u64 = 63;
/// The most mailboxes of a domain in one block. A server that accepts every address would otherwise
/// let strangers fill the disk.
pub const MAILBOXES_MAX: usize = 200_000;

pub(super) const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS mailbox (position INTEGER PRIMARY KEY, \
    block INTEGER, scope INTEGER, hash INTEGER, days INTEGER, UNIQUE (block, scope, hash));";

/// The days on which a mailbox has received mail: the block, the domain, the hash of the address,
/// and a bit for each day.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MailboxDays(u64, Scope, i64, u64);

impl MailboxDays {
    /// Notes one delivery to `mailbox`, which is an address in its canonical form.
    pub(super) fn new(domain: Scope, mailbox: &str, day: u64) -> Self {
        Self(day / BLOCK_DAYS, domain, hash(mailbox), 1 << (day % BLOCK_DAYS))
    }

    pub(super) fn hash(&self) -> i64 {
        self.2
    }

    pub(super) fn is_kept(&self, first_day: u64) -> bool {
        self.0 >= first_day / BLOCK_DAYS
    }
}

pub(super) fn hash(mailbox: &str) -> i64 {
    i64::from_be_bytes(address_hash(mailbox).first_chunk().copied().unwrap_or_default())
}

/// Merges `rows`, each at the next `position`. An unchanged row keeps its position, and the further
/// rows of a domain that is full are dropped.
pub(super) fn write(
    db: &Connection,
    mut rows: Vec<MailboxDays>,
    position: &mut u64,
) -> rusqlite::Result<()> {
    let mut count =
        db.prepare_cached("SELECT count(*) FROM mailbox WHERE (block, scope) = (?, ?)")?;
    let mut put = db.prepare_cached(
        "INSERT INTO mailbox VALUES (?, ?, ?, ?, ?) ON CONFLICT (block, scope, hash) DO UPDATE \
         SET position = excluded.position, days = days | excluded.days \
         WHERE days <> days | excluded.days",
    )?;
    rows.sort_unstable();
    for of_domain in rows.chunk_by(|one, next| (one.0, one.1) == (next.0, next.1)) {
        let [MailboxDays(block, scope, ..), ..] = of_domain else { continue };
        if count.query_row(params![block, scope.0], |row| row.get::<_, usize>(0))? >= MAILBOXES_MAX
        {
            continue;
        }
        for MailboxDays(_, _, hash, days) in of_domain {
            *position += 1;
            put.execute(params![*position, block, scope.0, hash, days])?;
        }
    }
    Ok(())
}

/// Returns up to `count` rows that changed after the position `after`, each with its position.
pub(super) fn changes(
    db: &Connection,
    after: u64,
    count: usize,
) -> rusqlite::Result<Vec<(u64, MailboxDays)>> {
    let find = "SELECT * FROM mailbox WHERE position > ? ORDER BY position LIMIT ?";
    let mut find = db.prepare_cached(find)?;
    let rows = find.query_map(params![after, count], |row| {
        Ok((row.get(0)?, MailboxDays(row.get(1)?, Scope(row.get(2)?), row.get(3)?, row.get(4)?)))
    })?;
    rows.collect()
}

/// The number of a domain's mailboxes that have received mail.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct MailboxCount {
    pub count: u64,
    /// Whether there may be more, because the domain has reached [`MAILBOXES_MAX`].
    pub is_cut: bool,
}

/// Counts the mailboxes of `domain` that have received mail on any of the `days`.
pub(super) fn count(
    db: &Connection,
    domain: Scope,
    days: &Range<u64>,
) -> rusqlite::Result<MailboxCount> {
    let mut find =
        db.prepare_cached("SELECT hash, days FROM mailbox WHERE (block, scope) = (?, ?)")?;
    let (mut hashes, mut is_cut) = (HashSet::<i64>::new(), false);
    for block in days.start / BLOCK_DAYS..days.end.div_ceil(BLOCK_DAYS) {
        let bits = (0..BLOCK_DAYS).filter(|bit| days.contains(&(block * BLOCK_DAYS + bit)));
        let wanted: u64 = bits.map(|bit| 1 << bit).sum();
        let (mut rows, mut all) = (find.query(params![block, domain.0])?, 0);
        while let Some(row) = rows.next()? {
            all += 1;
            if row.get::<_, u64>(1)? & wanted != 0 {
                hashes.insert(row.get(0)?);
            }
        }
        is_cut |= all >= MAILBOXES_MAX;
    }
    Ok(MailboxCount { count: hashes.len() as u64, is_cut })
}

/// Deletes up to `count` rows whose days are all before `first_day`, and returns their number.
pub(super) fn expire(db: &Connection, first_day: u64, count: usize) -> rusqlite::Result<usize> {
    let delete = "DELETE FROM mailbox WHERE position IN \
                  (SELECT position FROM mailbox WHERE block < ? LIMIT ?)";
    db.execute(delete, params![first_day / BLOCK_DAYS, count])
}

/// Deletes the rows of the mailboxes with these `hashes`, and returns their number.
pub(super) fn erase(db: &Connection, hashes: &[i64]) -> rusqlite::Result<usize> {
    let delete = "DELETE FROM mailbox WHERE hash IN (SELECT value FROM json_each(?))";
    db.execute(delete, [serde_json::json!(hashes).to_string()])
}
