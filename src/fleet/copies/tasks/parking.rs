//! Parks waiting messages, which records a promise that they are not being sent, and unparks them
//! before a delivery.
//!
//! **Invariant:** when a delivery begins, neither this disk nor the holder's has the message as
//! parked. If that cannot be ensured, the message is marked as a possible duplicate, or the holder
//! will not rely on its record.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, join_all};
use mxfleet_base::smtp::Destination;
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::timers;
use mxfleet_delivery::worker::{Holders, QueueManager};
use mxfleet_spool::{EntryId, SpoolError, Standing};
use mxfleet_state::HostId;
use tokio::time::timeout;

use super::bulk;
use super::replicate::WAIT_MAX;
use crate::copies::Copies;
use crate::copies::context::{CALL_TIMEOUT, Context, STATUS_TIMEOUT, count};
use crate::copies::messages::Call;
use crate::copies::peer::Lane;
use crate::copies::tracker::{ActiveMessage, JobStatus, Tracker, UnparkStage, VerifyCause};

/// A message is parked when it has had no delivery attempt for this long. Most messages have left
/// the queue by then.
const PARK_AFTER: Duration = Duration::from_secs(1);
/// How often idle messages are parked. The messages of one round share a sync and a call.
const PARK_EVERY: Duration = Duration::from_millis(500);
/// The most messages of each lane of a destination that are unparked ahead of their delivery.
const AHEAD_MAX: usize = 1000;

impl Holders for Copies {
    fn declare_intent<'a>(
        &'a self,
        queue: &'a QueueManager,
        id: EntryId,
        to: &'a Destination,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let begin = |least| self.cx.track(|tracker| try_begin_delivery(tracker, id, to, least));
            // A new message is active on both hosts already, so most deliveries need no call.
            if begin(UnparkStage::Confirmed) {
                return true;
            }
            // The message may have become unverified during the wait, so `begin` checks again.
            Box::pin(prepare_delivery(&self.cx, queue, id, to)).await
                && begin(UnparkStage::Unparked)
        })
    }

    fn is_transferring(&self, id: EntryId) -> bool {
        self.cx.track(|tracker| tracker.transferring.contains(&id))
    }

    fn report_crashes(&self, counts: Vec<(EntryId, u8)>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (cx, call) = (&self.cx, &Call::Crashed(counts));
            let report = |host| async move {
                if !matches!(timeout(STATUS_TIMEOUT, cx.ask(host, call)).await, Ok(Ok(()))) {
                    tracing::debug!(host, "a host has not received the counts of crashes");
                }
            };
            join_all(cx.live_peers().into_iter().map(report)).await;
        })
    }
}

/// Lets a delivery begin if its message is verified and has reached the stage `least`. Returns
/// whether the delivery may begin.
fn try_begin_delivery(
    tracker: &mut Tracker,
    id: EntryId,
    to: &Destination,
    least: UnparkStage,
) -> bool {
    if tracker.unverified.contains_key(&id) {
        return false;
    }
    let Some(active) = tracker.active.get_mut(&id).filter(|it| it.stage >= least) else {
        return false;
    };
    (active.stage, active.used) = (UnparkStage::Sent, Instant::now());
    *tracker.pace.entry(to.clone()).or_default() += 1;
    true
}

