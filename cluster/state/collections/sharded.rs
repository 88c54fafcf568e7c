//! A map for millions of rows that is cheap to clone and to change.
//!
//! Readers hold a clone while the next batch is applied to another. A change copies two small nodes
//! and one leaf of about a hundred rows; the rest is shared. There are 64 branches of 128 leaves,
//! chosen by the key's hash, and a leaf is sorted by hash. Hashes are evenly distributed, so a
//! lookup estimates the position in the leaf and is off by a few rows.
//!
//! Rows are stored in the leaf itself, so that a lookup waits for memory once. They are copied with
//! the leaf and must be small and cheap to clone: use `Arc` for large keys and values.
//!
//! **Invariant:** no iterator returns rows in the order of hashes.

use std::borrow::Borrow;
use std::io;
use std::sync::Arc;

use compact_str::CompactString;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::parts::{Reader, Writer};
use crate::table::Table;

const BRANCH_BITS: u32 = 6;
const LEAF_BITS: u32 = 7;
const REST_BITS: u32 = 64 - BRANCH_BITS - LEAF_BITS;

/// A key of a [`Sharded`] map.
pub(crate) trait ShardKey: Ord {
    /// Returns the hash of the key, which must be the same on every node and in every version.
    fn shard_hash(&self, seed: u64) -> u64;
}

impl ShardKey for str {
    fn shard_hash(&self, seed: u64) -> u64 {
        hash(seed, self.as_bytes())
    }
}

impl ShardKey for Arc<str> {
    fn shard_hash(&self, seed: u64) -> u64 {
        str::shard_hash(self, seed)
    }
}

impl ShardKey for CompactString {
    fn shard_hash(&self, seed: u64) -> u64 {
        str::shard_hash(self, seed)
    }
}

/// A `u64` key must already be a hash, and is used unchanged.
impl ShardKey for u64 {
    fn shard_hash(&self, _seed: u64) -> u64 {
        *self
    }
}

impl ShardKey for u128 {
    #[expect(clippy::cast_possible_truncation, reason = "both halves are used")]
    fn shard_hash(&self, _seed: u64) -> u64 {
        mix((*self as u64) ^ ((*self >> 64) as u64).rotate_left(23))
    }
}

/// Applies the finalizer of splitmix64, in which every input bit changes about half of the output
/// bits.
pub fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// Hashes `bytes`, keyed by `seed`. The result is the same on every node and in every version.
#[expect(clippy::cast_possible_truncation, reason = "both halves of the product are used")]
pub(crate) fn hash(seed: u64, bytes: &[u8]) -> u64 {
    let key = u128::from(seed.rotate_left(32) | 0x9e37_79b9_7f4a_7c15);
    let fold = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * key;
        (product as u64) ^ (product >> 64) as u64
    };
    let (words, rest) = bytes.as_chunks::<8>();
    let hash = words.iter().fold(seed, |hash, word| fold(hash, u64::from_le_bytes(*word)));
    let last = match bytes.last_chunk::<8>() {
        Some(last) => u64::from_le_bytes(*last), // some bytes a second time, which is harmless
        None => rest.iter().fold(0, |word, byte| (word << 8) | u64::from(*byte)),
    };
    mix(fold(hash, last) ^ bytes.len() as u64)
}

/// One row: its key, the log index of its last change, and its value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct VersionedRow<K, V> {
    pub(crate) key: K,
    pub(crate) version: u64,
    pub(crate) value: V,
}

type Slot<K, V> = (u64, VersionedRow<K, V>);
type Leaf<K, V> = Arc<[Slot<K, V>]>;
type Branch<K, V> = Arc<Vec<Leaf<K, V>>>;

/// A copy-on-write hash map for millions of rows, whose clones share all unchanged leaves.
#[derive(Debug)]
pub(crate) struct Sharded<K, V> {
    root: Arc<Vec<Branch<K, V>>>,
    len: usize,
    seed: u64,
}

impl<K, V> Clone for Sharded<K, V> {
    fn clone(&self) -> Self {
        Self { root: Arc::clone(&self.root), len: self.len, seed: self.seed }
    }
}

