//! Shares the budget of kept mail among customers (max-min fairness).

use std::cmp::Reverse;

use super::KeptRecipient;

/// When the budget is exceeded, the budget divided by this number is freed, so that mail is evicted
/// in batches that share a sync.
const FREED_FRACTION: u64 = 16;

/// Kept mail of one kind may use at most the free disk space divided by this number, so that it
/// gives way to queued mail.
const FREE_SPACE_DIVISOR: u64 = 4;
/// Failed mail leaves the budget divided by this number to the quarantine. Most of it is junk, which
/// would otherwise fill the whole budget.
const QUARANTINE_DIVISOR: u64 = 4;

/// The priority of a kept message when the budget is full, the highest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum KeepPriority {
    /// The message fits into its customer's equal part of half the budget. No other customer can
    /// displace it, which matters to a new customer, none of whose addresses has worked yet.
    Reserved,
    /// The recipient's address has worked before.
    Known,
    /// The recipient's address has never worked, so the message is probably junk.
    Unknown,
}

/// The bytes that are charged for each kind of kept mail.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Usage {
    failed: u64,
    quarantined: u64,
}

impl Usage {
    /// Adds the bytes of `row`, or subtracts them, as `change` determines.
    pub(crate) fn count(&mut self, row: &KeptRecipient, change: fn(u64, u64) -> u64) {
        let sum =
            if row.quarantined().is_some() { &mut self.quarantined } else { &mut self.failed };
        *sum = change(*sum, row.bytes);
    }
}

/// Returns the recipients that must be evicted so that the others fit into `budget` bytes, on a disk
/// with `free` bytes. The quarantine gets only what failed mail leaves. `used` is the sum of `kept`,
/// which is not read while it fits.
pub(crate) fn select_evictions<'a>(
    kept: impl Iterator<Item = &'a KeptRecipient>,
    used: Usage,
    budget: u64,
    free: u64,
) -> Vec<&'a KeptRecipient> {
    // The space of the quarantine counts as free for failed mail, so that it displaces none.
    let usable = free.saturating_add(used.quarantined) / FREE_SPACE_DIVISOR;
    let for_failed = (budget - budget / QUARANTINE_DIVISOR).min(usable);
    let for_quarantine = (budget - used.failed.min(for_failed)).min(free / FREE_SPACE_DIVISOR);
    if used.failed <= for_failed && used.quarantined <= for_quarantine {
        return Vec::new();
    }
    let (quarantined, failed): (Vec<_>, Vec<_>) = kept.partition(|row| row.quarantined().is_some());
    [evict(failed, for_failed), evict(quarantined, for_quarantine)].concat()
}

/// Selects the evictions among mail of one kind. At equal priority, the customer who uses most loses
/// its oldest mail.
pub(super) fn evict(mut kept: Vec<&KeptRecipient>, budget: u64) -> Vec<&KeptRecipient> {
    if kept.iter().map(|row| row.bytes).sum::<u64>() <= budget {
        return Vec::new();
    }
    kept.sort_by_key(|row| (row.to.owner, row.to.is_unknown, Reverse((row.failed_at, row.id))));
    let customers = kept.chunk_by(|one, next| one.to.owner == next.to.owner);
    let reserved = budget / 2 / customers.clone().count() as u64;
    let mut ranked = Vec::with_capacity(kept.len());
    for rows in customers {
        let mut used = 0;
        for row in rows {
            used += row.bytes;
            let claim = match (used <= reserved, row.to.is_unknown) {
                (true, _) => KeepPriority::Reserved,
                (false, false) => KeepPriority::Known,
                (false, true) => KeepPriority::Unknown,
            };
            ranked.push(((claim, used), *row));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut room = budget - budget / FREED_FRACTION;
    let mut take_room = |bytes| room.checked_sub(bytes).map(|left| room = left).is_some();
    ranked.into_iter().map(|(_, row)| row).filter(|row| !take_room(row.bytes)).collect()
}
