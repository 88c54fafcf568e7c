//! Limits the share of the trace that junk may take in a day, so that junk never displaces mail.
//!
//! Junk is a rejection, or an unknown recipient that its server has rejected.

use mxfleet_base::share::{Author, Ledger, Party, Resource, limited};
use mxfleet_state::OwnerId;

use super::days;

/// Each day, junk may take the trace's size divided by this number, which adds up to half of the
/// trace over the default retention of 30 days.
const DAILY_SIZE_DIVISOR: u64 = 60;
/// The estimated disk space of one recorded rejection, including its indexes.
const RECORD_BYTES: u64 = 300;
/// The number of junk records that each customer may have in a day, however many others have.
const RECORDS_MIN: u64 = 200;

/// A customer's share of junk, or with `None` that of the junk that concerns no customer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Share {
    Recipients(Option<OwnerId>),
    /// Messages that were rejected after their text have their own share, so that a dictionary
    /// attack hides no false positive of a filter.
    Messages(Option<OwnerId>),
}

/// The number of junk records of each customer on the current day. A restart resets the counts.
#[derive(Debug)]
pub(super) struct JunkShares {
    records_max: u64,
    day_us: u64,
    records: Ledger<Share>,
}

impl JunkShares {
    /// Creates the shares for a trace whose size limit is `bytes_max`.
    pub(super) fn new(bytes_max: u64) -> Self {
        let records_max = bytes_max / DAILY_SIZE_DIVISOR / RECORD_BYTES;
        Self { records_max, day_us: 0, records: Ledger::new(records_max) }
    }

    pub(super) fn has_room(&mut self, owner: Share, at_us: u64) -> bool {
        if self.day_us != days::day_start(at_us) {
            (self.day_us, self.records) = (days::day_start(at_us), Ledger::new(self.records_max));
        }
        let has_room = self.records.held(owner) < RECORDS_MIN || self.records.has_room(owner, 1);
        if !has_room {
            let (Share::Recipients(customer) | Share::Messages(customer)) = owner;
            limited::note(Resource::Trace, Party::of_mail(customer, Author::Client));
        }
        has_room
    }

    /// Charges `records` junk records to `owner`. Returns `false` instead if its share is used up.
    pub(super) fn take(&mut self, owner: Share, records: u64, at_us: u64) -> bool {
        let has_room = self.has_room(owner, at_us);
        if has_room {
            self.records.add(owner, records);
        }
        has_room
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_flooded_customer_leaves_room_for_the_next_one() {
        let mut shares = JunkShares::new(2000 * DAILY_SIZE_DIVISOR * RECORD_BYTES);
        let mut taken = |owner, at_us| {
            (0..5000)
                .filter(|_| shares.take(Share::Recipients(OwnerId::new(owner)), 1, at_us))
                .count()
        };
        assert_eq!([1, 2, 3, 4, 5, 1].map(|owner| taken(owner, 0)), [1000, 500, 250, 200, 200, 0]);
        assert_eq!(taken(1, days::DAY_US), 1000);
    }
}
