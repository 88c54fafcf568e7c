//! A binary heap of job slots. Each job stores its position, so that any job can be removed.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;

use super::job::{Lane, LanePosition, Slab};
use super::time::ScheduleTime;

/// The order of a heap, which also selects the position that a job stores for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    /// The heap holds one lane. `Waiting` is ordered by due time, the other lanes by
    /// turn, and ties by ID.
    Lane(Lane),
    /// The heap holds all jobs of a destination that may expire, ordered by ID and thus by age.
    Age,
}

/// A min-heap of jobs, which are identified by their slots in the slab.
#[derive(Debug)]
pub(super) struct Heap {
    order: Order,
    slots: Vec<u32>,
}

impl Heap {
    pub(super) fn new(order: Order) -> Self {
        Self { order, slots: Vec::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Returns the slot of the first job, without removing it.
    pub(super) fn peek(&self) -> Option<u32> {
        self.slots.first().copied()
    }

    /// Returns the slots of the first `count` jobs, in order.
    pub(super) fn first<K: Ord>(&self, slab: &Slab<K>, count: usize) -> Vec<u32> {
        let entry = |at: usize| Some(Reverse((self.key(slab, *self.slots.get(at)?), at)));
        let mut candidates: BinaryHeap<_> = entry(0).into_iter().collect();
        let next = || {
            let Reverse((_, at)) = candidates.pop()?;
            candidates.extend([2 * at + 1, 2 * at + 2].into_iter().filter_map(entry));
            Some(self.slots[at])
        };
        std::iter::from_fn(next).take(count).collect()
    }

    /// Returns the slots of all jobs, in arbitrary order.
    pub(super) fn iter(&self) -> impl Iterator<Item = u32> + '_ {
        self.slots.iter().copied()
    }

    pub(super) fn push<K: Ord>(&mut self, slab: &mut Slab<K>, slot: u32) {
        self.slots.push(slot);
        self.sift_up(slab, self.slots.len() - 1);
    }

    pub(super) fn remove<K: Ord>(&mut self, slab: &mut Slab<K>, slot: u32) {
        let at = match self.order {
            Order::Lane(_) => slab[slot].place.position(),
            Order::Age => slab[slot].age_position,
        } as usize;
        debug_assert_eq!(self.slots.get(at), Some(&slot), "the stored position is right");
        self.slots.swap_remove(at);
        if at < self.slots.len() {
            self.sift_down(slab, at);
            self.sift_up(slab, at);
        } else if self.slots.is_empty() {
            self.slots = Vec::new();
        }
    }

    fn sift_up<K: Ord>(&mut self, slab: &mut Slab<K>, mut at: usize) {
        while at > 0 {
            let parent = (at - 1) / 2;
            if self.compare(slab, at, parent) != Ordering::Less {
                break;
            }
            self.slots.swap(at, parent);
            self.store_position(slab, at);
            at = parent;
        }
        self.store_position(slab, at);
    }

    fn sift_down<K: Ord>(&mut self, slab: &mut Slab<K>, mut at: usize) {
        loop {
            let left = 2 * at + 1;
            if left >= self.slots.len() {
                break;
            }
            let right = left + 1;
            let right_is_less =
                right < self.slots.len() && self.compare(slab, right, left) == Ordering::Less;
            let child = if right_is_less { right } else { left };
            if self.compare(slab, child, at) != Ordering::Less {
                break;
            }
            self.slots.swap(at, child);
            self.store_position(slab, at);
            at = child;
        }
        self.store_position(slab, at);
    }

    fn compare<K: Ord>(&self, slab: &Slab<K>, a: usize, b: usize) -> Ordering {
        self.key(slab, self.slots[a]).cmp(&self.key(slab, self.slots[b]))
    }

    fn key<'a, K>(&self, slab: &'a Slab<K>, slot: u32) -> (ScheduleTime, u32, &'a K) {
        let job = &slab[slot];
        match self.order {
            Order::Lane(Lane::Waiting) => (job.due_at, 0, &job.id),
            Order::Lane(_) => (ScheduleTime::EPOCH, job.turn.number(), &job.id),
            Order::Age => (ScheduleTime::EPOCH, 0, &job.id),
        }
    }

    /// Stores the heap position `at` in the job that is at this position.
    #[expect(clippy::cast_possible_truncation, reason = "a heap has no more entries than the slab")]
    fn store_position<K>(&self, slab: &mut Slab<K>, at: usize) {
        let job = &mut slab[self.slots[at]];
        match self.order {
            Order::Lane(lane) => job.place = LanePosition::new(lane, at as u32),
            Order::Age => job.age_position = at as u32,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::job::Recipients;
    use super::*;

    /// Numbers that look random and are the same at each run.
    fn numbers(count: u64) -> impl Iterator<Item = u64> {
        (0..count).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29) % 1000)
    }

    #[test]
    fn a_heap_stays_sorted_after_removals() {
        let mut slab = Slab::new();
        let mut heap = Heap::new(Order::Lane(Lane::Waiting));
        let slots: Vec<u32> = numbers(500)
            .enumerate()
            .map(|(id, due_at)| {
                slab.insert(id, 0, Recipients::One(0), 0, ScheduleTime::from_ms(due_at))
            })
            .collect();
        for slot in &slots {
            heap.push(&mut slab, *slot);
        }
        for slot in slots.iter().step_by(3) {
            heap.remove(&mut slab, *slot);
        }
        let (mut last, mut first) = (ScheduleTime::EPOCH, heap.first(&slab, 50).into_iter());
        assert_eq!(first.len(), 50);
        while let Some(slot) = heap.peek() {
            assert!(first.next().is_none_or(|first| first == slot));
            heap.remove(&mut slab, slot);
            assert!(slab[slot].due_at >= last);
            last = slab[slot].due_at;
        }
    }
}
