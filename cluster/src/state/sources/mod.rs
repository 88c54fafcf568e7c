//! Sources: the files and hosting panels from which `mxfleet apply` takes customers and domains.
//!
//! The table records which source has added a row, and keeps a tombstone with the values of each
//! row that `apply` has removed. So if a row was left out by mistake, the next run can restore it.

mod commands;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use compact_str::{CompactString, format_compact};
use serde::{Deserialize, Serialize};

pub use commands::SourceCommand;

use super::collections::{Sharded, in_pieces};
use super::recipients::{ListPiece, RecipientLists};
use super::{Customer, Domain, Domains, OwnerId, RecipientList};
use crate::clocks::UnixTime;
use crate::codec;
use crate::duration::days;

/// How long a removal by `mxfleet apply` can be undone: longer than the default lifetime of queued
/// mail.
const RETENTION: Duration = days(7);
/// The memory that a tombstone takes in addition to its encoded values.
const TOMBSTONE_OVERHEAD_BYTES: usize = 256;

/// Identifies a customer or domain that a source of `mxfleet apply` can manage.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SourceRow {
    /// The row is the customer with this ID.
    Customer(String),
    /// The row is the domain with this name.
    Domain(String),
}

impl SourceRow {
    /// Returns the row's key in the table. Customer IDs get the prefix `@`, with which no domain
    /// begins.
    fn key(&self) -> CompactString {
        match self {
            Self::Customer(id) => format_compact!("@{id}"),
            Self::Domain(name) => name.into(),
        }
    }
}

/// A customer or domain as it was when `mxfleet apply` removed it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    at: UnixTime,
    values: Removed,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
enum Removed {
    Customer { row: Customer, owner: OwnerId, names: Vec<String>, source: Option<String> },
    Domain(Box<Domain>),
}

impl Tombstone {
    fn bytes(&self) -> usize {
        TOMBSTONE_OVERHEAD_BYTES + codec::size(self).unwrap_or_default() // texts and numbers always encode
    }
}

/// A part of the table of sources in a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum SourcesPart {
    Marks(Vec<(String, String)>),
    Tombstones(Vec<(String, Tombstone)>),
    List(ListPiece),
}

/// The table that records which source of `mxfleet apply` manages each customer and domain, with
/// tombstones of the rows that it removed.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The source of each customer or domain that has one, keyed by [`SourceRow::key`].
    marks: Sharded<CompactString, CompactString>,
    tombstones: Sharded<CompactString, Arc<Tombstone>>,
    /// The size of all tombstones.
    bytes: usize,
    /// The recipient lists of the domains that have a tombstone.
    lists: RecipientLists,
}

impl Sources {
    /// Returns the source that manages a customer or domain. A removed domain keeps its source
    /// until the name is added again.
    pub fn source_of(&self, row: &SourceRow) -> Option<&str> {
        self.marks.get(row.key().as_str()).map(|mark| mark.value.as_str())
    }

    /// Returns the customer with this ID and its source, if `mxfleet apply` has removed it
    /// recently.
    pub fn removed_customer(&self, id: &str) -> Option<(&Customer, Option<&str>)> {
        match self.removed(&SourceRow::Customer(id.to_owned()))? {
            Removed::Customer { row, source, .. } => Some((row, source.as_deref())),
            Removed::Domain(_) => None,
        }
    }

    /// Returns the domain with this name and its recipient list, if `mxfleet apply` has recently
    /// taken it from its customer.
    pub fn removed_domain(&self, name: &str) -> Option<(&Domain, Option<&RecipientList>)> {
        match self.removed(&SourceRow::Domain(name.to_owned()))? {
            Removed::Domain(row) => Some((row, self.lists.get(name))),
            Removed::Customer { .. } => None,
        }
    }

    fn removed(&self, row: &SourceRow) -> Option<&Removed> {
        self.tombstones.get(row.key().as_str()).map(|tombstone| &tombstone.value.values)
    }

    /// Forgets the source of a removed customer.
    pub(super) fn forget_customer(&mut self, id: &str) {
        self.unmark(&SourceRow::Customer(id.to_owned()));
    }

    /// Forgets which source managed an earlier domain of this name. Runs when the name is added
    /// again.
    pub(super) fn forget_domain(&mut self, name: &str) {
        self.unmark(&SourceRow::Domain(name.to_owned()));
    }

    fn unmark(&mut self, row: &SourceRow) {
        self.marks.remove(row.key().as_str());
    }

    fn put_tombstone(&mut self, key: CompactString, tombstone: Tombstone) {
        self.bytes += tombstone.bytes();
        self.tombstones.put(key, 0, Arc::new(tombstone));
    }

    fn remove_tombstone(&mut self, key: &str) {
        self.bytes -= self.tombstones.remove(key).map_or(0, |old| old.value.bytes());
        self.lists.remove(key);
    }

    /// Deletes expired tombstones, and the sources of domains that neither exist nor have a
    /// remembered owner.
    pub(super) fn sweep(&mut self, domains: &Domains, now: UnixTime) {
        for row in self.tombstones.clone().sorted() {
            if row.value.at + RETENTION <= now {
                self.remove_tombstone(&row.key);
            }
        }
        for key in self.marks.clone().sorted().into_iter().map(|row| row.key.as_str()) {
            if !key.starts_with('@') && domains.get(key).is_none() && !domains.was_owned(key) {
                self.marks.remove(key);
            }
        }
    }

    pub(super) fn parts(&self) -> impl Iterator<Item = SourcesPart> {
        let marks = self.marks.sorted().into_iter();
        let marks = marks.map(|row| (row.key.to_string(), row.value.to_string()));
        let tombstones = self.tombstones.sorted().into_iter();
        let tombstones = tombstones.map(|row| (row.key.to_string(), Tombstone::clone(&row.value)));
        in_pieces(marks)
            .map(SourcesPart::Marks)
            .chain(in_pieces(tombstones).map(SourcesPart::Tombstones))
            .chain(self.lists.pieces().map(SourcesPart::List))
    }

    pub(super) fn restore(&mut self, part: SourcesPart) {
        match part {
            SourcesPart::Marks(rows) => {
                for (key, source) in rows {
                    self.marks.put(key.into(), 0, source.into());
                }
            }
            SourcesPart::Tombstones(rows) => {
                rows.into_iter().for_each(|(key, row)| self.put_tombstone(key.into(), row));
            }
            SourcesPart::List(piece) => self.lists.restore(piece),
        }
    }
}
