//! A host takes over the messages whose owner is lost, is gone, or lacks them.
//!
//! The host merges the records of these messages with all hosts, and then writes the next epoch
//! with itself as the owner. Like any new owner, it verifies the messages before a delivery, so if
//! two hosts take over at the same time, one yields.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::timers;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Message, Ownership};
use mxfleet_state::{HostId, settings};

use super::bulk;
use crate::copies::context::{CALL_TIMEOUT, Context, count};
use crate::copies::messages::{Assurance, Takeover};
use crate::copies::rules::{self, Decision, Reply, TakeoverFacts};
use crate::copies::tracker::{JobStatus, VerifyCause};

/// How often a host with copies checks whether their owners are lost.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long the takeover of a lost host's mail waits for a third host that is silent, but not lost.
const THIRD_HOST_WAIT: Duration = timers::STALL_TIMEOUT;
/// The most takeovers that a host shows in its status.
const SHOWN_MAX: usize = 20;

/// Takes over the messages that have lost their owner, until the node stops.
pub(crate) async fn run(cx: &Arc<Context>, queue: &QueueManager) {
    let mut vacant_since = HashMap::new();
    loop {
        let vacant = orphaned_copies(cx);
        vacant_since.retain(|owner, _| vacant.contains_key(owner));
        // A host with an outdated state may have missed the return of the owner, or its own loss.
        if vacant.is_empty() || !cx.cluster.catch_up(CALL_TIMEOUT).await || !cx.is_sole_owner() {
            vacant_since.clear();
        } else {
            for (owner, mut ids) in vacant {
                cx.sort_by_urgency(&mut ids);
                let waited = vacant_since.entry(owner).or_insert_with(Instant::now).elapsed();
                take_over(cx, queue, owner, &ids, waited).await;
            }
        }
        cx.pause(CHECK_EVERY).await;
    }
}

/// Returns the copies that may have lost their owner, grouped by the owner that their record names.
fn orphaned_copies(cx: &Context) -> BTreeMap<HostId, Vec<EntryId>> {
    let (others, mut vacant) = (cx.live_peers(), BTreeMap::<_, Vec<_>>::new());
    let disowned = cx.track(|tracker| {
        tracker.disowned.retain(|id| cx.spool.hold_of(*id).is_some_and(|hold| hold.is_copy()));
        tracker.disowned.clone()
    });
    if !disowned.is_empty() || cx.spool.copy_owners().iter().any(|owner| !others.contains(owner)) {
        let is_vacant =
            |id, owner| owner != cx.node && (!others.contains(&owner) || disowned.contains(&id));
        for (id, ownership) in cx.spool.select(|id, it| is_vacant(id, it.owner())) {
            vacant.entry(ownership.owner()).or_default().push(id);
        }
    }
    vacant
}

/// Takes over the messages `ids` of `owner`, as far as the rules permit. `waited` is how long they
/// have been without an owner.
pub(crate) async fn take_over(
    cx: &Arc<Context>,
    queue: &QueueManager,
    owner: HostId,
    ids: &[EntryId],
    waited: Duration,
) {
    let (from, mut messages, mut possible_duplicates, mut kept) = (cx.name_of(owner), 0, 0, 0);
    for ids in bulk::batches(cx, ids) {
        let loss = cx.cluster.view().loss_epoch(owner);
        let (taken, marked) = decide(cx, (owner, loss), ids, waited).await;
        // Possible duplicates are marked before the owner changes, because after a crash they would
        // look like any other queued message.
        let (queue, host, possible) = (queue.clone(), from.clone(), marked.clone());
        let log = move |message: Message| {
            queue.log_takeover(&message, &host, possible.contains(&message.id));
            Some(message.id)
        };
        let (mut ids, _) = bulk::read(cx, &Vec::from_iter(taken.keys().copied()), log).await;
        if !marked.is_empty() {
            bulk::write_marks(cx).await;
        }
        ids.retain(|id| {
            taken.get(id).is_some_and(|record| acquire_ownership(cx, *id, *record, loss))
        });
        let waiting = ids.iter().filter(|id| cx.spool.is_waiting(**id)).count();
        (messages, kept) = (messages + waiting as u64, kept + ids.len() - waiting);
        possible_duplicates += ids.iter().filter(|id| marked.contains(id)).count() as u64;
    }
    if kept > 0 {
        tracing::info!("taking over {kept} failed and quarantined messages of {from}");
    }
    if messages > 0 {
        let (by, at) = (cx.name_of(cx.node), wall_time());
        report(cx, Takeover { from, by, at, messages, possible_duplicates }).await;
    }
}

