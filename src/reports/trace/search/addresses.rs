//! Resolves the sender or recipient text of a search to the addresses in a day's database.

use rusqlite::types::Value;
use rusqlite::{Connection, params};

use super::super::{address_list, value};
use super::word_id;

/// The maximum number of matching addresses to look up by index. With more, many messages match, so
/// they are scanned in order of time.
const ADDRESSES_MAX: usize = 2000;
/// The limit on counting matching rows when the most selective index is chosen.
pub(super) const COUNT_MAX: i64 = 10_000;

/// The stored addresses that match a search text.
pub(super) struct MatchingAddresses {
    meaning: AddressCondition,
    /// The row IDs of the matching addresses.
    pub(super) ids: Vec<i64>,
    /// Whether more than `ADDRESSES_MAX` addresses match, so that `ids` may be incomplete.
    pub(super) is_cut: bool,
}

/// The condition by which addresses are compared with a search text.
enum AddressCondition {
    /// The address must equal this text, which is empty for the null reverse-path.
    Whole(String),
    /// The address must be in the domain with this ID in the table `word`.
    Domain(i64),
    /// The address must contain this text.
    Part(String),
}

/// How a search text that is not a complete address is interpreted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MatchMode {
    /// The text is a domain if the day has mail of that domain, and otherwise a substring of an
    /// address.
    Likely,
    Domain,
    Part,
}

impl MatchMode {
    /// Returns the interpretations to try until one finds something. A customer's results must not
    /// depend on the mail of others, so only the form of a customer's text decides.
    pub(super) fn candidates(text: Option<&str>, is_customer: bool) -> &'static [Self] {
        let Some(text) = text.filter(|_| is_customer) else { return &[Self::Likely] };
        let name = value::stored_domain(text.strip_prefix('@').unwrap_or(text));
        if !name.contains('.') || name.contains('@') {
            &[Self::Part]
        } else {
            &[Self::Domain, Self::Part]
        }
    }
}

impl MatchingAddresses {
    pub(super) fn find(db: &Connection, text: &str, reading: MatchMode) -> rusqlite::Result<Self> {
        let found = Self::find_stored(db, value::stored_address(text).into_owned(), reading)?;
        // A non-ASCII text without `@` may be part of a domain, which is stored as A-labels.
        match value::stored_domain(text) {
            domain if found.ids.is_empty() && !text.is_ascii() && !text.contains('@') => {
                Self::find_stored(db, domain.into_owned(), reading)
            }
            _ => Ok(found),
        }
    }

    fn find_stored(db: &Connection, text: String, reading: MatchMode) -> rusqlite::Result<Self> {
        if value::is_complete_address(&text) {
            let mut find = db.prepare_cached("SELECT id FROM address WHERE value = ?")?;
            let ids = find.query_map([&text], |row| row.get(0))?;
            let ids = ids.collect::<rusqlite::Result<_>>()?;
            return Ok(Self { meaning: AddressCondition::Whole(text), ids, is_cut: false });
        }
        if reading != MatchMode::Part
            && let Some(domain) = word_id(db, text.strip_prefix('@').unwrap_or(&text))?
        {
            let (ids, is_cut) = in_domain(db, domain)?;
            // A word without addresses is not a domain, but for example a client's HELO name.
            if !ids.is_empty() {
                return Ok(Self { meaning: AddressCondition::Domain(domain), ids, is_cut });
            }
        }
        if reading == MatchMode::Domain {
            // The day has no such domain, so an exact comparison is used, which matches no address.
            return Ok(Self {
                meaning: AddressCondition::Whole(text),
                ids: Vec::new(),
                is_cut: false,
            });
        }
        let (ids, is_cut) = containing(db, &text)?;
        Ok(Self { meaning: AddressCondition::Part(text), ids, is_cut })
    }

    /// Returns the SQL condition on the address table aliased as `table`, with the placeholder
    /// number `parameter`.
    pub(super) fn condition(&self, table: &str, parameter: usize) -> String {
        match self.meaning {
            AddressCondition::Whole(_) => format!("{table}.value = ?{parameter}"),
            AddressCondition::Domain(_) => format!("{table}.domain = ?{parameter}"),
            AddressCondition::Part(_) => format!("instr({table}.value, ?{parameter})"),
        }
    }

    /// Returns the value to bind to the placeholder in `condition`.
    pub(super) fn value(&self) -> Value {
        match &self.meaning {
            AddressCondition::Whole(text) | AddressCondition::Part(text) => {
                Value::Text(text.clone())
            }
            AddressCondition::Domain(id) => Value::Integer(*id),
        }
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

/// Returns the IDs of the addresses in `domain`, and whether they exceed `ADDRESSES_MAX`.
fn in_domain(db: &Connection, domain: i64) -> rusqlite::Result<(Vec<i64>, bool)> {
    let mut find = db.prepare("SELECT id FROM address WHERE domain = ? LIMIT ?")?;
    let ids = find.query_map(params![domain, ADDRESSES_MAX + 1], |row| row.get(0))?;
    let ids = ids.collect::<rusqlite::Result<Vec<i64>>>()?;
    let is_cut = ids.len() > ADDRESSES_MAX;
    Ok((ids, is_cut))
}

/// Returns the IDs of the addresses that contain `text`, and whether they exceed `ADDRESSES_MAX`.
fn containing(db: &Connection, text: &str) -> rusqlite::Result<(Vec<i64>, bool)> {
    let mut ids = Vec::new();
    address_list::for_each_containing(db, text, |id| {
        ids.push(id);
        ids.len() <= ADDRESSES_MAX
    })?;
    let is_cut = ids.len() > ADDRESSES_MAX;
    Ok((ids, is_cut))
}
