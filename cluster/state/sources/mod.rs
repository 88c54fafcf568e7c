//! Sources: the files and hosting panels from which `mxfleet apply` takes customers and domains.
//!
//! The table records which source has added a row, and keeps a tombstone with the values of each
//! row that `apply` has removed. So if a row was left out by mistake, the next run can restore it.
//!
//! **Invariants,** which `changes.rs` keeps:
//!
//! - `apply` changes only the rows of its source.
//! - If any other command adds, removes or moves a row, no source has it or its tombstone.
//! - The rows and tombstones of a source fit into `source.budget_mib`.

mod changes;
mod commands;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

pub(super) use changes::{on_behalf_of, track};
pub use commands::SourceCommand;
use compact_str::CompactString;
use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;
use rpds::RedBlackTreeSetSync;
use serde::{Deserialize, Serialize};
pub use values::SourceRow;
pub(super) use values::{Values, overhead_bytes};

use crate::State;
use crate::collections::{Sharded, VersionedRow};
use crate::customers::Customer;
use crate::domains::{Domain, Domains, second_route_name};
use crate::parts::{Reader, Writer};
use crate::recipients::{RecipientList, RecipientLists};
use crate::table::Table;

/// How long a removal by `mxfleet apply` can be undone: longer than the default lifetime of queued
/// mail.
const RETENTION: Duration = days(7);

/// The key of a customer or domain in the table; see [`SourceRow::key`].
type Key = CompactString;

/// The source of an existing row, and the bytes that it is charged for the row.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Mark {
    source: String,
    bytes: u64,
}

/// The record that `mxfleet apply` has removed a row, or given a domain to another customer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct Tombstone {
    source: Option<String>,
    at: UnixTime,
    /// What the source is charged, including the recipient list.
    bytes: u64,
    /// The last values of the row, or `None` after [`RETENTION`].
    values: Option<Values>,
}

/// What one source has in the table. It is derived from the marks and the tombstones.
#[derive(Debug, Clone, Default)]
struct Usage {
    row_bytes: u64,
    tombstone_bytes: u64,
    /// The keys of the tombstones, oldest first.
    tombstones: RedBlackTreeSetSync<(UnixTime, Key)>,
}

/// The table that records which source of `mxfleet apply` manages each customer and domain, with
/// tombstones of the rows that it removed.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    marks: Sharded<Key, Arc<Mark>>,
    tombstones: Sharded<Key, Arc<Tombstone>>,
    /// The recipient lists of the domains that have a tombstone.
    lists: RecipientLists,
    usages: Arc<BTreeMap<Option<String>, Usage>>,
    /// Who is making the current change. It is not part of a snapshot.
    author: Author,
}

impl Table for Sources {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        self.marks.save(out)?;
        self.tombstones.save(out)?;
        self.lists.save(out)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|row: VersionedRow<Key, _>| self.set_mark(&row.key, Some(row.value)))?;
        input.rows(|row: VersionedRow<Key, _>| self.set_tombstone(&row.key, Some(row.value)))?;
        self.lists.load(input)
    }
}

/// Who makes a change.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
enum Author {
    /// An operator or a customer uses a command, a page or the API.
    #[default]
    Person,
    /// `mxfleet apply` runs with this source, or with none.
    Apply(Option<String>),
}

impl Sources {
    /// Returns the source that manages an existing customer or domain.
    pub fn source_of(&self, row: &SourceRow) -> Option<&str> {
        self.marks.get(row.key().as_str()).map(|mark| mark.value.source.as_str())
    }

    /// Returns the source that has the tombstone of a customer or domain.
    pub fn removed_by(&self, row: &SourceRow) -> Option<&str> {
        self.tombstone(row)?.source.as_deref()
    }

    /// Returns the customer with this ID, if `mxfleet apply` has removed it recently.
    pub fn removed_customer(&self, id: &str) -> Option<&Customer> {
        match self.removed(&SourceRow::Customer(id.to_owned()))? {
            Values::Customer { row, .. } => Some(row),
            Values::Domain(_) => None,
        }
    }

    /// Returns the domain with this name, if `mxfleet apply` has recently taken it from its customer.
    pub fn removed_domain(&self, name: &str) -> Option<&Domain> {
        match self.removed(&SourceRow::Domain(name.to_owned()))? {
            Values::Domain(row) => Some(row),
            Values::Customer { .. } => None,
        }
    }

    /// Returns the recipient list that a route of such a domain had.
    pub fn removed_list(&self, route: &str) -> Option<&RecipientList> {
        self.lists.get(route)
    }

    fn tombstone(&self, row: &SourceRow) -> Option<&Tombstone> {
        self.tombstones.get(row.key().as_str()).map(|tombstone| tombstone.value.as_ref())
    }

    fn removed(&self, row: &SourceRow) -> Option<&Values> {
        self.tombstone(row)?.values.as_ref()
    }

    fn usage(&mut self, source: Option<&str>) -> &mut Usage {
        Arc::make_mut(&mut self.usages).entry(source.map(str::to_owned)).or_default()
    }

    /// Replaces or removes the mark of a row.
    fn set_mark(&mut self, key: &str, mark: Option<Mark>) {
        if let Some(old) = self.marks.remove(key) {
            self.usage(Some(&old.value.source)).row_bytes -= old.value.bytes;
        }
        let Some(mark) = mark else { return };
        self.usage(Some(&mark.source)).row_bytes += mark.bytes;
        self.marks.put(key.into(), 0, Arc::new(mark));
    }

    /// Replaces or removes the tombstone of a row, and removes the old one's recipient lists.
    fn set_tombstone(&mut self, key: &str, tombstone: Option<Tombstone>) {
        if let Some(old) = self.tombstones.remove(key) {
            let usage = self.usage(old.value.source.as_deref());
            usage.tombstone_bytes -= old.value.bytes;
            usage.tombstones.remove_mut(&(old.value.at, old.key));
            self.lists.remove(key);
            self.lists.remove(&second_route_name(key));
        }
        let Some(tombstone) = tombstone else { return };
        let usage = self.usage(tombstone.source.as_deref());
        usage.tombstone_bytes += tombstone.bytes;
        usage.tombstones.insert_mut((tombstone.at, key.into()));
        self.tombstones.put(key.into(), 0, Arc::new(tombstone));
    }

    /// Deletes expired tombstones. That of a removed domain stays without its values while the
    /// former owner is remembered, so that the source pays for that record and may add the name
    /// again.
    pub(super) fn sweep(&mut self, domains: &Domains, now: UnixTime) {
        for row in self.tombstones.clone().sorted() {
            let (key, old) = (row.key.as_str(), &row.value);
            if now < old.at + RETENTION {
                continue;
            }
            if domains.get(key).is_some() || !domains.was_owned(key) {
                self.set_tombstone(key, None);
            } else if old.values.is_some() {
                let (source, at, bytes) = (old.source.clone(), old.at, overhead_bytes(key));
                self.set_tombstone(key, Some(Tombstone { source, at, bytes, values: None }));
            }
        }
    }
}

impl State {
    /// Returns the sources under which `apply` has added rows, and the rows that they pruned.
    pub fn sources(&self) -> &Sources {
        &self.sources
    }
}