impl<K, V> Default for Sharded<K, V> {
    fn default() -> Self {
        let leaf: Leaf<K, V> = Arc::new([]);
        let branch: Branch<K, V> = Arc::new(vec![leaf; 1 << LEAF_BITS]);
        Self { root: Arc::new(vec![branch; 1 << BRANCH_BITS]), len: 0, seed: 0 }
    }
}

impl<K: ShardKey + Clone, V: Clone> Sharded<K, V> {
    /// Creates an empty map for untrusted keys. An attacker who lacks the seed cannot crowd keys
    /// into one leaf, which each change would have to copy.
    pub(crate) fn seeded(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn seed(&self) -> u64 {
        self.seed
    }

    /// Returns whether one map is a clone of the other, and neither has changed since.
    pub(crate) fn is_clone_of(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.root, &other.root)
    }

    pub(crate) fn get<Q>(&self, key: &Q) -> Option<&VersionedRow<K, V>>
    where
        K: Borrow<Q>,
        Q: ShardKey + ?Sized,
    {
        let hash = key.shard_hash(self.seed);
        let (branch, leaf) = branch_and_leaf(hash);
        let leaf = self.root.get(branch)?.get(leaf)?;
        let at = find(leaf, hash, key).ok()?;
        leaf.get(at).map(|(_, row)| row)
    }

    /// Inserts a row, and returns the row that it replaces.
    pub(crate) fn put(&mut self, key: K, version: u64, value: V) -> Option<VersionedRow<K, V>> {
        let hash = key.shard_hash(self.seed);
        let leaf = self.leaf_mut(hash)?;
        let found = find::<K, V, K>(leaf, hash, &key);
        let slot = (hash, VersionedRow { key, version, value });
        match found {
            Ok(at) => Arc::make_mut(leaf).get_mut(at).map(|old| std::mem::replace(old, slot).1),
            Err(at) => {
                let (before, after) = leaf.split_at_checked(at)?;
                let slots = before.iter().cloned().chain([slot]).chain(after.iter().cloned());
                *leaf = slots.collect();
                self.len += 1;
                None
            }
        }
    }

    pub(crate) fn remove<Q>(&mut self, key: &Q) -> Option<VersionedRow<K, V>>
    where
        K: Borrow<Q>,
        Q: ShardKey + ?Sized,
    {
        self.get(key)?; // nothing is copied for a row that is not there
        let hash = key.shard_hash(self.seed);
        let leaf = self.leaf_mut(hash)?;
        let at = find(leaf, hash, key).ok()?;
        let (_, row) = leaf.get(at)?.clone();
        let (before, after) = (leaf.get(..at)?, leaf.get(at + 1..)?);
        *leaf = before.iter().chain(after).cloned().collect();
        self.len -= 1;
        Some(row)
    }

    /// Changes a row's value in place, keeping its version. Returns whether the row exists.
    pub(crate) fn change<Q>(&mut self, key: &Q, change: impl FnOnce(&mut V)) -> bool
    where
        K: Borrow<Q>,
        Q: ShardKey + ?Sized,
    {
        let hash = key.shard_hash(self.seed);
        let Some(leaf) = self.leaf_mut(hash) else { return false };
        let found = find(leaf, hash, key).ok();
        let found = found.and_then(|at| Arc::make_mut(leaf).get_mut(at));
        let Some((_, row)) = found else { return false };
        change(&mut row.value);
        true
    }

    /// Returns all rows in order of key. Each call sorts them, so use it only for listings and
    /// snapshots.
    pub(crate) fn sorted(&self) -> Vec<&VersionedRow<K, V>> {
        let mut rows = Vec::with_capacity(self.len);
        for branch in self.root.iter() {
            if rows.len() == self.len {
                break; // the other leaves are empty
            }
            for leaf in branch.iter().filter(|leaf| !leaf.is_empty()) {
                rows.extend(leaf.iter().map(|slot| &slot.1));
            }
        }
        rows.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        rows
    }

    /// Returns the first `count` rows that `is_wanted` accepts, in order of key. Only the returned
    /// rows are sorted.
    pub(crate) fn first(
        &self,
        count: usize,
        is_wanted: impl Fn(&VersionedRow<K, V>) -> bool,
    ) -> Vec<&VersionedRow<K, V>> {
        let slots = self.root.iter().flat_map(|branch| branch.iter()).flat_map(|leaf| leaf.iter());
        let mut rows: Vec<_> = slots.map(|slot| &slot.1).filter(|row| is_wanted(row)).collect();
        if count < rows.len() {
            rows.select_nth_unstable_by(count, |a, b| a.key.cmp(&b.key));
            rows.truncate(count);
        }
        rows.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        rows
    }

