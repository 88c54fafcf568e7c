//! Stores the addresses of a day as blocks of text, for fast substring search. SQLite needs much
//! longer to read a million rows than to read the same text in a few thousand. A transaction adds
//! few new addresses, so it appends them to the last row until that row is long enough.

use memchr::memmem::Finder;
use memchr::{memchr, memchr_iter, memrchr};
use rusqlite::{Connection, OptionalExtension as _, params};

/// The table of address lists. Each row has the addresses with the IDs `first..next`, one per line.
pub(super) const SCHEMA: &str = "CREATE TABLE address_list \
    (first INTEGER PRIMARY KEY, next INTEGER NOT NULL, list TEXT NOT NULL);";

/// Appends addresses to the last row, unless that row already fills most of a database page.
const APPEND_TO_LAST_ROW: &str = "UPDATE address_list SET next = ?2, list = list || ?3 \
    WHERE first = (SELECT max(first) FROM address_list) AND next = ?1 AND length(list) < 3000";
const ADD: &str = "INSERT INTO address_list VALUES (?, ?, ?)";

/// The addresses that a transaction has added so far.
#[derive(Default)]
pub(super) struct NewAddresses {
    first: i64,
    next: i64,
    list: String,
}

impl NewAddresses {
    pub(super) fn add(&mut self, db: &Connection, id: i64, address: &str) -> rusqlite::Result<()> {
        if id != self.next {
            self.write(db)?;
            self.first = id;
        }
        self.next = id + 1;
        self.list.extend(address.chars().map(|c| if c == '\n' { ' ' } else { c }));
        self.list.push('\n');
        Ok(())
    }

    pub(super) fn write(&mut self, db: &Connection) -> rusqlite::Result<()> {
        let added = params![self.first, self.next, self.list];
        if !self.list.is_empty() && db.prepare_cached(APPEND_TO_LAST_ROW)?.execute(added)? == 0 {
            db.prepare_cached(ADD)?.execute(added)?;
        }
        self.list.clear();
        Ok(())
    }
}

/// Calls `found` with each address that contains `text`, and its ID, until `found` returns `false`.
pub(super) fn for_each_containing(
    db: &Connection,
    text: &str,
    mut found: impl FnMut(i64, &str) -> bool,
) -> rusqlite::Result<()> {
    let finder = Finder::new(text);
    let mut lists = db.prepare("SELECT first, list FROM address_list")?;
    let mut rows = lists.query([])?;
    while let Some(row) = rows.next()? {
        let (mut id, mut rest): (i64, _) = (row.get(0)?, row.get_ref(1)?.as_bytes()?);
        while let Some(at) = finder.find(rest) {
            let (before, after) = rest.split_at(at);
            id += memchr_iter(b'\n', before).map(|_| 1).sum::<i64>();
            let start = memrchr(b'\n', before).map_or(0, |newline| newline + 1);
            let end = memchr(b'\n', after);
            let address = &rest[start..at + end.unwrap_or(after.len())];
            if !found(id, &String::from_utf8_lossy(address)) {
                return Ok(());
            }
            let Some(end) = end else { break };
            (id, rest) = (id + 1, after.split_at(end + 1).1);
        }
    }
    Ok(())
}

/// Calls `see` with each address of the day, until `see` returns `false`.
pub(super) fn for_each(db: &Connection, mut see: impl FnMut(&str) -> bool) -> rusqlite::Result<()> {
    let mut lists = db.prepare("SELECT list FROM address_list")?;
    let mut rows = lists.query([])?;
    while let Some(row) = rows.next()? {
        if !row.get_ref(0)?.as_str()?.lines().all(&mut see) {
            break;
        }
    }
    Ok(())
}

/// Replaces the text of the address `id` by `with`.
pub(super) fn replace(db: &Connection, id: i64, with: &str) -> rusqlite::Result<()> {
    let find = "SELECT first, list FROM address_list WHERE first <= ? ORDER BY first DESC LIMIT 1";
    let found = db.query_row(find, [id], |row| Ok((row.get(0)?, row.get(1)?))).optional()?;
    let Some((first, list)): Option<(i64, String)> = found else { return Ok(()) };
    let line = |(at, address)| if first + at == id { with } else { address };
    let list: String = (0..).zip(list.lines()).flat_map(|entry| [line(entry), "\n"]).collect();
    db.execute("UPDATE address_list SET list = ? WHERE first = ?", params![list, first])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(addresses: &[(i64, &str)]) -> Connection {
        let db = Connection::open_in_memory().unwrap();
        db.execute_batch(SCHEMA).unwrap();
        add(&db, addresses);
        db
    }

    /// Add addresses in one transaction.
    fn add(db: &Connection, addresses: &[(i64, &str)]) {
        let mut added = NewAddresses::default();
        for (id, address) in addresses {
            added.add(db, *id, address).unwrap();
        }
        added.write(db).unwrap();
    }

    fn found(db: &Connection, text: &str) -> Vec<i64> {
        let mut ids = Vec::new();
        for_each_containing(db, text, |id, address| {
            assert!(address.contains(text) && !address.contains('\n'));
            ids.push(id);
            true
        })
        .unwrap();
        ids
    }

    #[test]
    fn every_address_with_a_text_is_found_once() {
        let db = list(&[(1, "jane@a.test"), (2, "a@a.test"), (3, "joe@b.test"), (7, "a@b.test")]);
        assert_eq!(found(&db, "a"), [1, 2, 7]);
        assert_eq!(found(&db, "test"), [1, 2, 3, 7]);
        assert_eq!(found(&db, "@b.test"), [3, 7]);
        assert!(found(&db, "nobody").is_empty());
        let mut first = None;
        for_each_containing(&db, "test", |id, _| first.replace(id).is_some()).unwrap();
        assert_eq!(first, Some(1));
    }

    #[test]
    fn small_transactions_share_rows() {
        let db = list(&[]);
        for id in 1..=1000 {
            add(&db, &[(id, &format!("user.{id}@a.test"))]);
        }
        let rows: i64 =
            db.query_row("SELECT count(*) FROM address_list", [], |r| r.get(0)).unwrap();
        assert!((2..20).contains(&rows), "{rows}");
        assert_eq!(found(&db, "r.77@"), [77]);
        assert_eq!(found(&db, "r.999@"), [999]);
        replace(&db, 999, "x").unwrap();
        add(&db, &[(1001, "last@a.test")]);
        assert_eq!((found(&db, "r.1000@"), found(&db, "last")), (vec![1000], vec![1001]));
    }

    #[test]
    fn a_replaced_address_is_not_found() {
        let db = list(&[(4, "jane@a.test"), (5, "joe@a.test"), (6, "jim@a.test")]);
        replace(&db, 5, "(erased)").unwrap();
        assert_eq!((found(&db, "joe"), found(&db, "a.test")), (Vec::new(), vec![4, 6]));
        let mut all = Vec::new();
        for_each(&db, |address| {
            all.push(address.to_owned());
            all.len() < 2
        })
        .unwrap();
        assert_eq!(all, ["jane@a.test", "(erased)"]);
    }
}
