//! Columns that the tables of a day gain in a later cluster version.
//!
//! A database gets such a column with its first value, which exists only after the upgrade is
//! finalized. Until then the previous program can write to the database, and past days never change.

use mxfleet_util::{Added, Since};
use rusqlite::types::FromSql;
use rusqlite::{Connection, Row};

/// A column that was added in the cluster version `VERSION`. It is NULL in older rows.
#[derive(Debug, Clone, Copy)]
pub struct AddedColumn<const VERSION: u16> {
    pub table: &'static str,
    pub name: &'static str,
}

impl<const VERSION: u16> AddedColumn<VERSION> {
    /// Returns the column's expression for a query: its name, or `NULL` if `db` lacks it.
    ///
    /// # Errors
    ///
    /// Fails if the schema cannot be read.
    pub fn in_query(self, db: &Connection) -> rusqlite::Result<&'static str> {
        Ok(if db.column_exists(None, self.table, self.name)? { self.name } else { "NULL" })
    }

    /// Returns the value to write, if there is one. The column then exists in `db`.
    ///
    /// # Errors
    ///
    /// Fails if the schema cannot be read or changed.
    pub fn prepare<'a, T>(
        self,
        db: &Connection,
        value: &'a Added<VERSION, T>,
    ) -> rusqlite::Result<Option<&'a T>> {
        if value.get().is_some() && !db.column_exists(None, self.table, self.name)? {
            db.execute_batch(&format!("ALTER TABLE {} ADD {}", self.table, self.name))?;
        }
        Ok(value.get())
    }

    /// Returns the value that a query has selected at `index`.
    ///
    /// # Errors
    ///
    /// Fails if the value has another type.
    pub fn get<T: FromSql>(
        self,
        row: &Row<'_>,
        index: usize,
    ) -> rusqlite::Result<Added<VERSION, T>> {
        let value: Option<T> = row.get(index)?;
        Ok(value.map(|value| Since::decoded(value).into()).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCORE: AddedColumn<19> = AddedColumn { table: "message", name: "score" };

    fn write(db: &Connection, id: i64, score: &Added<19, i64>) {
        db.execute("INSERT INTO message (id) VALUES (?)", [id]).unwrap();
        if let Some(score) = SCORE.prepare(db, score).unwrap() {
            db.execute("UPDATE message SET score = ? WHERE id = ?", [*score, id]).unwrap();
        }
    }

    fn read(db: &Connection, id: i64) -> Option<i64> {
        let find = format!("SELECT {} FROM message WHERE id = ?", SCORE.in_query(db).unwrap());
        db.query_row(&find, [id], |row| SCORE.get(row, 0)).unwrap().get().copied()
    }

    #[test]
    fn a_table_keeps_its_former_shape_until_the_column_has_a_value() {
        let db = Connection::open_in_memory().unwrap();
        db.execute_batch("CREATE TABLE message (id INTEGER PRIMARY KEY)").unwrap();
        write(&db, 1, &Added::default());
        // The previous program does not name the columns.
        db.execute("INSERT INTO message VALUES (2)", []).unwrap();
        assert_eq!(read(&db, 1), None);
        write(&db, 3, &Since::decoded(7).into());
        write(&db, 4, &Since::decoded(8).into());
        assert_eq!([1, 2, 3, 4].map(|id| read(&db, id)), [None, None, Some(7), Some(8)]);
    }
}
