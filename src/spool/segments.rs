//! Tracks which parts of each segment are still needed, and when a segment can be removed.

use std::collections::{BTreeMap, BTreeSet};

use super::format::{Location, SEGMENT_HEADER_BYTES};

/// The bookkeeping for one segment file of the spool.
#[derive(Debug, Clone, Default)]
pub(super) struct Segment {
    pub(super) salt: u64,
    /// The offset at which the segment's valid records end.
    pub(super) end: u32,
    /// The length of the segment's records that are still needed.
    pub(super) live: u64,
    /// The offsets of the chunks whose messages are not committed yet. They count as live.
    pub(super) drafts: BTreeSet<u32>,
    /// Whether the segment is closed to new records.
    pub(super) sealed: bool,
    /// Whether a sync of the segment failed. Its data may not be on the disk, and is soon copied to
    /// another segment.
    pub(super) suspect: bool,
    /// Whether the file is kept for the operator, because a damaged record could not be copied to
    /// the folder `corrupt`.
    pub(super) kept: bool,
    /// The sync count at which all changes that have released bytes of this segment are durable.
    pub(super) released: u64,
    /// How often compaction of the segment has failed.
    pub(super) failures: u32,
    /// Whether the segment holds text of a message that has left the queue.
    pub(super) has_dead_text: bool,
    /// Since when the segment has held text that is no longer needed, in Unix microseconds.
    pub(super) dead_since_us: Option<u64>,
    /// Whether the segment's sidecar (index file) has been written, or writing it has failed.
    pub(super) has_sidecar: bool,
    /// The other segments with entries that records in this segment have ended, each with the length
    /// of those end records. They are needed as long as that segment exists.
    pub(super) ends: BTreeMap<u32, u64>,
    /// The segments that must be removed before this one, because this one has copies of their
    /// entries, or its header records their valid end.
    pub(super) replaces: BTreeSet<u32>,
}

impl Segment {
    /// Returns the bytes that compaction would have to copy.
    pub(super) fn needed_bytes(&self) -> u64 {
        self.live + self.ends.values().sum::<u64>()
    }

    fn release(&mut self, record: Location) {
        debug_assert!(self.live >= u64::from(record.bytes), "{record:?} was not needed");
        self.live = self.live.saturating_sub(record.bytes.into());
    }

    /// Returns whether the segment can be compacted.
    fn can_compact(&self) -> bool {
        self.sealed && !self.kept && self.replaces.is_empty() && !self.is_removable()
    }

    /// Returns whether nothing in the segment is needed, so that it can be removed.
    pub(super) fn is_removable(&self) -> bool {
        self.sealed
            && !self.kept
            && self.live == 0
            && self.ends.is_empty()
            && self.replaces.is_empty()
    }
}

/// All segments by number, which is the order in which they were written.
#[derive(Debug, Default)]
pub(super) struct Segments {
    all: BTreeMap<u32, Segment>,
    /// Number of syncs that made all changes durable.
    syncs: u64,
}

impl Segments {
    pub(super) fn insert(&mut self, number: u32, segment: Segment) {
        self.all.insert(number, segment);
    }

