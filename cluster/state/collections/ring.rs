//! A buffer of the newest items, cheap to clone and to add to.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::parts::{Reader, Writer};
use crate::table::Table;

const CHUNK_ITEMS: usize = 128;

/// A ring buffer that keeps at least the newest `MAX` items, and drops the oldest in chunks.
#[derive(Debug, Clone)]
pub(crate) struct Ring<T, const MAX: usize> {
    chunks: VecDeque<Arc<Vec<T>>>,
}

impl<T, const MAX: usize> Default for Ring<T, MAX> {
    fn default() -> Self {
        Self { chunks: VecDeque::new() }
    }
}

impl<T: Clone, const MAX: usize> Ring<T, MAX> {
    /// Appends an item, and returns the oldest chunk if that was dropped to make room.
    pub(crate) fn push(&mut self, item: T) -> Option<Arc<Vec<T>>> {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_ITEMS => Arc::make_mut(last).push(item),
            _ => self.chunks.push_back(Arc::new(vec![item])),
        }
        let full = self.chunks.len() > MAX.div_ceil(CHUNK_ITEMS) + 1;
        if full { self.chunks.pop_front() } else { None }
    }

    /// Returns the items, oldest first.
    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// Removes the items for which `matches` is true, and returns their number.
    pub(crate) fn remove(&mut self, matches: impl Fn(&T) -> bool) -> usize {
        let mut removed = 0;
        for chunk in self.chunks.iter_mut().filter(|chunk| chunk.iter().any(&matches)) {
            let before = chunk.len();
            Arc::make_mut(chunk).retain(|item| !matches(item));
            removed += before - chunk.len();
        }
        self.chunks.retain(|chunk| !chunk.is_empty());
        removed
    }

    /// Returns the items in their chunks. A ring that is restored from the same chunks drops the
    /// same items at the same time.
    pub(crate) fn chunks(&self) -> impl Iterator<Item = &Arc<Vec<T>>> {
        self.chunks.iter()
    }

    /// Appends a chunk that [`Self::chunks`] has returned, to restore a ring.
    pub(crate) fn push_chunk(&mut self, chunk: Vec<T>) {
        self.chunks.push_back(Arc::new(chunk));
    }
}

impl<T: Clone + Serialize + DeserializeOwned, const MAX: usize> Table for Ring<T, MAX> {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(self.chunks())
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|chunk| self.push_chunk(chunk))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_items_are_kept_and_dropped_ones_returned() {
        let mut ring = Ring::<usize, 1000>::default();
        let mut gone = Vec::new();
        for n in 0..5000 {
            gone.extend(ring.push(n).iter().flat_map(|chunk| chunk.to_vec()));
        }
        let kept: Vec<_> = ring.iter().copied().collect();
        assert!(kept.len() >= 1000 && kept.len() <= 1000 + 2 * CHUNK_ITEMS);
        gone.extend(kept);
        assert_eq!(gone, (0..5000).collect::<Vec<_>>());
    }

    #[test]
    fn removing_items_keeps_the_order_of_the_others() {
        let mut ring = Ring::<usize, 1000>::default();
        (0..600).for_each(|n| drop(ring.push(n)));
        assert_eq!(ring.remove(|n| *n < 300 || n % 2 == 0), 450);
        ring.push(600);
        let kept: Vec<_> = ring.iter().copied().collect();
        assert_eq!(kept, (300..600).filter(|n| n % 2 == 1).chain([600]).collect::<Vec<_>>());
        assert!(ring.chunks().all(|chunk| !chunk.is_empty()));
    }
}
