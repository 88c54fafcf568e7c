//! A delivery begins only after the holders of the message know of it, so that they can name every
//! message that may arrive twice.
//!
//! This rarely takes a round trip: a new copy counts as active, and the messages that are next in
//! the queue are announced ahead.

use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::{Copies, lock};
use crate::spool::EntryId;
use crate::worker::Holders;

/// How long a delivery waits for a holder. If that does not answer, later ones do not wait.
const PATIENCE: Duration = Duration::from_secs(1);

impl Holders for Copies {
    fn announce(&self, id: EntryId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let inner = &self.inner;
            let is_announced = || {
                let mut ledger = lock(&inner.ledger);
                ledger.activate(id, Instant::now());
                ledger.awaited(id).is_empty()
            };
            if is_announced() {
                return;
            }
            inner.started.notify_one();
            let confirmation = async {
                loop {
                    let announced = inner.announced.notified();
                    if is_announced() {
                        return;
                    }
                    announced.await;
                }
            };
            if timeout(PATIENCE, confirmation).await.is_err() {
                let mut ledger = lock(&inner.ledger);
                ledger.awaited(id).into_iter().for_each(|holder| ledger.stop_awaiting(holder));
            }
        })
    }

    fn release(&self, id: EntryId) {
        if lock(&self.inner.ledger).end(id) {
            self.inner.ended.notify_one();
        }
    }
}
