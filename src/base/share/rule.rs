//! The rule itself, and the accounts to which it is applied. This module does no I/O.

use std::collections::HashMap;
use std::hash::Hash;

/// The part that one party may take of what the others leave free.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    pub percent: u64,
}

impl Share {
    /// The usual share: a party that has reached it leaves as much free as it holds.
    pub const HALF: Self = Self { percent: 50 };

    /// Returns the most that a party may hold, if the others leave `available` for it. The result
    /// is rounded up, so that a party that holds nothing can have the last unit.
    pub fn of(self, available: u64) -> u64 {
        available.saturating_mul(self.percent).div_ceil(100)
    }

    /// Returns the share of a party that yields to those with this one.
    #[must_use]
    pub fn halved(self) -> Self {
        Self { percent: self.percent.div_ceil(2) }
    }
}

/// How much of a resource with a fixed capacity each party holds.
#[derive(Debug, Clone)]
pub struct Ledger<P> {
    capacity: u64,
    total: u64,
    held: HashMap<P, u64>,
}

/// A ledger that only counts, because the capacity of its resource changes.
impl<P: Copy + Eq + Hash> Default for Ledger<P> {
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl<P: Copy + Eq + Hash> Ledger<P> {
    pub fn new(capacity: u64) -> Self {
        Self { capacity, total: 0, held: HashMap::new() }
    }

    pub fn held(&self, party: P) -> u64 {
        self.held.get(&party).copied().unwrap_or(0)
    }

    /// Returns each party that holds something, with its amount, in no particular order.
    pub fn holders(&self) -> impl Iterator<Item = (P, u64)> {
        self.held.iter().map(|(party, held)| (*party, *held))
    }

    /// Returns how much no party holds.
    pub fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.total)
    }

    /// Returns the most that `party` may hold now.
    pub fn limit(&self, party: P, share: Share) -> u64 {
        let others = self.total - self.held(party);
        share.of(self.capacity.saturating_sub(others))
    }

    /// Returns whether `party` may take `amount` more, if its share is the usual one.
    pub fn has_room(&self, party: P, amount: u64) -> bool {
        self.held(party) + amount <= self.limit(party, Share::HALF)
    }

    /// Charges `amount` to `party`, even beyond its limit.
    pub fn add(&mut self, party: P, amount: u64) {
        if amount > 0 {
            *self.held.entry(party).or_default() += amount;
            self.total += amount;
        }
    }

    /// Takes back what [`Ledger::add`] has charged.
    pub fn release(&mut self, party: P, amount: u64) {
        let Some(held) = self.held.get_mut(&party) else { return };
        let amount = amount.min(*held);
        *held -= amount;
        self.total -= amount;
        if *held == 0 {
            self.held.remove(&party);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lets `party` take all that it may, and returns how much it holds then.
    fn exhaust(ledger: &mut Ledger<u8>, party: u8) -> u64 {
        while ledger.has_room(party, 1) {
            ledger.add(party, 1);
        }
        ledger.held(party)
    }

    #[test]
    fn each_party_leaves_as_much_free_as_it_takes() {
        let mut ledger = Ledger::new(2000);
        assert_eq!([1, 2, 3, 1].map(|party| exhaust(&mut ledger, party)), [1000, 500, 250, 1000]);
        assert_eq!(ledger.free(), 250);
    }

    #[test]
    fn parties_that_keep_asking_end_with_equal_parts_and_leave_one_free() {
        let mut ledger = Ledger::new(1200);
        for party in [1, 2, 3].repeat(20) {
            ledger.release(party, u64::MAX);
            exhaust(&mut ledger, party);
        }
        assert_eq!([1, 2, 3].map(|party| ledger.held(party).abs_diff(300) <= 1), [true; 3]);
    }

    #[test]
    fn the_last_unit_can_be_taken_and_no_more() {
        let mut ledger = Ledger::new(1);
        assert_eq!([1, 2].map(|party| exhaust(&mut ledger, party)), [1, 0]);
        ledger.release(1, 1);
        assert_eq!(ledger.holders().count(), 0);
    }
}
