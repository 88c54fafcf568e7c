//! Staged rows: a large import is uploaded in parts and then applied at once.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::parts::{Reader, Writer};
use crate::table::Table;
use crate::{CommandError, CommandResult};

/// The maximum number of unfinished imports of one customer. `ROWS_MAX` limits their rows.
const IMPORTS_MAX: usize = 16;
const ROWS_MAX: usize = 1_000_000;
/// The factor by which the limits for all customers together exceed the limits for one. It bounds
/// the memory.
const TOTAL_LIMIT_FACTOR: usize = 4;
/// The number of ticks without a new part, about an hour, after which an import is dropped.
const ABANDONED_TICKS: u64 = 60;
/// The number of ticks without a new part, at least a minute, after which an import may be dropped
/// to make room. The parts of an active import arrive within seconds.
const IDLE_TICKS: u64 = 2;

#[derive(Debug, Clone)]
struct Import<T> {
    customer: String,
    idle_ticks: u64,
    parts: Vec<Arc<Vec<T>>>,
}

/// The unfinished imports. Their age is counted in [`Self::tick`]s since the last part, because
/// with timestamps, a forward jump of the fleet's clock would expire all of them at once.
#[derive(Debug, Clone)]
pub(crate) struct Staging<T> {
    open: Arc<BTreeMap<u128, Import<T>>>,
}

impl<T> Default for Staging<T> {
    fn default() -> Self {
        Self { open: Arc::default() }
    }
}

/// A part of an unfinished import in a snapshot.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Staged<T> {
    import: u128,
    customer: String,
    idle_ticks: u64,
    rows: Arc<Vec<T>>,
}

impl<T: Clone + Serialize + DeserializeOwned> Table for Staging<T> {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(self.open.iter().flat_map(|(id, import)| {
            import.parts.iter().map(|part| Staged {
                import: *id,
                customer: import.customer.clone(),
                idle_ticks: import.idle_ticks,
                rows: Arc::clone(part),
            })
        }))
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|Staged { import, customer, idle_ticks, rows }| {
            let import = Arc::make_mut(&mut self.open).entry(import);
            import.or_insert(Import { customer, idle_ticks, parts: Vec::new() }).parts.push(rows);
        })
    }
}

impl<T: Clone + PartialEq> Staging<T> {
    /// Ages all imports by one tick, which is a minute, and drops the abandoned ones.
    pub(crate) fn tick(&mut self) {
        if self.open.is_empty() {
            return;
        }
        Arc::make_mut(&mut self.open).retain(|_, import| {
            import.idle_ticks = import.idle_ticks.saturating_add(1);
            import.idle_ticks < ABANDONED_TICKS
        });
    }

    /// Adds part number `part`, counted from 0, to an import. The outcome is the part's number of
    /// rows.
    pub(crate) fn stage(
        &mut self,
        customer: &str,
        import: u128,
        part: u32,
        rows: &[T],
    ) -> CommandResult {
        let open = Arc::make_mut(&mut self.open);

        let existing = open.get(&import).and_then(|import| import.parts.get(part as usize));
        if let Some(existing) = existing {
            // The part is already staged, so this is a retry and must have the same rows.
            let other = "this import began with other rows; start it again with another ID";
            let same = existing.as_slice() == rows;
            return if same { Ok(rows.len() as u64) } else { Err(CommandError::conflict(other)) };
        }
        // The part number is checked before the import is created, because a snapshot cannot store
        // an import without parts.
        if open.get(&import).map_or(0, |import| import.parts.len()) != part as usize {
            return Err(CommandError::conflict("a part of the import is missing; start it again"));
        }
        make_room(open, import, rows.len(), Some(customer))?;
        make_room(open, import, rows.len(), None)?;
        let customer = customer.to_owned();
        let import =
            open.entry(import).or_insert(Import { customer, idle_ticks: 0, parts: Vec::new() });
        import.idle_ticks = 0;
        import.parts.push(Arc::new(rows.to_vec()));
        Ok(rows.len() as u64)
    }

    /// Removes an import, and returns its rows if it has exactly `parts` parts.
    pub(crate) fn finish(&mut self, import: u128, parts: u32) -> Result<Vec<T>, CommandError> {
        let gone = || CommandError::not_found("the import has expired; start it again");
        let import = Arc::make_mut(&mut self.open).remove(&import).ok_or_else(gone)?;
        if import.parts.len() != parts as usize {
            return Err(CommandError::conflict("a part of the import is missing; start it again"));
        }
        Ok(import.parts.iter().flat_map(|part| part.iter().cloned()).collect())
    }

