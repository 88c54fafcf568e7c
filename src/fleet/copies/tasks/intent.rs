//! What the queue manager asks and reports.

use std::time::Instant;

use futures_util::future::{BoxFuture, join_all};
use mxfleet_base::smtp::Destination;
use mxfleet_delivery::worker::{DeliveryPermit, Holders};
use mxfleet_spool::EntryId;
use tokio::time::{timeout, timeout_at};

use super::checkpoint;
use super::replicate::WAIT_MAX;
use crate::copies::Copies;
use crate::copies::context::{Context, STATUS_TIMEOUT};
use crate::copies::messages::Call;
use crate::copies::owner::intents::{Intent, Standing, Step, patience};

impl Holders for Copies {
    fn declare_intent<'a>(
        &'a self,
        id: EntryId,
        to: &'a Destination,
    ) -> BoxFuture<'a, DeliveryPermit> {
        Box::pin(declare(&self.cx, Intent { id, to, is_late: false, may_copy: true }))
    }

    fn unreachable(&self, to: &Destination) {
        // Another connection may be sending, and its message must stay active.
        if !self.cx.intents(|log| log.has_any(to)) {
            self.cx.owner(|owner| owner.destinations.unreachable(to, Instant::now()));
        }
    }

    /// A process that has just started does not know its holders yet, so it calls all hosts.
    fn report_crashes(&self, counts: Vec<(EntryId, u8)>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (cx, call) = (&self.cx, &Call::Crashed { counts });
            let report = |host| async move {
                if !matches!(timeout(STATUS_TIMEOUT, cx.ask(host, call)).await, Ok(Ok(_))) {
                    tracing::debug!(host, "a host has not received the counts of crashes");
                }
            };
            join_all(cx.others().into_iter().map(report)).await;
        })
    }
}

/// Take the steps that the owner requires before a delivery.
async fn declare(cx: &Context, mut intent: Intent<'_>) -> DeliveryPermit {
    let standing = || Standing {
        is_sole_owner: cx.is_sole_owner(),
        is_current: cx.cluster.is_current(),
        others: cx.others(),
    };
    let mut deadline = None;
    loop {
        let (answered, now) = (cx.wake.deliveries.notified(), Instant::now());
        match cx.owner(|owner| owner.declare_intent(intent, standing, now)) {
            Step::Await => {
                let deadline = *deadline.get_or_insert(now + patience());
                intent.is_late = timeout_at(deadline.into(), answered).await.is_err();
            }
            Step::Copy => {
                let _ = timeout(WAIT_MAX, cx.copy_stored(intent.id)).await; // the owner has the result
                (intent.may_copy, intent.is_late, deadline) = (false, false, None);
            }
            Step::Checkpoint => checkpoint::write(cx).await,
            Step::Done(DeliveryPermit::Wait) => return DeliveryPermit::Wait,
            Step::Done(permit @ (DeliveryPermit::Send | DeliveryPermit::Mark(_))) => {
                cx.intents(|log| log.add(intent.id, intent.to));
                return permit;
            }
        }
    }
}