/// Unparks a message here and at its holder, which withdraws the promise not to send it. Returns
/// whether the message may be sent.
async fn prepare_delivery(
    cx: &Arc<Context>,
    queue: &QueueManager,
    id: EntryId,
    to: &Destination,
) -> bool {
    // A verification that is under way usually ends within a round trip, which is shorter than the
    // pause after a refusal.
    let is_decided =
        |it: &mut Tracker| it.unverified.get(&id).is_none_or(|it| it.jobs != JobStatus::Scheduled);
    let _ = timeout(timers::freshness_period(), cx.wait_until(is_decided)).await; // checked in the next step
    if cx.track(|tracker| tracker.verified_ownership(&cx.spool, id).is_none()) {
        if !cx.spool.owns(id) {
            cx.track(|tracker| {
                _ = tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Outdated)
            });
        }
        return false;
    }
    let is_synced = match unpark(cx, queue, id, to).await {
        Ok(()) => true,
        // Deliveries free space. Any other fault passes within seconds, or the node exits.
        Err(SpoolError::Full) => false,
        Err(_) => return false,
    };
    let mut is_confirmed = await_holder(cx, id).await;
    if !is_confirmed && cx.is_sole_owner() {
        // A holder that does not confirm is replaced. Before a takeover it asks all hosts, and so
        // gets the current record from the new holder.
        is_confirmed =
            timeout(WAIT_MAX, cx.replace_copy(id)).await == Ok(true) && await_holder(cx, id).await;
    }
    let (is_overdue, is_marked) =
        cx.track(|it| (it.overdue.contains(&id), it.marked.contains(&id)));
    // The others can take the message over only if they have a quorum without this host.
    let is_exposed = is_overdue || !is_confirmed && cx.cluster.can_be_outvoted();
    // The holder may still rely on the promise, so the message waits while this host may be lost,
    // but not beyond `spool.isolation_wait`.
    if !is_confirmed && !is_overdue {
        if !cx.is_sole_owner() {
            return false;
        }
        // The quorum is confirmed anew, because a host that has just been cut off still considers
        // its state current.
        if is_exposed && !(cx.cluster.confirm_quorum(CALL_TIMEOUT).await && cx.is_sole_owner()) {
            return false;
        }
    }
    if (is_exposed || !is_synced)
        && !is_marked
        && cx.track(|it| it.verified_ownership(&cx.spool, id).is_some())
    {
        let cause =
            if is_exposed { DuplicateCause::HostUnreachable } else { DuplicateCause::Interrupted };
        bulk::mark_duplicates(cx, queue, [(id, cause)].into()).await;
        cx.track(|tracker| tracker.marked.insert(id));
    }
    true
}

/// Unparks a message, together with those that its destination will probably take in the next
/// seconds. Fails if the change cannot be synced to this disk.
async fn unpark(
    cx: &Context,
    queue: &QueueManager,
    id: EntryId,
    to: &Destination,
) -> Result<(), SpoolError> {
    let (active, pace) = cx.track(|tracker| {
        tracker.active.entry(id).and_modify(|active| active.used = Instant::now());
        (tracker.active.get(&id).copied(), tracker.pace.get(to).copied())
    });
    let mut ids = match active.map(|active| active.stage) {
        // Kept mail that is requeued says nothing about the next deliveries.
        None if !cx.spool.is_waiting(id) => Vec::new(),
        // A backlog would otherwise cost a sync and a call for each message. The number follows the
        // pace of the destination, because a crash marks each unparked message as a possible
        // duplicate.
        None => queue.upcoming(to, AHEAD_MAX.min(2 * pace.unwrap_or(0))),
        Some(UnparkStage::Unparked) => Vec::new(),
        Some(UnparkStage::Synced | UnparkStage::Confirmed | UnparkStage::Sent) => return Ok(()),
    };
    ids.push(id);
    let unparked = cx.track(|tracker| {
        let now = Instant::now();
        for id in &ids {
            if !tracker.active.contains_key(id)
                && tracker.verified_ownership(&cx.spool, *id).is_some()
            {
                tracker.revise(&cx.spool, *id, |it| it.with_parked(false));
                count("unparked", 1);
                tracker.active.insert(
                    *id,
                    ActiveMessage { since: now, used: now, stage: UnparkStage::Unparked },
                );
            }
        }
        now
    });
    cx.spool.flush().await?;
    cx.track(|tracker| {
        for id in &ids {
            // A message that was parked and unparked again meanwhile is not covered by that sync.
            if let Some(active) = tracker.active.get_mut(id).filter(|it| it.since <= unparked) {
                (active.stage, active.used) =
                    (active.stage.max(UnparkStage::Synced), Instant::now());
            }
        }
    });
    Ok(())
}

