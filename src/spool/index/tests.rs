//! The index, and its accounts of live bytes.

use mxfleet_base::share::{Author, Party};
use mxfleet_state::OwnerId;

use super::*;
use crate::RecipientOutcome;
use crate::item::Parties;
use crate::segments::Segment;

fn id(micros: u64) -> EntryId {
    EntryId::new(micros, 1).unwrap()
}

fn at(segment: u32, offset: u32) -> Location {
    Location { segment, offset, bytes: 70 }
}

/// An entry in segment 1, whose record has 600 bytes.
fn entry(text_bytes: u64, recipients: u64) -> IndexEntry {
    let owners = (1..=recipients).map(OwnerId::new).collect();
    let home = Location { bytes: 600, ..at(1, 4096) };
    IndexEntry::new(home, text_bytes, Parties { author: Author::Client, owners })
}

fn index() -> Index {
    let mut index = Index::default();
    for number in 1..=3 {
        index.segments.insert(number, Segment::default());
    }
    index
}

fn live(index: &Index) -> Vec<u64> {
    index.segments.iter().map(|(_, segment)| segment.live).collect()
}

const FAILED: UpdateItem = UpdateItem::Final { recipient: 0, outcome: RecipientOutcome::Failed };
const LATER: UpdateItem =
    UpdateItem::Deferred { recipient: 0, attempts: 2, due_us: 7_900_000, warned: false };

#[test]
fn an_entry_with_one_recipient_is_small() {
    assert!(size_of::<EntryId>() + size_of::<IndexEntry>() <= 96);
}

#[test]
fn only_the_latest_update_is_needed() {
    let mut index = index();
    index.insert(id(1), entry(100, 1), &[]);
    let entry = 600;
    assert_eq!(live(&index), [entry, 0, 0]);
    index.apply(id(1), LATER, at(2, 1)).unwrap();
    assert_eq!(live(&index), [entry, 70, 0]);
    index.apply(id(1), LATER, at(3, 1)).unwrap();
    assert_eq!(live(&index), [entry, 0, 70]);
    let slot = index.get(id(1)).unwrap().slots()[0];
    assert_eq!((slot.due_us(), slot.attempts()), (7_000_000, 2));
    let applied = index.apply(id(1), FAILED, at(3, 2));
    assert_eq!(applied, Some(Applied { home: 1, ends: true }));
    assert_eq!(live(&index), [0, 0, 0]);
    assert_eq!(index.apply(id(1), FAILED, at(3, 3)), None);
    assert_eq!(index.stats().messages, 0);
}

#[test]
fn the_first_outcome_of_a_recipient_stands() {
    let mut index = index();
    index.insert(id(1), entry(100, 2), &[]);
    assert_eq!(index.apply(id(1), FAILED, at(1, 2)).map(|applied| applied.ends), Some(false));
    assert_eq!(index.apply(id(1), LATER, at(1, 3)), None);
    assert_eq!(index.stats().recipients, 1);
    let unknown = UpdateItem::Final { recipient: 2, outcome: RecipientOutcome::Failed };
    assert_eq!(index.apply(id(1), unknown, at(1, 3)), None);
}

#[test]
fn a_moved_entry_keeps_later_updates() {
    let mut index = index();
    let part = |segment| ChunkLocation { segment, offset: 1, size: 1000 };
    index.insert(id(1), entry(2000, 2), &[part(1), part(2)]);
    index.apply(id(1), LATER, at(1, 9)).unwrap();
    let snapshot = index.get(id(1)).unwrap().clone();
    let second = UpdateItem::Deferred { recipient: 1, attempts: 1, due_us: 0, warned: true };
    index.apply(id(1), second, at(3, 9)).unwrap();
    assert!(index.relocate(id(1), &snapshot, (1, at(3, 1)), &[part(3), part(2)]));
    assert_eq!(live(&index), [0, 1040, 70 + 1040 + 70]);
    let updates: Vec<Location> =
        index.get(id(1)).unwrap().slots().iter().map(|slot| slot.update).collect();
    assert_eq!(updates, [Location::NONE, at(3, 9)]);
    assert!(!index.relocate(id(1), &snapshot, (1, at(3, 2)), &[]));
}

#[test]
fn a_message_counts_against_the_customers_that_it_still_waits_for() {
    let mut index = index();
    let held = |index: &Index| {
        [1, 2].map(|owner| index.totals.queued.held(Party::Customer(OwnerId::new(owner).unwrap())))
    };
    index.insert(id(1), entry(100, 2), &[]);
    let all = 600 + 2 * crate::RESULT_BYTES;
    assert_eq!(held(&index), [all / 2, all / 2]);
    index.apply(id(1), FAILED, at(1, 9)).unwrap();
    assert_eq!(held(&index), [0, all]);
    index.merge(id(1), Ownership::new(0, None).with_owner(2));
    assert_eq!((held(&index), index.totals.copied.holders().count()), ([0, 0], 1));
}

#[test]
fn holds_are_counted_once() {
    let mut index = index();
    index.insert(id(1), entry(5, 1), &[]);
    let on = Ownership::new(0, None).with_held(true);
    let (off, again) = (on.with_held(false), on.with_held(false).with_held(true));
    for (ownership, count) in
        [(on, 1), (on, 1), (off, 0), (on, 0), (again, 1), (again.with_owner(2), 0)]
    {
        index.apply(id(1), UpdateItem::Ownership(ownership), at(2, 1)).unwrap();
        assert_eq!(index.stats().held, count);
        assert_eq!(live(&index)[1], 70);
    }
    index.finish(id(1), at(3, 1));
    assert_eq!((index.stats().held, live(&index)), (0, vec![0, 0, 0]));
}

#[test]
fn kept_mail_has_ended_and_stays_only_with_its_owner() {
    let (dsn, reply) = (mxfleet_base::smtp::Enhanced(5, 1, 1), String::new());
    let kept = EntryChange::Update(StatusUpdate::Final {
        recipient: 0,
        outcome: RecipientOutcome::Kept,
        dsn,
        reply,
        at_us: 1,
    });
    for (owner, count) in [(0, 1), (2, 0)] {
        let (mut index, mut entry) = (index(), entry(5, 1));
        entry.restore_state(Ownership::new(owner, Some(0)).with_held(true), &[]);
        index.insert(id(1), entry, &[]);
        index.change(id(1), &kept, at(2, 1)).unwrap();
        assert_eq!(
            index.change(id(1), &EntryChange::Removal(RemovalReason::Transferred), at(2, 2)),
            None
        );
        assert_eq!(index.stats(), Stats { kept: count, segments: 3, ..Stats::default() });
        assert!(index.changes.take()[0].has_ended && index.ownerships().next().is_none());
    }
}
