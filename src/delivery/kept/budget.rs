//! Decides which kept mail is evicted when a host has more than its budget.
//!
//! The customer who uses most loses first (max-min fairness), and loses what matters least to it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use mxfleet_spool::EntryId;
use mxfleet_util::UnixTime;

use super::KeptRecipient;

/// The budget is at most the size of the disk divided by this number. The copies of other hosts'
/// kept mail take about as much again.
const DISK_DIVISOR: u64 = 8;

/// When the budget is exceeded, the budget divided by this number is freed, so that mail is evicted
/// in batches that share a sync.
const FREED_FRACTION: u64 = 16;

/// A message of up to the budget divided by this number, 2 MiB by default, does not count against
/// itself. Otherwise a customer's only invoice would give way to everybody else's smaller spam.
const ORDINARY_DIVISOR: u64 = 256;

/// What the eviction of a message costs its recipient, the least first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Loss {
    Quarantined,
    /// The server has rejected an address that has never worked.
    Junk,
    /// The sender knows, and can send the message again.
    Bounced,
    /// The sender was told nothing, but the address may not exist.
    Unconfirmed,
    /// The sender believes that the message has arrived.
    Silent,
}

impl Loss {
    fn of(row: &KeptRecipient) -> Self {
        match (row.to.is_unknown, row.to.has_bounced) {
            _ if row.quarantined().is_some() => Self::Quarantined,
            (true, _) if !row.has_expired() => Self::Junk,
            (_, true) => Self::Bounced,
            (true, false) => Self::Unconfirmed,
            (false, false) => Self::Silent,
        }
    }
}

/// Returns how much kept mail a host may have on a disk of `disk_bytes`. The free space plays no
/// part, because it can vanish for a moment, and eviction is forever.
pub(crate) fn budget(kept_bytes_max: u64, disk_bytes: u64) -> u64 {
    kept_bytes_max.min(disk_bytes / DISK_DIVISOR)
}

/// Returns the messages that must be evicted so that the rest of `kept` fits into `budget` bytes.
///
/// Only a whole message frees space. So one that still waits for a recipient stays, and one with
/// several recipients has the best claim that any of them has.
pub(crate) fn select_evictions<'a>(
    kept: impl Iterator<Item = &'a KeptRecipient>,
    budget: u64,
) -> Vec<EntryId> {
    let worth = |row: &KeptRecipient| -> Reverse<(Loss, UnixTime, EntryId)> {
        Reverse((Loss::of(row), row.failed_at, row.id))
    };
    let mut rows = Vec::from_iter(kept.filter(|row| row.bytes > 0));
    rows.sort_by_key(|row| (row.to.owner, worth(row)));

    // The claim of a message is the space that its customer uses for mail that matters more.
    let mut messages = BTreeMap::new();
    for of_customer in rows.chunk_by(|one, next| one.to.owner == next.to.owner) {
        let mut used = 0;
        for row in of_customer {
            let claim = (used + row.bytes.saturating_sub(budget / ORDINARY_DIVISOR), worth(row));
            let (best, bytes) = messages.entry(row.id).or_insert((claim, 0));
            (*best, *bytes) = (claim.min(*best), *bytes + row.bytes);
            used += row.bytes;
        }
    }
    let mut ranked = Vec::from_iter(messages);
    ranked.sort_by_key(|(_, (claim, _))| *claim);

    let mut room = budget - budget / FREED_FRACTION;
    let mut take_room = |bytes| room.checked_sub(bytes).map(|left| room = left).is_some();
    ranked.into_iter().filter(|(_, (_, bytes))| !take_room(*bytes)).map(|(id, _)| id).collect()
}
