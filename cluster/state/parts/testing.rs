//! Saves and restores tables in memory, for tests.
#![allow(clippy::unwrap_used, reason = "only tests use this")]

use std::collections::BTreeMap;

use super::{Purpose, Writer};
use crate::{State, TABLES};

impl State {
    /// Returns all parts of a snapshot.
    pub fn parts(&self) -> Vec<Vec<u8>> {
        collect(|write| self.save(Purpose::Snapshot, write))
    }

    /// Returns the pieces of each table, by the name of the table.
    pub fn pieces(&self, purpose: Purpose) -> BTreeMap<&'static str, Vec<Vec<u8>>> {
        let mut all = BTreeMap::new();
        for table in TABLES {
            let pieces = collect(|write| (table.get)(self).save(&mut Writer { purpose, write }));
            all.insert(table.name, pieces);
        }
        all
    }

    /// Returns the state that a snapshot of this one restores.
    #[must_use]
    pub fn restored(&self) -> Self {
        Self::load(&mut self.parts().into_iter().map(Ok)).unwrap()
    }

    /// Returns whether the table `name` is like that of a new state.
    pub fn is_table_empty(&self, name: &str) -> bool {
        self.pieces(Purpose::Snapshot)[name] == Self::default().pieces(Purpose::Snapshot)[name]
    }
}

/// Returns the pieces of one table.
#[cfg(test)]
pub(crate) fn pieces_of(table: &impl crate::table::Table) -> Vec<Vec<u8>> {
    collect(|write| table.save(&mut Writer { purpose: Purpose::Snapshot, write }))
}

/// Returns the table that a snapshot of `table` restores.
#[cfg(test)]
pub(crate) fn restored<T: crate::table::Table + Default>(table: &T) -> T {
    let (mut copy, parts) = (T::default(), &mut pieces_of(table).into_iter().map(Ok));
    copy.load(&mut super::Reader { parts, table: "test", keeps_rows: true }).unwrap();
    copy
}

/// Returns the parts that `save` writes.
fn collect(
    save: impl FnOnce(&mut dyn FnMut(Vec<u8>) -> std::io::Result<()>) -> std::io::Result<()>,
) -> Vec<Vec<u8>> {
    let mut parts = Vec::new();
    save(&mut |part| {
        parts.push(part);
        Ok(())
    })
    .unwrap();
    parts
}
