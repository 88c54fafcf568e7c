//! Whose search runs next on this host.
//!
//! Customers cannot delay the operators. A customer has one search at a time, so that a place is
//! left for the others, and its next one waits behind theirs.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// Searches of operators at the same time, and as many of customers.
const SEARCHES_MAX: usize = 2;

/// The places for searches.
pub struct Turns {
    operators: Arc<Semaphore>,
    customers: Arc<Semaphore>,
    /// The place of each customer whose search runs or waits.
    own: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// Allows one search, until it is dropped.
pub(super) struct Turn {
    _shared: OwnedSemaphorePermit,
    _own: Option<OwnedSemaphorePermit>,
}

impl Default for Turns {
    fn default() -> Self {
        let places = || Arc::new(Semaphore::new(SEARCHES_MAX));
        Self { operators: places(), customers: places(), own: Mutex::default() }
    }
}

impl Turns {
    /// Wait for the turn of a customer, or of an operator.
    pub(super) async fn take(&self, customer: Option<&str>) -> Result<Turn, AcquireError> {
        let (places, own) = match customer {
            None => (&self.operators, None),
            Some(id) => (&self.customers, Some(self.place_of(id).acquire_owned().await?)),
        };
        Ok(Turn { _shared: Arc::clone(places).acquire_owned().await?, _own: own })
    }

    fn place_of(&self, customer: &str) -> Arc<Semaphore> {
        let mut all = self.own.lock();
        all.retain(|_, place| place.strong_count() > 0);
        all.get(customer).and_then(Weak::upgrade).unwrap_or_else(|| {
            let place = Arc::new(Semaphore::new(1));
            all.insert(customer.to_owned(), Arc::downgrade(&place));
            place
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_customer_waits_only_for_itself() {
        let turns = Turns::default();
        let take = |customer| turns.take(customer).now_or_never().map(Result::unwrap);
        let first = take(Some("acme"));
        assert!(first.is_some() && take(Some("acme")).is_none());
        let other = take(Some("bolt"));
        assert!(other.is_some() && take(None).is_some());
        drop(first);
        assert!(take(Some("acme")).is_some());
    }
}
