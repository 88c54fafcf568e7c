//! A delivery begins only after it is announced to the holders, so that they can name every
//! message that may arrive twice.
//!
//! This rarely takes a round trip: a new copy counts as active, and the messages that are next in
//! the queue are announced ahead.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::BoxFuture;
use tokio::time::timeout;

use super::ledger::Announcement;
use super::{Copies, lock};
use crate::spool::EntryId;
use crate::worker::Holders;

/// How long a delivery waits for a holder; if that does not answer, later ones do not wait. A host
/// that is cut off from the fleet notices it within this time.
pub(super) const PATIENCE: Duration = Duration::from_secs(4);

impl Holders for Copies {
    fn announce(&self, id: EntryId) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let inner = &self.inner;
            let announcement = || lock(&inner.ledger).announce(id, Instant::now());
            if announcement() == Announcement::Confirmed {
                return true;
            }
            let answer = async {
                loop {
                    let announced = inner.announced.notified();
                    match announcement() {
                        Announcement::Awaited => inner.started.notify_one(),
                        answer => return answer,
                    }
                    announced.await;
                }
            };
            let answer = timeout(PATIENCE, answer).await.unwrap_or_else(|_| {
                lock(&inner.ledger).stop_awaiting(id);
                Announcement::Unanswered
            });
            // A holder that is down does not stop mail, unless this host may be lost.
            answer == Announcement::Confirmed
                || inner.is_sole_owner()
                || inner.has_waited_in_isolation.load(Ordering::Relaxed)
        })
    }

    fn release(&self, id: EntryId) {
        if lock(&self.inner.ledger).end(id) {
            self.inner.ended.notify_one();
        }
    }
}
