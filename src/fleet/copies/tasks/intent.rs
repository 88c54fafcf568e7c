//! A delivery begins only after it is announced to the holders and to the next process, so that
//! they can name every message that may arrive twice.
//!
//! This rarely takes a round trip: a new copy counts as active if its destination works, and the
//! messages that are next in the queue are announced ahead.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use mxfleet_base::smtp::Destination;
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_delivery::worker::{DeliveryPermit, Holders};
use mxfleet_spool::EntryId;
use tokio::time::timeout;

use super::checkpoint;
use super::detection;
use crate::copies::Copies;
use crate::copies::Inner;
use crate::copies::messages::Call;
use crate::copies::owner::Announcement;

/// How long a delivery waits for a holder; if that does not answer, later ones do not wait. A host
/// that is cut off from the fleet notices it within this time.
pub(crate) const PATIENCE: Duration = Duration::from_secs(4);

impl Holders for Copies {
    fn declare_intent<'a>(
        &'a self,
        id: EntryId,
        to: &'a Destination,
    ) -> BoxFuture<'a, DeliveryPermit> {
        Box::pin(async move {
            let inner = &self.inner;
            let announcement = inform_holders(inner, id).await;
            if announcement == Announcement::Unanswered && inner.is_sole_owner() {
                // A holder that knows of the delivery corrects those that do not.
                let (silent, holders) = {
                    let ledger = inner.ledger.lock();
                    (ledger.silent(), ledger.holders(id))
                };
                if holders.iter().all(|holder| silent.contains(holder)) {
                    inner.sending.lock().add(id, to, Instant::now());
                    inner.copy_stored(id).await;
                }
            }
            let clearance = clearance(inner, id, announcement);
            if clearance != DeliveryPermit::Wait {
                inner.sending.lock().add(id, to, Instant::now());
                if inner.restart.is_recorded(to) {
                    checkpoint::record_unreachable(inner, false).await;
                }
            }
            clearance
        })
    }

    fn unreachable(&self, destination: &Destination) {
        self.inner.sending.lock().add_unreachable(destination, Instant::now());
    }

    /// A process that has just started does not know its holders yet, so it calls all hosts.
    fn report_crashes(&self, counts: Vec<(EntryId, u8)>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (inner, call) = (&self.inner, &Call::Crashed { counts });
            let report = |host| async move {
                if !matches!(timeout(detection::TIMEOUT, inner.ask(host, call)).await, Ok(Ok(_))) {
                    tracing::debug!(host, "a host has not received the counts of crashes");
                }
            };
            join_all(inner.others().into_iter().map(report)).await;
        })
    }
}

/// Returns when the holders know that a message is being delivered, or do not answer.
async fn inform_holders(inner: &Inner, id: EntryId) -> Announcement {
    let is_older = inner.restart.is_older(id);
    let announcement = || inner.ledger.lock().announce(id, is_older, Instant::now());
    if announcement() == Announcement::Confirmed {
        return Announcement::Confirmed;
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
    timeout(PATIENCE, answer).await.unwrap_or_else(|_| {
        inner.ledger.lock().stop_awaiting(id);
        match announcement() {
            Announcement::Awaited => Announcement::Unverified,
            answer => answer,
        }
    })
}

fn clearance(inner: &Inner, id: EntryId, announcement: Announcement) -> DeliveryPermit {
    let is_unanswered = match announcement {
        Announcement::Awaited | Announcement::Unverified => return DeliveryPermit::Wait,
        // The holders of an older message may be unknown.
        Announcement::Confirmed if !inner.restart.is_older(id) => return DeliveryPermit::Send,
        Announcement::Confirmed => false,
        Announcement::Unanswered => true,
    };
    if inner.is_cut_off.load(Ordering::Relaxed) && inner.cluster.is_current() {
        inner.review.notify_one();
        return DeliveryPermit::Wait; // it is back, but has not asked the others yet
    }
    // A holder that is down does not stop mail, unless this host may be lost.
    if inner.is_sole_owner() {
        return DeliveryPermit::Send;
    }
    match inner.marked_in_isolation.lock().as_mut().map(|marked| marked.insert(id)) {
        Some(true) => DeliveryPermit::Mark(DuplicateCause::HostUnreachable),
        None if is_unanswered => DeliveryPermit::Wait,
        Some(false) | None => DeliveryPermit::Send,
    }
}
