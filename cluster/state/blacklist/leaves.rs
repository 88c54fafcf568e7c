//! Stores the leaves (hash buckets) of the blacklist: an array of a million short byte strings that
//! is cheap to clone and to change.
//!
//! Readers hold a clone of the table while the next changes are applied to another clone. If every
//! leaf were reference-counted, each change would have to update the counts of its neighbors,
//! scattered over hundreds of megabytes. So the table holds plain offsets, which are cheap to copy,
//! and the leaves lie in large segments that are shared as a whole:
//!
//! ```text
//! segment: records, one after the other
//! record: number u32 | length u32 | the leaf's bytes | none to seven, so that the next is aligned
//! ```
//!
//! A changed leaf is appended to the newest segment, and its old record becomes garbage. When there
//! is too much garbage, the live leaves of the oldest segment are appended again and that segment
//! is freed.

use std::collections::VecDeque;
use std::sync::Arc;

const ROOT_BITS: u32 = 6;
const MIDDLE_BITS: u32 = 6;
const LOW_BITS: u32 = 8;
/// The number of leaves (hash buckets) in the table.
pub(super) const LEAF_COUNT: usize = 1 << (ROOT_BITS + MIDDLE_BITS + LOW_BITS);

const HEAD_BYTES: usize = 8;
/// The size of a segment. It is moderate, because a write must copy the newest segment while a
/// reader shares it.
const SEGMENT_BYTES: usize = 512 << 10;
/// Compaction starts when the segments exceed 1.5 times the size of the live leaves by this many
/// bytes.
const SLACK_BYTES: usize = 4 * SEGMENT_BYTES;

/// The alignment of records in a segment. It keeps their positions small, which matters because
/// each change copies an array of positions.
const ALIGN: usize = 8;
const POSITIONS_PER_SEGMENT: usize = SEGMENT_BYTES / ALIGN;

/// The position of a leaf's record, counted across all segment slots in units of [`ALIGN`]. An
/// empty leaf has the position `NOWHERE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Position(u32);

const NOWHERE: Position = Position(u32::MAX);

impl Position {
    fn new(slot: u32, at: usize) -> Self {
        let place = slot as usize * POSITIONS_PER_SEGMENT + at / ALIGN;
        u32::try_from(place).map_or(NOWHERE, Self)
    }

    fn slot(self) -> usize {
        self.0 as usize / POSITIONS_PER_SEGMENT
    }

    fn at(self) -> usize {
        self.0 as usize % POSITIONS_PER_SEGMENT * ALIGN
    }
}

type LowNode = Arc<[Position; 1 << LOW_BITS]>;
type MiddleNode = Arc<[LowNode; 1 << MIDDLE_BITS]>;

/// A copy-on-write array of byte strings, with a three-level tree that indexes their positions in
/// shared segments.
#[derive(Debug, Clone)]
pub(super) struct Leaves {
    root: Arc<[MiddleNode; 1 << ROOT_BITS]>,
    /// The shared empty nodes with which the tree starts. Iteration recognizes them by pointer, and
    /// so skips most of a small table.
    empty: (LowNode, MiddleNode),
    segments: Arc<Segments>,
    /// The total size in bytes of the records of all live leaves.
    used: usize,
}

#[derive(Debug, Clone, Default)]
struct Segments {
    slots: Vec<Arc<Vec<u8>>>,
    /// The slots that hold a segment, oldest first. New records go to the last.
    order: VecDeque<u32>,
    free: Vec<u32>,
}

impl Default for Leaves {
    fn default() -> Self {
        let low: LowNode = Arc::new([NOWHERE; 1 << LOW_BITS]);
        let middle: MiddleNode = Arc::new(std::array::from_fn(|_| Arc::clone(&low)));
        let root = Arc::new(std::array::from_fn(|_| Arc::clone(&middle)));
        Self { root, empty: (low, middle), segments: Arc::default(), used: 0 }
    }
}

/// Returns the child indexes that lead from the root of the tree to leaf `number`.
fn tree_path(number: usize) -> [usize; 3] {
    let step = |shift: u32, bits: u32| (number >> shift) % (1 << bits);
    [step(LOW_BITS + MIDDLE_BITS, ROOT_BITS), step(LOW_BITS, MIDDLE_BITS), step(0, LOW_BITS)]
}

