//! Digests of the records that two hosts share, by which they find differences. Pure.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{EntryId, Ownership};

/// Messages are grouped by the minute of the hour in which they arrived. So a digest is small,
/// and new mail changes only one part of it.
const BUCKETS: u64 = 60;
const MINUTE_US: u64 = 60_000_000;

/// For each bucket, the sum of the checksums of its records. Sums of 0 are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(BTreeMap<u64, u32>);

impl Digest {
    /// The digest of the records that only one of two hosts has.
    #[must_use]
    pub fn difference(mut self, other: &Self) -> Self {
        other.0.iter().for_each(|(bucket, sum)| self.add(*bucket, sum.wrapping_neg()));
        self
    }

    /// The buckets that are the same in both digests.
    #[must_use]
    pub fn intersection(mut self, other: &Self) -> Self {
        self.0.retain(|bucket, sum| other.0.get(bucket) == Some(sum));
        self
    }

    /// Whether there is no record.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether there is a record in the bucket of this message.
    pub fn may_contain(&self, id: EntryId) -> bool {
        self.0.contains_key(&bucket(id))
    }

    pub(super) fn add(&mut self, bucket: u64, checksum: u32) {
        match self.0.get(&bucket).unwrap_or(&0).wrapping_add(checksum) {
            0 => self.0.remove(&bucket),
            sum => self.0.insert(bucket, sum),
        };
    }
}

pub(super) fn bucket(id: EntryId) -> u64 {
    id.micros() / MINUTE_US % BUCKETS
}

/// The checksum of a record. `is_open`: for each recipient, whether it has no outcome.
pub(super) fn checksum(
    id: EntryId,
    ownership: Ownership,
    is_open: impl Iterator<Item = bool>,
) -> u32 {
    let mut bytes = Vec::with_capacity(32);
    bytes.extend(id.micros().to_le_bytes());
    ownership.encode(&mut bytes);
    bytes.extend(is_open.map(u8::from));
    crc32fast::hash(&bytes)
}
