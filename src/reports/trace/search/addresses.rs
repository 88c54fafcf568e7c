//! Resolves the sender or recipient text of a search to the addresses in a day's database.

use std::collections::BTreeSet;

use mxfleet_base::smtp::AddressSearch;
use rusqlite::Connection;
use rusqlite::functions::FunctionFlags;

use crate::trace::address_list;

/// The maximum number of matching addresses to look up by index. With more, many messages match, so
/// they are scanned in order of time.
const ADDRESSES_MAX: usize = 2000;
/// The limit on counting matching rows when the most selective index is chosen.
pub(super) const COUNT_MAX: i64 = 10_000;

/// The stored addresses that match a search text.
pub(super) struct MatchingAddresses {
    /// The name of the SQL function that tells whether an address matches.
    function: &'static str,
    pub(super) search: AddressSearch,
    /// The row IDs of the matching addresses.
    pub(super) ids: Vec<i64>,
    /// Whether more than `ADDRESSES_MAX` addresses match, so that `ids` may be incomplete.
    pub(super) is_cut: bool,
}

impl MatchingAddresses {
    /// Looks up the addresses that `search` finds, and defines the SQL `function` for them.
    pub(super) fn find(
        db: &Connection,
        search: AddressSearch,
        function: &'static str,
    ) -> rusqlite::Result<Self> {
        let wanted = search.clone();
        db.create_scalar_function(function, 1, FunctionFlags::SQLITE_DETERMINISTIC, move |call| {
            Ok(call.get_raw(0).as_str_or_null()?.is_some_and(|address| wanted.finds(address)))
        })?;
        let ids = match &search {
            AddressSearch::Null => with_value(db, "")?,
            AddressSearch::Mailbox { local, delimiters, .. } => {
                let mut ids = with_value(db, &search.to_string())?;
                for delimiter in delimiters.chars() {
                    ids.extend(beginning_with(db, &format!("{local}{delimiter}"), function)?);
                }
                ids
            }
            AddressSearch::Domain(domain) => in_domain(db, domain)?,
            AddressSearch::Subdomains(part) | AddressSearch::Unfinished { local: part, .. } => {
                containing(db, std::slice::from_ref(part), &search)?
            }
            AddressSearch::Part(spellings) => containing(db, spellings, &search)?,
        };
        Ok(Self { function, search, is_cut: ids.len() > ADDRESSES_MAX, ids })
    }

    /// Returns the SQL condition that the SQL expression `address` matches.
    pub(super) fn condition(&self, address: &str) -> String {
        format!("{}({address})", self.function)
    }

    /// Counts the rows that have these addresses in the `(table, column)` pairs, up to about
    /// [`COUNT_MAX`].
    pub(super) fn count(
        &self,
        db: &Connection,
        columns: [(&str, &str); 2],
    ) -> rusqlite::Result<i64> {
        if self.is_cut {
            return Ok(COUNT_MAX);
        }
        let mut count = 0;
        for (table, column) in columns {
            let sql = format!(
                "SELECT count(*) FROM (SELECT 1 FROM {table} WHERE {column} = ? LIMIT {COUNT_MAX})"
            );
            let mut statement = db.prepare(&sql)?;
            for id in &self.ids {
                count += statement.query_row([id], |row| row.get::<_, i64>(0))?;
                if count >= COUNT_MAX {
                    return Ok(count);
                }
            }
        }
        Ok(count)
    }
}

fn select_ids(db: &Connection, condition: &str, text: &str) -> rusqlite::Result<Vec<i64>> {
    let sql = format!("SELECT id FROM address WHERE {condition} LIMIT {}", ADDRESSES_MAX + 1);
    db.prepare(&sql)?.query_map([text], |row| row.get(0))?.collect()
}

fn with_value(db: &Connection, address: &str) -> rusqlite::Result<Vec<i64>> {
    select_ids(db, "value = ?1", address)
}

/// Returns the IDs of the addresses that begin with `start`, and that the SQL `function` accepts.
fn beginning_with(db: &Connection, start: &str, function: &str) -> rusqlite::Result<Vec<i64>> {
    select_ids(db, &format!("{} AND {function}(value)", begins_with("value", "?1")), start)
}

/// Returns the SQL condition that `column` begins with `parameter`, in a form that can use an index.
pub(super) fn begins_with(column: &str, parameter: &str) -> String {
    format!("{column} BETWEEN {parameter} AND {parameter} || char({})", u32::from(char::MAX))
}

fn in_domain(db: &Connection, domain: &str) -> rusqlite::Result<Vec<i64>> {
    select_ids(db, "domain = (SELECT id FROM word WHERE value = ?1)", domain)
}

/// Returns the IDs of the addresses that contain one of `parts`, and that `search` finds.
fn containing(
    db: &Connection,
    parts: &[String],
    search: &AddressSearch,
) -> rusqlite::Result<Vec<i64>> {
    let mut ids = BTreeSet::new();
    for part in parts {
        address_list::for_each_containing(db, part, |id, address| {
            ids.extend(search.finds(address).then_some(id));
            ids.len() <= ADDRESSES_MAX
        })?;
    }
    Ok(Vec::from_iter(ids))
}
