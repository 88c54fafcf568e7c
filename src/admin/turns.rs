//! Pools of work that customers share: searches, pages and changes.
//!
//! Customers cannot delay the operators. A customer has one place at a time, so that some are left
//! for the others, and its next request waits behind theirs.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use mxfleet_cluster::OwnerId;
use parking_lot::Mutex;
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

/// The places of one pool.
#[derive(Debug)]
pub struct Turns {
    operators: Arc<Semaphore>,
    customers: Arc<Semaphore>,
    /// The place of each customer whose request runs or waits.
    own: Mutex<HashMap<OwnerId, Weak<Semaphore>>>,
}

/// Allows one piece of work, until it is dropped.
pub struct Turn {
    _shared: OwnedSemaphorePermit,
    _own: Option<OwnedSemaphorePermit>,
}

impl Turns {
    /// A pool with this many places for operators, and as many for customers.
    pub fn new(places: usize) -> Self {
        let [operators, customers] = [places; 2].map(Semaphore::new).map(Arc::new);
        Self { operators, customers, own: Mutex::default() }
    }

    /// Wait for the turn of a customer, or of an operator.
    pub async fn take(&self, customer: Option<OwnerId>) -> Result<Turn, AcquireError> {
        Ok(self.take_after(customer, async {}).await?.0)
    }

    /// The same after work whose duration the customer controls, such as asking its name servers.
    /// That takes none of the shared places.
    pub async fn take_after<T>(
        &self,
        customer: Option<OwnerId>,
        first: impl Future<Output = T>,
    ) -> Result<(Turn, T), AcquireError> {
        let (places, own) = match customer {
            None => (&self.operators, None),
            Some(id) => (&self.customers, Some(self.place_of(id).acquire_owned().await?)),
        };
        let result = first.await;
        Ok((Turn { _shared: Arc::clone(places).acquire_owned().await?, _own: own }, result))
    }

    fn place_of(&self, customer: OwnerId) -> Arc<Semaphore> {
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
