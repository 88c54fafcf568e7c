//! Digests of the message records that two hosts share, which anti-entropy compares to find
//! differences.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::merge::Progress;
use super::{EntryId, Ownership};

/// The number of buckets in a digest: messages are grouped by the minute of the hour in which they
/// arrived. So a digest is small, and new mail changes only one bucket.
const BUCKETS: u64 = 60;
const MINUTE_US: u64 = 60_000_000;

/// A summary of message records: for each bucket, the sum of their checksums. Sums of 0 are left
/// out.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest(BTreeMap<u64, u32>);

impl Digest {
    /// Subtracts `other`, leaving the digest of the records that only one of the two hosts has.
    #[must_use]
    pub fn difference(mut self, other: &Self) -> Self {
        other.0.iter().for_each(|(bucket, sum)| self.add(*bucket, sum.wrapping_neg()));
        self
    }

    /// Keeps only the buckets that have the same sum in both digests.
    #[must_use]
    pub fn intersection(mut self, other: &Self) -> Self {
        self.0.retain(|bucket, sum| other.0.get(bucket) == Some(sum));
        self
    }

    /// Returns whether the digest covers no record.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the digest has any record in the bucket of message `id`.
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

/// Returns the checksum of a message record, with the `progress` of each recipient.
pub(super) fn checksum(
    id: EntryId,
    ownership: Ownership,
    progress: impl Iterator<Item = Progress>,
) -> u32 {
    let mut bytes = Vec::with_capacity(32);
    bytes.extend(id.micros().to_le_bytes());
    ownership.encode(&mut bytes);
    bytes.extend(progress.map(|progress| match progress {
        Progress::Done => 0_u8,
        Progress::Waiting => 1,
        Progress::Kept => 2,
    }));
    crc32fast::hash(&bytes)
}