/// Asks the other hosts, and returns the messages to take over with their records, and the subset
/// to mark as possible duplicates.
async fn decide(
    cx: &Arc<Context>,
    (owner, loss): (HostId, Option<u64>),
    ids: &[EntryId],
    waited: Duration,
) -> (BTreeMap<EntryId, Ownership>, HashSet<EntryId>) {
    let (mut taken, mut marked) = (BTreeMap::new(), HashSet::new());
    let (rows, mut hosts) = (cx.record_rows(ids), cx.other_members());
    // A lost owner is not asked, because it would only cost a timeout.
    hosts.retain(|host| loss.is_none() || *host != owner);
    let poll = cx.poll_hosts(&hosts, &rows, Assurance::Read, loss.unwrap_or(0)).await;
    // The decision rests on what the poll has merged, so that must be on disk first.
    if cx.spool.flush().await.is_err() {
        return (taken, marked);
    }
    let state = cx.cluster.view();
    let is_holder_overdue = waited >= state.settings().get(settings::spool::ISOLATION_WAIT);
    let is_overdue = is_holder_overdue || loss.is_some() && waited >= THIRD_HOST_WAIT;
    // A third host that was lost since the last comparison may have replaced this one as the
    // holder.
    let compared_at = cx.track(|tracker| tracker.peer(owner).compared_at);
    let is_informed = compared_at.is_some_and(|at| {
        state.losses().iter().all(|(host, lost_at)| host == owner || lost_at <= at)
    });
    for (id, sent, _) in rows {
        // The replies are about the record that was sent. If the poll has changed it, the next
        // round decides.
        let is_unchanged =
            |it: &Ownership| it.owner() == owner && cx.spool.ownership_of(id) == Some(*it);
        let Some(record) = sent.ownership().filter(is_unchanged) else { continue };
        let is_only_disk = record.holder().is_none() && cx.writers.contains(&owner);
        let is_promise_valid = is_only_disk || is_informed && record.holder() == Some(cx.node);
        let vacancy = TakeoverFacts {
            is_lost: loss.is_some() || is_only_disk && !hosts.contains(&owner),
            is_promise_valid,
            is_overdue,
            is_holder_overdue,
        };
        let replies = poll.replies(id);
        let decision = rules::take_over(record, vacancy, &replies);
        if decision != Decision::Wait {
            taken.insert(id, record);
        }
        if decision == Decision::MarkAndDeliver && cx.spool.is_waiting(id) {
            marked.insert(id);
        }
        // The owner has the message after all.
        if replies.get(&owner) == Some(&Reply::Same) {
            cx.track(|tracker| tracker.disowned.remove(&id));
        }
    }
    (taken, marked)
}

/// Makes this host the owner of a message, unless the record or the `loss` of its owner has changed
/// since the other hosts were asked. Returns whether this host is the owner now.
fn acquire_ownership(cx: &Context, id: EntryId, record: Ownership, loss: Option<u64>) -> bool {
    cx.track(|tracker| {
        if cx.spool.ownership_of(id) != Some(record)
            || cx.cluster.view().loss_epoch(record.owner()) != loss
        {
            return false;
        }
        tracker.revise(&cx.spool, id, |it| it.with_owner(cx.node));
        // A third host may be taking the message over too, which the verification shows.
        tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Withdrawn);
        // An owner syncs a message before parking it, so an owner that lacks a parked message
        // has lost data.
        let is_forgotten = tracker.disowned.remove(&id) && record.is_parked() && loss.is_none();
        tracker.peer(record.owner()).has_lost_data |=
            is_forgotten && record.holder() == Some(cx.node);
        true
    })
}

async fn report(cx: &Context, takeover: Takeover) {
    let Takeover { from, messages, possible_duplicates, .. } = &takeover;
    tracing::warn!("taking over {messages} messages of {from}");
    tracing::warn!(
        "{from} may have delivered {possible_duplicates} of these {messages} messages already"
    );
    count("possible_duplicate", *possible_duplicates);
    count("taken_over", *messages);
    let takeovers = cx.track(|tracker| {
        tracker.takeovers.insert(0, takeover);
        tracker.takeovers.truncate(SHOWN_MAX);
        tracker.takeovers.clone()
    });
    cx.dir.save(takeovers).await;
}
