//! Fair concurrency limits for work that customers share: searches, pages and changes.
//!
//! Operators have separate slots, so customers cannot delay them. Each customer uses one slot at a
//! time, and its next request waits behind the requests of other customers.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use mxfleet_state::OwnerId;
use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// A pool of slots for concurrent work, of which each customer may use one at a time.
#[derive(Debug)]
pub struct Turns {
    operators: Arc<Semaphore>,
    customers: Arc<Semaphore>,
    /// A semaphore with one permit for each customer that has a running or waiting request.
    own: Mutex<HashMap<OwnerId, Weak<Semaphore>>>,
}

/// A permit for one piece of work. Dropping it frees the slot in the pool.
pub struct Turn {
    _shared: OwnedSemaphorePermit,
    _own: Option<OwnedSemaphorePermit>,
}

impl Turns {
    /// Creates a pool with `places` slots for operators, and the same number for customers.
    pub fn new(places: usize) -> Self {
        let [operators, customers] = [places; 2].map(Semaphore::new).map(Arc::new);
        Self { operators, customers, own: Mutex::default() }
    }

    /// Waits for a free slot for `customer`, or for an operator if `customer` is `None`.
    ///
    /// # Errors
    ///
    /// Fails only if a semaphore is closed, which the pool never does.
    pub async fn take(&self, customer: Option<OwnerId>) -> Result<Turn, AcquireError> {
        Ok(self.take_after(customer, async {}).await?.0)
    }

    /// Runs `first` while holding only the customer's own permit, and then waits for a shared slot.
    /// `first` is work whose duration the customer controls, such as querying its name servers.
    ///
    /// # Errors
    ///
    /// Fails only if a semaphore is closed, which the pool never does.
    pub async fn take_after<T>(
        &self,
        customer: Option<OwnerId>,
        first: impl Future<Output = T>,
    ) -> Result<(Turn, T), AcquireError> {
        let (places, own) = match customer {
            None => (&self.operators, None),
            Some(id) => (&self.customers, Some(self.customer_semaphore(id).acquire_owned().await?)),
        };
        let result = first.await;
        Ok((Turn { _shared: Arc::clone(places).acquire_owned().await?, _own: own }, result))
    }

    fn customer_semaphore(&self, customer: OwnerId) -> Arc<Semaphore> {
        let mut all = self.own.lock();
        all.retain(|_, place| place.strong_count() > 0);
        all.get(&customer).and_then(Weak::upgrade).unwrap_or_else(|| {
            let place = Arc::new(Semaphore::new(1));
            all.insert(customer, Arc::downgrade(&place));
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
        let turns = Turns::new(2);
        let take = |customer| turns.take(customer).now_or_never().map(Result::unwrap);
        let first = take(OwnerId::new(1));
        assert!(first.is_some() && take(OwnerId::new(1)).is_none());
        let other = take(OwnerId::new(2));
        assert!(other.is_some() && take(None).is_some());
        drop(first);
        assert!(take(OwnerId::new(1)).is_some());
    }

    #[test]
    fn a_customer_who_waits_for_its_own_servers_delays_only_itself() {
        let (turns, [acme, bolt]) = (Turns::new(1), [1, 2].map(OwnerId::new));
        let mut waiting = Box::pin(turns.take_after(acme, std::future::pending::<()>()));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(turns.take(acme).now_or_never().is_none());
        assert!(turns.take(bolt).now_or_never().is_some());
    }
}
