//! Sums over the entries of a spool.

use std::collections::{BTreeMap, HashMap};

use mxfleet_base::share::{Ledger, Party};
use mxfleet_state::HostId;

use super::digest::{self, Digest};
use super::entry::IndexEntry;
use super::{EntryId, Standing};

/// The space that each recipient reserves for the record of its result, which cannot be refused
/// later. That is the length of one with the longest reply that delivery records.
pub const RESULT_BYTES: u64 = 600;

/// Running sums over the spool's entries. [`Stats`](super::Stats) describes the counts.
#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) messages: u64,
    pub(super) copies: u64,
    pub(super) kept: u64,
    pub(super) quarantined: u64,
    pub(super) kept_copies: u64,
    /// The number of all copies that this host holds for each other host.
    pub(super) copies_of: BTreeMap<HostId, u64>,
    pub(super) recipients: u64,
    pub(super) bytes: u64,
    pub(super) held: u64,
    /// The disk space of the messages that this host delivers, by party.
    pub(super) queued: Ledger<Party>,
    /// The client that has caused each bounce to an outsider. That is not stored, so older bounces
    /// count only against the share of all bounces after a restart.
    pub(super) causes: HashMap<EntryId, Party>,
    /// The part of `queued` that those bounces take, by their cause.
    pub(super) caused: Ledger<Party>,
    /// The disk space of the copies of other hosts' queued messages, by party.
    pub(super) copied: Ledger<Party>,
    /// For each other host, the digest of the messages and copies that it shares with this host.
    pub(super) digests: BTreeMap<HostId, Digest>,
}

impl Totals {
    /// Adds an entry to the sums if `sign` is 1, or subtracts it if `sign` is -1. `node` is this
    /// host.
    pub(super) fn count(&mut self, node: HostId, id: EntryId, entry: &IndexEntry, sign: i32) {
        let add = |sum: &mut u64, value: u64| {
            *sum = sum.wrapping_add_signed(value.cast_signed() * i64::from(sign));
        };
        if let Some(partner) = entry.ownership().partner_of(node).filter(|_| entry.is_open()) {
            let checksum = digest::checksum(id, entry.ownership(), entry.progress());
            let digest = self.digests.entry(partner).or_default();
            digest.add(digest::bucket(id), checksum.wrapping_mul(sign.cast_unsigned()));
        }
        let is_copy = entry.hold(node).is_copy();
        if is_copy {
            add(self.copies_of.entry(entry.ownership().owner()).or_default(), 1);
        }
        match (entry.standing(), is_copy) {
            (Standing::Failed, false) => return add(&mut self.kept, 1),
            (Standing::Quarantined, false) => return add(&mut self.quarantined, 1),
            (Standing::Failed | Standing::Quarantined, true) => {
                return add(&mut self.kept_copies, 1);
            }
            (Standing::Waiting, true) => {
                charge(&mut self.copied, entry, None, sign);
                return add(&mut self.copies, 1);
            }
            (Standing::Waiting, false) => add(&mut self.messages, 1),
        }
        charge(&mut self.queued, entry, None, sign);
        if let Some(cause) = self.causes.get(&id) {
            charge(&mut self.caused, entry, Some(*cause), sign);
        }
        add(&mut self.recipients, entry.pending_count());
        add(&mut self.bytes, entry.bytes());
        add(&mut self.held, u64::from(entry.ownership().is_held()));
    }
}

/// Divides the space of an entry among the recipients that it still waits for, and adds it to the
/// accounts of their parties, or subtracts it. If there is a `payer`, all goes to its account.
fn charge(ledger: &mut Ledger<Party>, entry: &IndexEntry, payer: Option<Party>, sign: i32) {
    let bytes = entry.stored_bytes() + RESULT_BYTES * entry.slots().len() as u64;
    let each = bytes / entry.pending_count().max(1);
    for slots in entry.slots().chunk_by(|one, next| one.owner == next.owner) {
        let party = payer.unwrap_or_else(|| Party::of_mail(slots[0].owner, entry.author));
        let amount = each * slots.iter().filter(|slot| slot.outcome.is_none()).count() as u64;
        if sign > 0 { ledger.add(party, amount) } else { ledger.release(party, amount) }
    }
}