impl Leaves {
    /// Returns the bytes of leaf `number`, which are empty if the leaf has no records.
    pub(super) fn get(&self, number: usize) -> &[u8] {
        self.segments.read(self.place(number))
    }

    /// Replaces the bytes of leaf `number`, and compacts segments if there is too much garbage.
    pub(super) fn set(&mut self, number: usize, leaf: &[u8]) {
        let Ok(name) = u32::try_from(number % LEAF_COUNT) else { return };
        self.used -= size(self.get(number).len());
        self.used += size(leaf.len());
        let place = if leaf.is_empty() {
            NOWHERE
        } else {
            Arc::make_mut(&mut self.segments).append(name, leaf)
        };
        self.put(number, place);
        // One pass over all segments removes all garbage, even if some segments free nothing.
        for _ in 0..self.segments.order.len() {
            if self.segments.allocated_bytes() <= self.used + self.used / 2 + SLACK_BYTES {
                break;
            }
            self.compact_oldest();
        }
    }

    /// Returns the nonempty leaves with their numbers, in ascending order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (usize, &[u8])> {
        let (low, middle) = &self.empty;
        let number = |a: usize, b: usize, c: usize| (((a << MIDDLE_BITS) + b) << LOW_BITS) + c;
        let middles = self.root.iter().enumerate().filter(|(_, each)| !Arc::ptr_eq(each, middle));
        middles.flat_map(move |(a, each)| {
            let lows = each.iter().enumerate().filter(|(_, each)| !Arc::ptr_eq(each, low));
            lows.flat_map(move |(b, each)| {
                let places = each.iter().enumerate().filter(|(_, place)| **place != NOWHERE);
                places.map(move |(c, place)| (number(a, b, c), self.segments.read(*place)))
            })
        })
    }

    fn place(&self, number: usize) -> Position {
        let [a, b, c] = tree_path(number);
        self.root[a][b][c]
    }

    fn put(&mut self, number: usize, place: Position) {
        let [a, b, c] = tree_path(number);
        let middle = &mut Arc::make_mut(&mut self.root)[a];
        let low = &mut Arc::make_mut(middle)[b];
        Arc::make_mut(low)[c] = place;
    }

    /// Copies the live leaves of the oldest segment to the newest segment, and frees the oldest.
    fn compact_oldest(&mut self) {
        let segments = Arc::make_mut(&mut self.segments);
        let Some((slot, segment)) = segments.take_oldest() else { return };
        let mut rest = segment.as_slice();
        while let Some((name, length, more)) = head(rest) {
            let at = segment.len() - rest.len();
            let Some(leaf) = more.get(..length) else { return };
            rest = rest.get(size(length)..).unwrap_or_default();
            if self.place(name as usize) == Position::new(slot, at) {
                let place = Arc::make_mut(&mut self.segments).append(name, leaf);
                self.put(name as usize, place);
            }
        }
        Arc::make_mut(&mut self.segments).free.push(slot);
    }
}

impl Segments {
    fn read(&self, place: Position) -> &[u8] {
        let segment = self.slots.get(place.slot());
        let record = segment.and_then(|segment| segment.get(place.at()..));
        let leaf = record.and_then(head).and_then(|(_, length, leaf)| leaf.get(..length));
        leaf.unwrap_or_default()
    }

    /// Returns the memory that is allocated for all segments, in bytes.
    fn allocated_bytes(&self) -> usize {
        self.order.len() * SEGMENT_BYTES
    }