/// Waits until the holder has the current record of a message, or calls to the holder fail. Returns
/// whether no holder relies on an earlier record.
async fn await_holder(cx: &Context, id: EntryId) -> bool {
    let lacking = |tracker: &mut Tracker| -> Option<HostId> {
        let holder = cx.spool.ownership_of(id)?.holder()?;
        tracker.peer(holder).outbox(Lane::Changes).contains(id).then_some(holder)
    };
    // A lost holder need not confirm, because it compares its records before it relies on them
    // again.
    let is_gone = |tracker: &mut Tracker, host| {
        !cx.other_members().contains(&host)
            || tracker.peer(host).is_silent() && !cx.live_peers().contains(&host)
    };
    cx.wait_until(|it| {
        lacking(it).is_none_or(|host| it.peer(host).is_failing(Lane::Changes) || is_gone(it, host))
    })
    .await;
    cx.track(|tracker| {
        lacking(tracker).is_none_or(|host| is_gone(tracker, host) && cx.is_sole_owner())
    })
}

/// Periodically parks the messages that are not being delivered, until the node stops.
pub(crate) async fn run(cx: &Context, queue: &QueueManager) {
    loop {
        let is_idle = cx.track(|tracker| tracker.active.is_empty());
        cx.pause(if is_idle { PARK_AFTER } else { PARK_EVERY }).await;
        let (now, running) = (Instant::now(), queue.running());
        cx.track(|tracker| {
            tracker.pace.values_mut().for_each(|count| *count /= 2);
            tracker.pace.retain(|_, count| *count > 0);
            let is_busy = |id| running.contains(id) || cx.spool.is_storing(*id);
            tracker
                .active
                .iter_mut()
                .filter(|(id, _)| is_busy(*id))
                .for_each(|(_, it)| it.used = now);
        });
        park(cx, |_, active| now - active.used >= PARK_AFTER).await;
    }
}

/// Parks all messages before the node stops, except those whose delivery was aborted.
pub(crate) async fn finish(cx: &Context, queue: &QueueManager) {
    let aborted = queue.running();
    let parked = park(cx, |id, active| active.stage < UnparkStage::Sent || !aborted.contains(&id));
    if timeout(CALL_TIMEOUT, async { tokio::join!(parked, cx.spool.flush()) }).await.is_err() {
        tracing::warn!(
            "the disk is slow, so the next start may mark messages as possible duplicates"
        );
    }
}

fn is_kept(cx: &Context, id: EntryId) -> bool {
    cx.spool.standing(id).is_some_and(|standing| standing != Standing::Waiting)
}

async fn park(cx: &Context, is_idle: impl Fn(EntryId, ActiveMessage) -> bool) {
    let idle = cx.track(|tracker| {
        // Kept mail has no delivery that could be repeated, so it is spared the writes.
        tracker.active.retain(|id, active| !is_idle(*id, *active) || !is_kept(cx, *id));
        let active = tracker.active.iter().map(|(id, active)| (*id, *active));
        HashMap::<_, _>::from_iter(active.filter(|(id, active)| is_idle(*id, *active)))
    });
    if idle.is_empty() {
        return;
    }
    // A parked record promises that it has all results. So the results of the last attempts, and
    // the duplicate marks of attempts without a reply, come first. If the disk cannot store the
    // results, it cannot store the promise either, and the holder gets both from the index.
    let _ = cx.spool.flush().await;
    if idle.values().any(|active| active.stage == UnparkStage::Sent) {
        bulk::write_marks(cx).await;
    }
    for (id, before) in idle {
        cx.track(|tracker| {
            // A delivery may have begun during the syncs above.
            if tracker.active.get(&id) == Some(&before) {
                tracker.active.remove(&id);
                tracker.revise(&cx.spool, id, |it| it.with_parked(true));
                count("parked", 1);
            }
        });
    }
}
