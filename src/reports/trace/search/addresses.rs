//! Finds the addresses that a search is about.

use rusqlite::types::Value;
use rusqlite::{Connection, params};

use super::super::{address_list, value};
use super::word;

/// Beyond this number, messages are read in order of time, since many of them match.
const ADDRESSES_MAX: usize = 2000;
/// Matches are counted up to this number to select the index.
pub(super) const COUNT_MAX: i64 = 10_000;

/// The addresses that a text stands for.
pub(super) struct Addresses {
    meaning: Meaning,
    /// Their rows.
    pub(super) ids: Vec<i64>,
    /// There are more.
    pub(super) is_cut: bool,
}

/// What a text is.
enum Meaning {
    /// An address, or the null reverse-path.
    Whole(String),
    /// The row of a domain.
    Domain(i64),
    /// A part of an address.
    Part(String),
}

/// How a text that is not a whole address is understood.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    /// As a domain if the day has mail of that domain, and otherwise as a part of an address.
    Likely,
    Domain,
    Part,
}

impl Reading {
    /// The readings to try until one finds something. What a customer finds must not
    /// depend on the mail of others, so its texts are read by their form.
    pub(super) fn all_of(text: Option<&str>, is_customer: bool) -> &'static [Self] {
        let Some(text) = text.filter(|_| is_customer) else { return &[Self::Likely] };
        let name = value::stored_domain(text.strip_prefix('@').unwrap_or(text));
        if !name.contains('.') || name.contains('@') {
            &[Self::Part]
        } else {
            &[Self::Domain, Self::Part]
        }
    }
}

impl Addresses {
    pub(super) fn find(db: &Connection, text: &str, reading: Reading) -> rusqlite::Result<Self> {
        let found = Self::find_stored(db, value::stored_address(text).into_owned(), reading)?;
        // Without `@`, an international text may be a part of a domain.
        match value::stored_domain(text) {
            domain if found.ids.is_empty() && !text.is_ascii() && !text.contains('@') => {
                Self::find_stored(db, domain.into_owned(), reading)
            }
            _ => Ok(found),
        }
    }

    fn find_stored(db: &Connection, text: String, reading: Reading) -> rusqlite::Result<Self> {
        if value::is_whole(&text) {
            let mut find = db.prepare_cached("SELECT id FROM address WHERE value = ?")?;
            let ids = find.query_map([&text], |row| row.get(0))?;
            let ids = ids.collect::<rusqlite::Result<_>>()?;
            return Ok(Self { meaning: Meaning::Whole(text), ids, is_cut: false });
        }
        if reading != Reading::Part
            && let Some(domain) = word(db, text.strip_prefix('@').unwrap_or(&text))?
        {
            let (ids, is_cut) = in_domain(db, domain)?;
            // The word may be something else, such as the name of a client.
            if !ids.is_empty() {
                return Ok(Self { meaning: Meaning::Domain(domain), ids, is_cut });
            }
        }
        if reading == Reading::Domain {
            // No address is equal to it.
            return Ok(Self { meaning: Meaning::Whole(text), ids: Vec::new(), is_cut: false });
        }
        let (ids, is_cut) = containing(db, &text)?;
        Ok(Self { meaning: Meaning::Part(text), ids, is_cut })
    }

    /// The condition that a table of addresses fulfills, with the parameter of this number.
    pub(super) fn condition(&self, table: &str, parameter: usize) -> String {
        match self.meaning {
            Meaning::Whole(_) => format!("{table}.value = ?{parameter}"),
            Meaning::Domain(_) => format!("{table}.domain = ?{parameter}"),
            Meaning::Part(_) => format!("instr({table}.value, ?{parameter})"),
        }
    }

    /// The value of that parameter.
    pub(super) fn value(&self) -> Value {
        match &self.meaning {
            Meaning::Whole(text) | Meaning::Part(text) => Value::Text(text.clone()),
            Meaning::Domain(id) => Value::Integer(*id),
        }
    }

    /// The number of rows with these addresses in columns of tables, at most about [`COUNT_MAX`].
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

/// The rows of addresses in a domain, and whether there are more.
fn in_domain(db: &Connection, domain: i64) -> rusqlite::Result<(Vec<i64>, bool)> {
    let mut find = db.prepare("SELECT id FROM address WHERE domain = ? LIMIT ?")?;
    let ids = find.query_map(params![domain, ADDRESSES_MAX + 1], |row| row.get(0))?;
    let ids = ids.collect::<rusqlite::Result<Vec<i64>>>()?;
    let is_cut = ids.len() > ADDRESSES_MAX;
    Ok((ids, is_cut))
}

/// The same for addresses that contain a text.
fn containing(db: &Connection, text: &str) -> rusqlite::Result<(Vec<i64>, bool)> {
    let mut ids = Vec::new();
    address_list::containing(db, text, |id| {
        ids.push(id);
        ids.len() <= ADDRESSES_MAX
    })?;
    let is_cut = ids.len() > ADDRESSES_MAX;
    Ok((ids, is_cut))
}
