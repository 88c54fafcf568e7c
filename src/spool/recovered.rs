//! Iterates over the recovered entries without keeping envelopes in memory.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mxfleet_base::smtp::Destination;
use mxfleet_state::HostId;

use super::entry::RecipientSlot;
use super::error::ReadError;
use super::item::{Item, ItemKind};
use super::recover::{RecoveryReport, stored_sidecar};
use super::shared::Shared;
use super::sidecar::{Position, Sidecar};
use super::state::{RecoveredDestination, RecoveredEntry};
use super::{EntryId, message};

/// Iterator over the recovered entries, oldest segment first. Compaction starts after it is
/// dropped.
///
/// An `Err` is an entry that could not be read. Unless it was set aside as corrupt, it is still
/// in the spool, and [`super::Spool::load`] may succeed later.
pub struct Recovered {
    shared: Arc<Shared>,
    report: RecoveryReport,
    writers: BTreeSet<HostId>,
    segments: VecDeque<u32>,
    current: Option<(Sidecar, Position)>,
    /// The entries of a segment without a sidecar, which must be loaded individually.
    one_by_one: VecDeque<EntryId>,
}

impl Recovered {
    pub(super) fn new(
        shared: &Arc<Shared>,
        report: RecoveryReport,
        writers: BTreeSet<HostId>,
    ) -> Self {
        let segments = shared.index.lock().segments.iter().map(|(number, _)| number).collect();
        Self {
            shared: Arc::clone(shared),
            report,
            writers,
            segments,
            current: None,
            one_by_one: VecDeque::new(),
        }
    }

    /// Returns what recovery found when the spool was opened.
    pub fn report(&self) -> RecoveryReport {
        self.report
    }

    /// Returns the IDs of the hosts that have written this spool. If a host joins again with its
    /// old disk, they include its former ID.
    pub fn writers(&self) -> &BTreeSet<HostId> {
        &self.writers
    }

    /// Advances to the next segment. Returns `false` after the last one.
    fn next_segment(&mut self) -> bool {
        let Some(number) = self.segments.pop_front() else { return false };
        let salt = self.shared.index.lock().segments.get(number).map(|segment| segment.salt);
        // A segment that the index lacks was removed because all its entries have ended.
        let Some(salt) = salt else { return true };
        match stored_sidecar(self.shared.fs.as_ref(), &self.shared.dir, number, salt) {
            Some(sidecar) => self.current = Some((sidecar, Position::default())),
            None => self.one_by_one = self.shared.index.lock().ids_in(number).into(),
        }
        true
    }

    /// Converts a sidecar item to a recovered entry, unless the entry has ended or a newer copy
    /// exists.
    fn entry(&self, segment: u32, item: Item) -> Option<RecoveredEntry> {
        let home = item.location(segment);
        let ItemKind::IndexEntry(found) = item.what else { return None };
        let index = self.shared.index.lock();
        let entry = index.get(item.id).filter(|entry| entry.home == home && entry.is_waiting())?;
        Some(RecoveredEntry {
            id: item.id,
            hold: entry.hold(index.node),
            bytes: entry.bytes(),
            generated: found.generated,
            destinations: destinations(found.destinations, entry.slots()),
        })
    }

    fn load(&self, id: EntryId) -> Option<Result<RecoveredEntry, ReadError>> {
        let message = message::load(&self.shared, id).transpose()?;
        Some(message.map(|message| message.pending()))
    }
}

impl Iterator for Recovered {
    type Item = Result<RecoveredEntry, ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(id) = self.one_by_one.pop_front() {
                match self.load(id) {
                    Some(entry) => return Some(entry),
                    None => continue,
                }
            }
            let item = self.current.as_mut().and_then(|(sidecar, position)| {
                sidecar.item_at(position).map(|item| (sidecar.segment, item))
            });
            match item {
                Some((segment, item)) => {
                    if let Some(entry) = self.entry(segment, item) {
                        return Some(Ok(entry));
                    }
                }
                None => {
                    self.current = None;
                    if !self.next_segment() {
                        return None;
                    }
                }
            }
        }
    }
}

impl Drop for Recovered {
    fn drop(&mut self) {
        self.shared.handing_out.store(false, Ordering::Release);
        self.shared.housekeeping.notify();
    }
}

/// Returns the undelivered recipients of each destination, with their earliest due time.
fn destinations(
    by_destination: Vec<(Destination, Vec<u32>)>,
    slots: &[RecipientSlot],
) -> Vec<RecoveredDestination> {
    let slot = |index: &u32| usize::try_from(*index).ok().and_then(|index| slots.get(index));
    let pending = |index: &u32| slot(index).is_some_and(|slot| slot.outcome.is_none());
    let mut destinations = Vec::with_capacity(by_destination.len());
    for (destination, mut recipients) in by_destination {
        recipients.retain(pending);
        let due = recipients.iter().filter_map(slot).map(|slot| slot.due_us());
        let Some(due_us) = due.min() else { continue };
        destinations.push(RecoveredDestination { destination, recipients, due_us });
    }
    destinations
}