    fn append(&mut self, name: u32, leaf: &[u8]) -> Position {
        let fits = |slot: &u32| {
            let segment = self.slots.get(*slot as usize);
            segment.is_some_and(|segment| segment.len() + size(leaf.len()) <= SEGMENT_BYTES)
        };
        let slot = match self.order.back().copied().filter(fits) {
            Some(slot) => slot,
            None => self.start_segment(),
        };
        let Some(segment) = self.slots.get_mut(slot as usize) else { return NOWHERE };
        if Arc::get_mut(segment).is_none() {
            // A reader shares the segment, so it is copied, with the capacity of a full segment.
            let mut copy = Vec::with_capacity(SEGMENT_BYTES);
            copy.extend_from_slice(segment);
            *segment = Arc::new(copy);
        }
        let segment = Arc::make_mut(segment);
        let Ok(length) = u32::try_from(leaf.len()) else { return NOWHERE };
        let at = segment.len();
        segment.extend_from_slice(&name.to_le_bytes());
        segment.extend_from_slice(&length.to_le_bytes());
        segment.extend_from_slice(leaf);
        segment.resize(at + size(leaf.len()), 0);
        Position::new(slot, at)
    }

    fn start_segment(&mut self) -> u32 {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Arc::default());
            u32::try_from(self.slots.len() - 1).unwrap_or(u32::MAX)
        });
        if let Some(place) = self.slots.get_mut(slot as usize) {
            *place = Arc::new(Vec::with_capacity(SEGMENT_BYTES));
        }
        self.order.push_back(slot);
        slot
    }

    fn take_oldest(&mut self) -> Option<(u32, Arc<Vec<u8>>)> {
        let slot = self.order.pop_front()?;
        let segment = std::mem::take(self.slots.get_mut(slot as usize)?);
        Some((slot, segment))
    }
}

/// Returns the bytes that a leaf of `length` bytes occupies in a segment, with its header and
/// padding.
fn size(length: usize) -> usize {
    if length == 0 { 0 } else { (HEAD_BYTES + length).next_multiple_of(ALIGN) }
}

/// Parses the header of the first record. Returns the leaf's number, its length, and the bytes
/// after the header.
fn head(records: &[u8]) -> Option<(u32, usize, &[u8])> {
    let (name, rest) = records.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    Some((u32::from_le_bytes(*name), u32::from_le_bytes(*length) as usize, rest))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::mix;

    fn number(of: u64) -> usize {
        usize::try_from(mix(of % 700)).unwrap_or(0) % LEAF_COUNT
    }

    fn content(leaves: &Leaves) -> BTreeMap<usize, Vec<u8>> {
        leaves.iter().map(|(number, leaf)| (number, leaf.to_vec())).collect()
    }

    #[test]
    fn it_behaves_as_a_map_and_a_clone_stays_as_it_was_while_segments_come_and_go() {
        let mut leaves = Leaves::default();
        let mut model: BTreeMap<usize, Vec<u8>> = BTreeMap::new();
        let mut past = Vec::new();
        for n in 0..30_000_u64 {
            let at = number(mix(n));
            let length = usize::try_from(mix(n + 1) % 4000).unwrap();
            let leaf = vec![n.to_le_bytes()[0]; length];
            leaves.set(at, &leaf);
            match leaf.is_empty() {
                true => model.remove(&at),
                false => model.insert(at, leaf),
            };
            if n % 3000 == 0 {
                past.push((leaves.clone(), model.clone()));
            }
            assert_eq!(leaves.get(at), model.get(&at).map_or(&[][..], Vec::as_slice));
        }
        let used: usize = model.values().map(|leaf| size(leaf.len())).sum();
        assert_eq!(leaves.used, used);
        assert!(leaves.segments.allocated_bytes() <= used + used / 2 + SLACK_BYTES);
        assert!(leaves.segments.slots.len() < 20, "slots are used again");
        past.push((leaves, model));
        for (leaves, model) in past {
            assert_eq!(content(&leaves), model);
        }
    }

    #[test]
    fn what_was_never_set_is_empty_and_an_emptied_table_takes_no_room() {
        let mut leaves = Leaves::default();
        assert!(leaves.get(5).is_empty() && leaves.iter().next().is_none());
        (0..5000).for_each(|n| leaves.set(n, &[1; 2000]));
        (0..5000).for_each(|n| leaves.set(n, &[]));
        assert!(leaves.iter().next().is_none());
        assert_eq!(leaves.used, 0);
        leaves.set(5, b"x");
        assert!(leaves.segments.allocated_bytes() <= SLACK_BYTES);
        assert_eq!(content(&leaves), BTreeMap::from([(5, b"x".to_vec())]));
    }
}