    /// Returns the number of rows in the largest leaf.
    #[cfg(test)]
    pub(crate) fn leaf_rows_max(&self) -> usize {
        self.root.iter().flat_map(|b| b.iter()).map(|leaf| leaf.len()).max().unwrap_or(0)
    }

    fn leaf_mut(&mut self, hash: u64) -> Option<&mut Leaf<K, V>> {
        let (branch, leaf) = branch_and_leaf(hash);
        let branch = Arc::make_mut(&mut self.root).get_mut(branch)?;
        Arc::make_mut(branch).get_mut(leaf)
    }
}

fn branch_and_leaf(hash: u64) -> (usize, usize) {
    let branch = hash >> (64 - BRANCH_BITS);
    let leaf = (hash >> REST_BITS) & ((1 << LEAF_BITS) - 1);
    (branch as usize, leaf as usize)
}

/// Returns the position of `key` in a leaf, or `Err` with the position at which to insert it.
fn find<K, V, Q>(leaf: &[Slot<K, V>], hash: u64, key: &Q) -> Result<usize, usize>
where
    K: Borrow<Q>,
    Q: Ord + ?Sized,
{
    let rest = u128::from(hash & ((1 << REST_BITS) - 1));
    let mut at = ((rest * leaf.len() as u128) >> REST_BITS) as usize;
    while leaf.get(at).is_some_and(|slot| slot.0 < hash) {
        at += 1;
    }
    while at > 0 && leaf.get(at - 1).is_some_and(|slot| slot.0 >= hash) {
        at -= 1;
    }
    while let Some((found, row)) = leaf.get(at)
        && *found == hash
    {
        match row.key.borrow().cmp(key) {
            std::cmp::Ordering::Less => at += 1,
            std::cmp::Ordering::Equal => return Ok(at),
            std::cmp::Ordering::Greater => return Err(at),
        }
    }
    Err(at)
}

impl<K, V> Table for Sharded<K, V>
where
    K: ShardKey + Clone + Serialize + DeserializeOwned,
    V: Clone + Serialize + DeserializeOwned,
{
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(self.sorted())
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|VersionedRow { key, version, value }| drop(self.put(key, version, value)))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_map_behaves_like_an_ordered_map_and_clones_do_not_change(
            steps in proptest::collection::vec((0_u128..60, any::<Option<u8>>()), 1..120)
        ) {
            let mut model = BTreeMap::new();
            let mut map = Sharded::<u128, u8>::default();
            let mut past = Vec::new();
            for (key, value) in steps {
                past.push((map.clone(), model.clone()));
                match value {
                    Some(value) => {
                        let old = map.put(key, 1, value).map(|row| row.value);
                        prop_assert_eq!(old, model.insert(key, value));
                    }
                    None => {
                        let old = map.remove(&key).map(|row| row.value);
                        prop_assert_eq!(old, model.remove(&key));
                        let next = model.get_mut(&(key + 1)).map(|value| *value = 7);
                        prop_assert_eq!(map.change(&(key + 1), |value| *value = 7), next.is_some());
                    }
                }
            }
            past.push((map, model));
            for (map, model) in past {
                let rows: Vec<_> = map.sorted().iter().map(|r| (r.key, r.value)).collect();
                prop_assert_eq!(rows, model.iter().map(|(k, v)| (*k, *v)).collect::<Vec<_>>());
                prop_assert_eq!(map.len, model.len());
                for key in 0..60 {
                    prop_assert_eq!(map.get(&key).map(|r| r.value), model.get(&key).copied());
                }
            }
        }
    }

    #[test]
    fn many_names_are_all_found() {
        let mut map = Sharded::<CompactString, usize>::default();
        for n in 0..50_000 {
            map.put(format!("d{n}.example").into(), 0, n);
        }
        for n in 0..50_000 {
            assert_eq!(map.get(format!("d{n}.example").as_str()).map(|row| row.value), Some(n));
        }
        assert!(map.get("d50000.example").is_none());
    }
}
