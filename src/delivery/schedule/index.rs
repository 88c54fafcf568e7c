//! A hash table that finds jobs by message and destination. It contains only slots: the keys are in
//! the slab, and another copy would need more memory than the job.

use std::hash::{DefaultHasher, Hash, Hasher as _};

use hashbrown::HashTable;

use super::job::Slab;

/// The table shrinks when it has room for this many times its jobs, as after a large backlog.
const SPARE_FACTOR_MAX: usize = 8;

/// The slots of all jobs, by the hash of their message and destination.
#[derive(Debug, Default)]
pub(super) struct Index(HashTable<u32>);

impl Index {
    pub(super) fn find<K: Eq + Hash>(
        &self,
        slab: &Slab<K>,
        id: &K,
        destination: u32,
    ) -> Option<u32> {
        let is_wanted =
            |slot: &u32| slab[*slot].id == *id && slab[*slot].destination == destination;
        self.0.find(hash(id, destination), is_wanted).copied()
    }

    /// Adds the job in `slot`, which must not be in the table yet.
    pub(super) fn insert<K: Hash>(&mut self, slab: &Slab<K>, slot: u32) {
        self.0.insert_unique(hash_of_job(slab, slot), slot, |slot| hash_of_job(slab, *slot));
    }

    /// Removes the job in `slot`, which must still be in the slab.
    pub(super) fn remove<K: Hash>(&mut self, slab: &Slab<K>, slot: u32) {
        if let Ok(entry) = self.0.find_entry(hash_of_job(slab, slot), |other| *other == slot) {
            entry.remove();
        }
        if self.0.len() * SPARE_FACTOR_MAX < self.0.capacity() {
            self.0.shrink_to(2 * self.0.len(), |slot| hash_of_job(slab, *slot));
        }
    }

    #[cfg(test)]
    pub(super) fn bytes(&self) -> usize {
        self.0.allocation_size()
    }
}

fn hash_of_job<K: Hash>(slab: &Slab<K>, slot: u32) -> u64 {
    hash(&slab[slot].id, slab[slot].destination)
}

fn hash(id: &impl Hash, destination: u32) -> u64 {
    let mut hasher = DefaultHasher::new();
    (id, destination).hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use super::super::job::Recipients;
    use super::super::time::ScheduleTime;
    use super::*;

    #[test]
    fn jobs_are_found_until_they_are_removed() {
        let mut slab = Slab::new();
        let mut index = Index::default();
        let mut slots = Vec::new();
        for id in 0..2000_u32 {
            let slot = slab.insert(id / 2, id % 2, Recipients::One(0), 0, ScheduleTime::EPOCH);
            index.insert(&slab, slot);
            slots.push(slot);
        }
        for slot in slots.iter().filter(|slot| *slot % 3 == 0) {
            index.remove(&slab, *slot);
        }
        for (id, slot) in (0..2000).zip(&slots) {
            let found = (slot % 3 != 0).then_some(*slot);
            assert_eq!(index.find(&slab, &(id / 2), id % 2), found, "{id}");
        }
        for slot in slots.iter().filter(|slot| *slot % 3 != 0) {
            index.remove(&slab, *slot);
        }
        assert_eq!(index.bytes(), 0);
    }
}
