//! Asks the other hosts about messages of this one, and carries out the verdicts of the owner.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::HostId;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Hold, Message};

use super::{bulk, checkpoint, find};
use crate::copies::context::Context;
use crate::copies::evidence;
use crate::copies::holder::Holder;
use crate::copies::messages::{Call, CallAnswer};
use crate::copies::owner::Owner;
use crate::copies::owner::verification::Verdicts;

/// Messages that are taken out of the schedule at the same time, so that they share a sync.
const AT_ONCE: usize = 64;

/// The result of a check.
#[derive(Debug, Default)]
pub(crate) struct Verified {
    /// Messages that have ended or belong to another host.
    pub(crate) superseded: Vec<EntryId>,
    /// Those of them that are being delivered at the moment, and wait for another check.
    pub(crate) busy: usize,
}

/// What has become of a message that others know better.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GivenUp {
    Done,
    /// It is being delivered.
    Busy,
    /// This host has ended or transferred it itself, since it asked.
    Gone,
}

/// Mark, delete or give up messages of this host.
pub(crate) async fn apply(cx: &Context, queue: &QueueManager, verdicts: Verdicts) -> Verified {
    let Verdicts { marks, cleared, superseded } = verdicts;
    let ended = superseded.iter().filter(|(_, owner)| owner.is_none()).map(|(id, _)| *id);
    cx.tombstones.add(|| ended.collect()); // the next check may get no answer
    let ids: Vec<EntryId> = marks.keys().copied().collect();
    bulk::mark(cx, queue, &ids, move |message| marks.get(&message.id).copied()).await;
    cx.owner(|owner| owner.verified(&cleared));
    let give_up = |(id, owner)| async move { (id, give_up(cx, queue, id, owner).await) };
    let mut given_up: Vec<_> =
        stream::iter(superseded).map(give_up).buffer_unordered(AT_ONCE).collect().await;
    given_up.retain(|(_, how)| *how != GivenUp::Gone);
    let mut busy = given_up.iter().filter(|(_, how)| *how == GivenUp::Busy).count();
    if !given_up.is_empty() {
        if let Err(error) = cx.spool.flush().await {
            tracing::warn!(%error, "cannot record that other hosts have some messages yet");
            busy = given_up.len();
        }
        cx.holder(Holder::request_listing);
    }
    Verified { superseded: given_up.into_iter().map(|(id, _)| id).collect(), busy }
}

/// Delete a message, or keep it as a copy for its `owner`.
async fn give_up(
    cx: &Context,
    queue: &QueueManager,
    id: EntryId,
    owner: Option<HostId>,
) -> GivenUp {
    let is_suspended = cx.owner(|owner| owner.suspended.remove(&id));
    let own = || cx.spool.hold_of(id).filter(|hold| hold.is_ours());
    if !is_suspended && own().is_some() && queue.take(id).await.is_err() && own().is_some() {
        return GivenUp::Busy;
    }
    cx.owner(|owner| {
        owner.verified(&[id]);
        owner.settle(&[id]);
    });
    let Some(hold) = own() else { return GivenUp::Gone };
    match owner {
        Some(owner) => {
            cx.holder(|holder| holder.reassigned(id));
            cx.spool.set_hold(id, Hold::Copy { owner, held: hold.is_held() });
        }
        None => cx.spool.remove_copy(id),
    }
    GivenUp::Done
}

/// Check messages whose copies are missing. If the fleet has not declared this host lost, only a
/// crash or a disk that went back in time explains that others know better.
pub(crate) async fn check(cx: &Arc<Context>, queue: &QueueManager, ids: &[EntryId]) {
    let ids =
        &cx.owner(|owner| Vec::from_iter(ids.iter().copied().filter(|id| !owner.is_disputed(*id))));
    if ids.is_empty() || cx.loss(&cx.cluster.view()).is_some() {
        return; // a host that returns checks all its messages
    }
    let findings = find::ask(cx, &cx.others(), cx.node, ids).await;
    for why in &findings.failures {
        tracing::warn!("cannot find out whether messages were delivered already: {why}");
    }
    // Later, a message may be active because this process delivers it.
    let was_interrupted = cx.previous.crashed.is_some() && !cx.owner(|owner| owner.is_checked());
    let doubt = was_interrupted.then_some(DuplicateCause::Interrupted);
    let verdicts = cx.owner(|owner| owner.judge(ids, &findings, doubt));
    let learned = verdicts.superseded.iter().filter(|(id, _)| !findings.recorded.contains(id));
    let unexplained = not_being_sent(cx, learned.map(|(id, _)| *id).collect()).await;
    let Verified { superseded, .. } = apply(cx, queue, verdicts).await;
    let count = superseded.iter().filter(|id| unexplained.contains(id)).count();
    if count > 0 && cx.is_sole_owner() {
        note_rollback(cx, &format!("{count} of its messages have ended or moved to another host"));
    }
}