    /// Drops any staged parts of an import whose request has been applied or refused.
    pub(crate) fn abandon(&mut self, import: u128) {
        if self.open.contains_key(&import) {
            Arc::make_mut(&mut self.open).remove(&import);
        }
    }
}

/// Drops idle imports, oldest first, until `rows` more rows of `import` fit into the limits of
/// `customer`, or into the total limits if that is `None`.
fn make_room<T>(
    open: &mut BTreeMap<u128, Import<T>>,
    import: u128,
    rows: usize,
    customer: Option<&str>,
) -> Result<(), CommandError> {
    let shares = if customer.is_some() { 1 } else { TOTAL_LIMIT_FACTOR };
    let counts = |other: &Import<T>| customer.is_none_or(|id| other.customer == id);
    loop {
        let others = || open.values().filter(|other| counts(other));
        let count = others().count() + usize::from(!open.contains_key(&import));
        let staged: usize = others().flat_map(|i| &i.parts).map(|part| part.len()).sum();
        let full = if count > shares * IMPORTS_MAX {
            "too many imports are running; try again in a minute"
        } else if staged + rows > shares * ROWS_MAX {
            "more than a million rows are being imported"
        } else {
            return Ok(());
        };
        let is_idle = |other: &Import<T>| counts(other) && other.idle_ticks >= IDLE_TICKS;
        let idle = open.iter().filter(|(id, other)| **id != import && is_idle(other));
        let oldest = idle.max_by_key(|(_, other)| other.idle_ticks).map(|(id, _)| *id);
        open.remove(&oldest.ok_or_else(|| CommandError::conflict(full))?);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_that_is_too_early_is_not_stored() {
        let mut imports = Staging::<u8>::default();
        assert!(imports.stage("acme", 7, 1, &[]).is_err());
        assert!(imports.open.is_empty(), "a snapshot would not have it");
        assert_eq!(imports.stage("acme", 7, 0, &[]), Ok(0));
        assert!(imports.stage("acme", 7, 2, &[]).is_err());
        assert_eq!(imports.open.values().map(|import| import.parts.len()).sum::<usize>(), 1);
    }

    #[test]
    fn idle_imports_make_room_for_new_ones_but_running_ones_stay() {
        let mut imports = Staging::default();
        for id in 0..IMPORTS_MAX as u128 {
            assert_eq!(imports.stage("acme", id, 0, &["a"]), Ok(1));
        }
        imports.tick(); // it may follow the last part immediately
        let full = imports.stage("acme", 99, 0, &["a"]);
        assert!(matches!(full, Err(CommandError::Conflict(_))), "all may be running: {full:?}");
        assert_eq!(imports.clone().stage("bolt", 99, 0, &["a"]), Ok(1), "it has its own share");
        assert_eq!(imports.stage("acme", 0, 1, &["b"]), Ok(1));
        imports.tick();
        assert_eq!(imports.stage("acme", 99, 0, &["a"]), Ok(1));
        assert_eq!(imports.open.len(), IMPORTS_MAX);
        assert_eq!(imports.finish(0, 2), Ok(vec!["a", "b"]), "the running one is complete");
        let most = vec!["x"; ROWS_MAX - 20];
        assert_eq!(imports.stage("acme", 100, 0, &most), Ok(most.len() as u64));
        assert!(imports.stage("acme", 101, 0, &["x"; 30]).is_err(), "no room for rows");
        (0..IDLE_TICKS).for_each(|_| imports.tick());
        assert_eq!(imports.stage("acme", 101, 0, &["x"; 30]), Ok(30));
    }

    #[test]
    fn an_abandoned_import_is_dropped() {
        let mut imports = Staging::default();
        imports.stage("acme", 7, 0, &["a"]).unwrap();
        imports.stage("acme", 8, 0, &["a"]).unwrap();
        (1..ABANDONED_TICKS).for_each(|_| imports.tick());
        imports.stage("acme", 8, 1, &["b"]).unwrap();
        imports.tick();
        assert!(imports.finish(7, 1).is_err());
        assert_eq!(imports.finish(8, 2), Ok(vec!["a", "b"]));
    }

    #[test]
    fn a_part_can_be_repeated_but_not_replaced() {
        let mut imports = Staging::default();
        assert_eq!(imports.stage("acme", 7, 0, &["a", "b"]), Ok(2));
        assert_eq!(imports.stage("acme", 7, 1, &["c"]), Ok(1));
        assert_eq!(imports.stage("acme", 7, 0, &["a", "b"]), Ok(2));
        assert!(imports.stage("acme", 7, 0, &["a", "x"]).is_err());
        let names = imports.finish(7, 2).unwrap();
        assert_eq!(names, ["a", "b", "c"]);
    }
}
