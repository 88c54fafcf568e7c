//! Tracks VERP deliveries that may still bounce. If no bounce arrives in time, the recipient counts
//! as accepted.
//!
//! The deliveries are kept in memory only, because the next message to a recipient replaces what a
//! restart loses.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use mxfleet_spool::EntryId;
use mxfleet_util::UnixTime;

/// The maximum number of tracked recipients, which need about 20 MiB. Further ones are ignored.
const RECIPIENTS_MAX: usize = 100_000;

/// A delivery that may still cause a bounce.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VerpDelivery {
    /// The queue ID of the delivered message.
    pub id: EntryId,
    /// The index of the recipient in the envelope.
    pub recipient: u32,
    /// The time of the delivery.
    pub at: UnixTime,
}

/// The oldest delivery to each recipient since its last bounce.
#[derive(Debug, Default)]
pub(super) struct Deliveries {
    by_address: HashMap<Arc<str>, UnixTime>,
    by_time: BTreeMap<(UnixTime, Arc<str>), VerpDelivery>,
}

impl Deliveries {
    pub(super) fn add(&mut self, address: &str, delivery: VerpDelivery) {
        if self.by_address.len() >= RECIPIENTS_MAX || self.by_address.contains_key(address) {
            return;
        }
        let address: Arc<str> = address.into();
        self.by_address.insert(Arc::clone(&address), delivery.at);
        self.by_time.insert((delivery.at, address), delivery);
    }

    /// Stops tracking the delivery to `address`, for which a bounce has arrived.
    pub(super) fn remove(&mut self, address: &str) {
        if let Some((address, at)) = self.by_address.remove_entry(address) {
            self.by_time.remove(&(at, address));
        }
    }

    /// Removes and returns the deliveries up to the time `before`, each with its recipient's
    /// address.
    pub(super) fn take_until(&mut self, before: UnixTime) -> Vec<(String, VerpDelivery)> {
        let mut found = Vec::new();
        while let Some(first) = self.by_time.first_entry()
            && first.key().0 <= before
        {
            let ((_, address), delivery) = first.remove_entry();
            self.by_address.remove(&address);
            found.push((address.to_string(), delivery));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(at: UnixTime) -> VerpDelivery {
        VerpDelivery { id: EntryId::new(at.ms(), 1).unwrap(), recipient: 0, at }
    }

    #[test]
    fn a_recipient_is_accepted_if_no_report_came_since_its_oldest_delivery() {
        let mut deliveries = Deliveries::default();
        deliveries.add("a@x.test", at(UnixTime::from_ms(10)));
        deliveries.add("b@x.test", at(UnixTime::from_ms(11)));
        deliveries.add("a@x.test", at(UnixTime::from_ms(20)));
        deliveries.remove("b@x.test");
        deliveries.remove("nobody@x.test");
        deliveries.add("b@x.test", at(UnixTime::from_ms(21)));
        assert_eq!(deliveries.take_until(UnixTime::from_ms(9)), []);
        assert_eq!(
            deliveries.take_until(UnixTime::from_ms(20)),
            [("a@x.test".to_owned(), at(UnixTime::from_ms(10)))]
        );
        assert_eq!(
            deliveries.take_until(UnixTime::from_ms(21)),
            [("b@x.test".to_owned(), at(UnixTime::from_ms(21)))]
        );
        assert!(deliveries.by_address.is_empty() && deliveries.by_time.is_empty());
    }

    #[test]
    fn memory_is_bounded_and_free_again_after_a_report() {
        let mut deliveries = Deliveries::default();
        (0..=RECIPIENTS_MAX)
            .for_each(|n| deliveries.add(&format!("u{n}@x.test"), at(UnixTime::from_ms(5))));
        assert_eq!(deliveries.by_time.len(), RECIPIENTS_MAX);
        deliveries.remove("u7@x.test");
        deliveries.add("late@x.test", at(UnixTime::from_ms(6)));
        assert_eq!(deliveries.take_until(UnixTime::from_ms(6)).len(), RECIPIENTS_MAX);
    }
}