/// Check the messages of the last process against hosts that have answered for the first time.
pub(crate) async fn check_start(cx: &Arc<Context>, queue: &QueueManager) {
    let Some(hosts) = cx.owner(|owner| owner.check_due()) else { return };
    join_all(hosts.iter().map(|host| check_downtime(cx, *host))).await;
    if !not_being_sent(cx, cx.owner(|owner| owner.lacking_results())).await.is_empty() {
        note_rollback(cx, "other hosts have results of deliveries that it lacks");
    }
    let mut ids = older_messages(cx);
    // An earlier process may have got a tombstone, and stopped before it deleted the message.
    let ended = find::ended(cx, ids.clone()).await;
    let is_unlisted = |id| !hosts.is_empty() && !cx.owner(|owner| owner.had_copy(id));
    ids.retain(|id| ended.contains(id) || is_unlisted(*id));
    check(cx, queue, &ids).await;
    let marked = mark_survivors(cx, queue).await;
    if let count @ 1.. = marked.len() {
        tracing::warn!("this host may have delivered {count} messages before its start already");
    }
    cx.owner(|owner| owner.checked(&hosts, marked));
}

fn older_messages(cx: &Context) -> Vec<EntryId> {
    cx.entries(Hold::is_ours).into_iter().filter(|id| cx.previous.is_older(*id)).collect()
}

/// The messages that the last process was certainly not sending when it ended. Holders learn of a
/// result before it is on stable storage here, so it is normal that they know more of the others.
async fn not_being_sent(cx: &Context, mut ids: Vec<EntryId>) -> HashSet<EntryId> {
    let previous = Arc::clone(&cx.previous);
    ids.retain(|id| !previous.interrupted.contains(id));
    let may_lack_intent = |id: &EntryId| previous.is_older(*id) && previous.may_lack_intents();
    let (unknown, certain): (Vec<_>, Vec<_>) = ids.into_iter().partition(may_lack_intent);
    let unreachable = move |message| previous.was_unreachable(&message).then_some(message.id);
    bulk::read(cx, &unknown, unreachable).await.0.into_iter().chain(certain).collect()
}

/// Ask a host whether this one has accepted messages of which its disk knows nothing.
async fn check_downtime(cx: &Context, host: HostId) {
    let call = Call::HasEnded { period_us: cx.previous.downtime_us() };
    if let Ok(CallAnswer::Answer { yes: true }) = cx.ask(host, &call).await {
        note_rollback(cx, &format!("{} knows of messages that it has forgotten", cx.name_of(host)));
    }
}

/// Mark the messages that the last process may have delivered without a record, and return them.
///
/// The evidence of the crash is erased next, so another restart could not find it out again. This
/// therefore waits until the tombstones and the marks are on stable storage.
async fn mark_survivors(cx: &Arc<Context>, queue: &QueueManager) -> Vec<EntryId> {
    let unverified = cx.owner(|owner| Vec::from_iter(owner.unverified().clone()));
    let ended = match checkpoint::write_tombstones(cx, true).await {
        true => find::ended(cx, unverified).await,
        false => HashSet::new(),
    };
    let (mut ids, context) = (older_messages(cx), Arc::clone(cx));
    ids.retain(|id| !ended.contains(id) && cx.owner(|owner| owner.suspect(*id)).is_some());
    let cause = move |message: &Message| {
        let mut survivor = context.owner(|owner| owner.suspect(message.id))?;
        survivor.may_lack_intent &= !context.previous.was_unreachable(message);
        evidence::doubt(survivor)
    };
    bulk::mark(cx, queue, &ids, cause).await
}

/// Report that the disk has lost data, and how that is known.
pub(crate) fn note_rollback(cx: &Context, evidence: &str) {
    cx.owner(Owner::disk_went_back);
    METRICS.disk_rollbacks_total.inc();
    tracing::error!(
        "the disk of this host has gone back in time or lost data: {evidence}. Mail that has a \
         copy is delivered, and possible duplicates are marked"
    );
}
