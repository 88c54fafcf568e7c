//! Shares the budget of kept mail among customers (max-min fairness).

use std::cmp::Reverse;

use super::KeptRecipient;

/// A full budget is freed by this fraction, so that mail goes in batches, which share a sync.
const FREED_FRACTION: u64 = 16;

/// The claim of a message to the budget, the strongest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// The message fits into its customer's equal part of half the budget. No other customer can
    /// displace it, which matters to a new customer, none of whose addresses has worked yet.
    Reserved,
    /// The address has worked before.
    Known,
    /// The address has never worked, so the message is probably junk.
    Unknown,
}

/// The recipients that must go so that the others fit into `budget` bytes. Among equal claims, the
/// customer who uses most loses its oldest mail.
pub(crate) fn displaced(mut kept: Vec<&KeptRecipient>, budget: u64) -> Vec<&KeptRecipient> {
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
                (true, _) => Claim::Reserved,
                (false, false) => Claim::Known,
                (false, true) => Claim::Unknown,
            };
            ranked.push(((claim, used), *row));
        }
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    let mut room = budget - budget / FREED_FRACTION;
    let mut take_room = |bytes| room.checked_sub(bytes).map(|left| room = left).is_some();
    ranked.into_iter().map(|(_, row)| row).filter(|row| !take_room(row.bytes)).collect()
}