    pub(super) fn get(&self, number: u32) -> Option<&Segment> {
        self.all.get(&number)
    }

    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Segment> {
        self.all.get_mut(&number)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Segment)> {
        self.all.iter().map(|(number, segment)| (*number, segment))
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    /// Counts a record as still needed.
    pub(super) fn add_live(&mut self, record: Location) {
        if let Some(segment) = self.all.get_mut(&record.segment) {
            segment.live += u64::from(record.bytes);
        }
    }

    /// Counts a record as no longer needed, because of another that the next sync makes durable.
    pub(super) fn release(&mut self, record: Location) {
        let released = self.syncs + 1;
        if let Some(segment) = self.all.get_mut(&record.segment) {
            segment.release(record);
            segment.released = released;
        }
    }

    /// Counts a chunk of a message that is not committed yet as needed.
    pub(super) fn add_draft(&mut self, chunk: Location) {
        self.add_live(chunk);
        if let Some(segment) = self.all.get_mut(&chunk.segment) {
            segment.drafts.insert(chunk.offset);
        }
    }

    /// Stops counting a chunk as part of a draft, because it has moved, or its message was
    /// discarded or committed.
    pub(super) fn release_draft(&mut self, chunk: Location) {
        if let Some(segment) = self.all.get_mut(&chunk.segment) {
            segment.release(chunk);
            segment.drafts.remove(&chunk.offset);
        }
    }

    /// Notes that segment `number` holds message text that is no longer needed.
    pub(super) fn mark_dead_text(&mut self, number: u32) {
        if let Some(segment) = self.all.get_mut(&number) {
            segment.has_dead_text = true;
        }
    }

    /// Returns the segment that has held unneeded text the longest, if for at least `age_us`, and
    /// whether it is sealed. The age counts from the first call after the text became unneeded.
    pub(super) fn overdue(&mut self, now_us: u64, age_us: u64) -> Option<(u32, bool)> {
        let dead = self.all.iter_mut().filter(|(_, segment)| segment.has_dead_text);
        let since = dead.map(|(number, segment)| {
            (*segment.dead_since_us.get_or_insert(now_us), *number, segment)
        });
        let overdue = since.filter(|(since, _, segment)| {
            now_us.saturating_sub(*since) >= age_us && (!segment.sealed || segment.can_compact())
        });
        let oldest = overdue.min_by_key(|(since, number, _)| (*since, *number));
        oldest.map(|(_, number, segment)| (number, segment.sealed))
    }

    /// Records that compacting a segment failed, and restarts the retention time of its unneeded
    /// text.
    pub(super) fn postpone(&mut self, number: u32, now_us: u64) {
        if let Some(segment) = self.all.get_mut(&number) {
            segment.failures = segment.failures.saturating_add(1);
            segment.dead_since_us = Some(now_us);
        }
    }

    /// Records that all changes so far are on stable storage.
    pub(super) fn mark_synced(&mut self) {
        self.syncs += 1;
    }

    /// Notes that the record `at` ended an entry in segment `home`.
    pub(super) fn note_ending(&mut self, at: Location, home: u32) {
        if home != at.segment
            && self.all.contains_key(&home)
            && let Some(segment) = self.all.get_mut(&at.segment)
        {
            *segment.ends.entry(home).or_default() += u64::from(at.bytes);
        }
    }

    /// Notes that segment `old` must be removed before `new`, which has a copy of one of its
    /// entries, or records its valid end.
    pub(super) fn note_replaced(&mut self, old: u32, new: u32) {
        if old != new
            && self.all.contains_key(&old)
            && let Some(segment) = self.all.get_mut(&new)
        {
            segment.replaces.insert(old);
        }
    }

    /// Forgets a segment after its file was removed and the directory synced.
    pub(super) fn remove(&mut self, number: u32) {
        self.all.remove(&number);
        for segment in self.all.values_mut() {
            segment.ends.remove(&number);
            segment.replaces.remove(&number);
        }
    }

    /// Returns the oldest segment that can be removed. The records that replaced its content must
    /// be durable first, since the segment may have the only durable proof of a delivery.
    pub(super) fn next_to_remove(&self) -> Option<u32> {
        let may_go = |segment: &Segment| segment.is_removable() && segment.released <= self.syncs;
        self.iter().find(|(_, segment)| may_go(segment)).map(|(number, _)| number)
    }

    /// Returns the number of the newest segment.
    pub(super) fn newest(&self) -> Option<u32> {
        self.all.last_key_value().map(|(number, _)| *number)
    }

    /// Returns the oldest sealed segment that still needs its sidecar (index file).
    pub(super) fn without_sidecar(&self) -> Option<u32> {
        self.iter().find(|(_, segment)| segment.sealed && !segment.has_sidecar).map(|(n, _)| n)
    }

    /// Returns the sealed segment to compact next: one whose sync failed, or the one with the
    /// smallest live share, if that is below `percent`. Segments with failed compactions come last,
    /// so that one bad block does not stop all compaction.
    pub(super) fn next_to_compact(&self, percent: u64) -> Option<u32> {
        let candidates = self.iter().filter(|(_, segment)| segment.can_compact());
        let shares = candidates.map(|(number, segment)| {
            let records = segment.end.saturating_sub(SEGMENT_HEADER_BYTES);
            let share = segment.needed_bytes() * 100 / u64::from(records.max(1));
            (segment.failures, if segment.suspect { 0 } else { share }, number, segment.suspect)
        });
        let wasteful = shares.filter(|(_, share, _, suspect)| *suspect || *share < percent);
        wasteful.min().map(|(_, _, number, _)| number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(live: u64) -> Segment {
        Segment { end: SEGMENT_HEADER_BYTES + 10_000, sealed: true, live, ..Segment::default() }
    }

    fn record(segment: u32) -> Location {
        Location { segment, offset: SEGMENT_HEADER_BYTES, bytes: 100 }
    }

    fn three(first: Segment, second: Segment, third: Segment) -> Segments {
        let mut segments = Segments::default();
        for (number, segment) in [(1, first), (2, second), (3, third)] {
            segments.insert(number, segment);
        }
        segments
    }

    #[test]
    fn a_segment_goes_only_after_those_whose_entries_it_ended() {
        let mut segments = three(sealed(100), sealed(0), Segment::default());
        segments.note_ending(record(2), 1);
        assert_eq!(segments.next_to_remove(), None);
        segments.release(record(1));
        assert_eq!(segments.next_to_remove(), None, "what released it may be forgotten");
        segments.mark_synced();
        assert_eq!(segments.next_to_remove(), Some(1));
        segments.remove(1);
        assert_eq!(segments.next_to_remove(), Some(2));
    }

    #[test]
    fn a_segment_goes_only_after_those_it_replaces() {
        let mut segments = three(sealed(1), sealed(0), Segment::default());
        segments.note_replaced(1, 2);
        assert_eq!(segments.next_to_remove(), None);
        segments.remove(1);
        assert_eq!(segments.next_to_remove(), Some(2));
    }

    #[test]
    fn the_smallest_share_is_compacted_first_and_a_suspect_before_all() {
        let mut segments = three(sealed(4000), sealed(3000), sealed(9000));
        assert_eq!(segments.next_to_compact(50), Some(2));
        segments.get_mut(3).unwrap().suspect = true;
        assert_eq!(segments.next_to_compact(50), Some(3));
        // Where it failed, the others have their turn.
        segments.get_mut(3).unwrap().failures = 1;
        assert_eq!(segments.next_to_compact(50), Some(2));
        assert_eq!(three(sealed(5000), sealed(6000), sealed(1)).next_to_compact(50), Some(3));
        assert_eq!(three(sealed(5000), sealed(6000), Segment::default()).next_to_compact(50), None);
    }

    #[test]
    fn dead_text_is_overdue_after_its_time_and_not_before() {
        let mut segments = three(sealed(9000), sealed(9000), Segment::default());
        assert_eq!(segments.overdue(u64::MAX, 0), None, "nothing has died");
        segments.mark_dead_text(3);
        assert_eq!(segments.overdue(1000, 50), None);
        segments.mark_dead_text(1);
        assert_eq!(segments.overdue(1049, 50), None);
        assert_eq!(segments.overdue(1050, 50), Some((3, false)), "the active segment");
        segments.get_mut(3).unwrap().sealed = true;
        segments.get_mut(3).unwrap().live = 1;
        assert_eq!(segments.overdue(1050, 50), Some((3, true)));
        segments.postpone(3, 1050);
        assert_eq!(segments.overdue(1099, 50), Some((1, true)));
        segments.remove(1);
        assert_eq!(segments.overdue(1099, 50), None);
        assert_eq!(segments.overdue(1100, 50), Some((3, true)), "it is tried again");
        assert_eq!(segments.overdue(0, 50), None, "the clock was set back");
    }

    #[test]
    fn updates_that_end_entries_elsewhere_count_as_needed() {
        let mut segments = three(sealed(1), sealed(0), Segment::default());
        for _ in 0..50 {
            segments.note_ending(record(2), 1);
            segments.note_ending(record(2), 2);
        }
        assert_eq!(segments.get(2).unwrap().needed_bytes(), 50 * 100);
        assert_eq!(segments.next_to_compact(50), Some(1));
        segments.remove(1);
        assert_eq!(segments.get(2).unwrap().needed_bytes(), 0);
    }
}
