//! An owner merges the records of its unverified messages with all hosts, and then schedules them.
//! This follows a start, a loss, a transfer, a takeover, and any change that another host has made.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_cluster::timers;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Message, Ownership};
use mxfleet_state::settings;

use super::bulk;
use crate::copies::context::Context;
use crate::copies::messages::Assurance;
use crate::copies::peer::Lane;
use crate::copies::rules::{self, Decision, Replies, Reply, VerificationFacts};
use crate::copies::tracker::{JobStatus, Tracker, Unverified, VerifyCause};

/// A verification usually takes less than this, even after a start. Only a longer wait is
/// isolation: it is shown, `queue retry` ends it, and it counts toward `spool.isolation_wait`.
pub(super) const USUAL_WAIT: Duration = timers::round_trips(7);

/// A message whose verification has shown that this host may deliver it.
struct Verified {
    id: EntryId,
    /// The version of the message's record to which the other hosts have replied.
    record: Ownership,
    replies: Replies,
    state: Unverified,
    claim: VerificationFacts,
    mark: Option<DuplicateCause>,
}

/// Verifies all unverified messages, as far as that is possible now. The caller holds the lock
/// `verifying`.
pub(super) async fn verify_all(cx: &Arc<Context>, queue: &QueueManager) {
    let mut ids = cx.track(|tracker| Vec::from_iter(tracker.unverified.keys().copied()));
    ids.retain(|id| !cx.spool.is_storing(*id));
    cx.sort_by_urgency(&mut ids);
    // All deliveries are stopped first, because a poll may take long.
    for ids in bulk::batches(cx, &ids) {
        withdraw_jobs(cx, queue, ids).await;
    }
    for ids in bulk::batches(cx, &ids) {
        verify(cx, queue, ids).await;
    }
}

/// Takes the jobs of unverified messages out of the schedule, and forgets the messages that this
/// host does not own.
async fn withdraw_jobs(cx: &Context, queue: &QueueManager, ids: &[EntryId]) {
    let advance = |id: &EntryId, from, to| {
        cx.track(|tracker| {
            // A transfer has taken the jobs itself.
            if tracker.transferring.contains(id) {
                return false;
            }
            let Some(unverified) = tracker.unverified.get_mut(id) else { return false };
            let is_due = unverified.jobs == from;
            if is_due {
                unverified.jobs = to;
            }
            is_due
        })
    };
    let begin = |id: &EntryId| {
        let mut before = [JobStatus::Suspended, JobStatus::Outdated].into_iter();
        Some((*id, before.find(|jobs| advance(id, *jobs, JobStatus::Withdrawing))?))
    };
    let (due, before): (Vec<_>, Vec<_>) = ids.iter().filter_map(begin).unzip();
    let queue = queue.clone();
    let withdraw = move |message: Message| (!queue.withdraw(&message)).then_some(message.id);
    let (busy, unread) = bulk::read(cx, &due, withdraw).await;
    let failed: HashSet<EntryId> = busy.into_iter().chain(unread).collect();
    if failed.len() < due.len() {
        let _ = cx.spool.flush().await; // the index has the last results even if this fails
    }
    for (id, before) in due.iter().zip(before) {
        let after = if failed.contains(id) { before } else { JobStatus::Withdrawn };
        advance(id, JobStatus::Withdrawing, after);
    }
    cx.collect_changes();
    for id in ids {
        cx.track(|tracker| {
            if !cx.spool.owns(*id)
                && tracker.unverified.get(id).is_some_and(|it| it.jobs != JobStatus::Outdated)
            {
                tracker.unverified.remove(id);
            }
        });
    }
}

async fn verify(cx: &Arc<Context>, queue: &QueueManager, ids: &[EntryId]) {
    let mut rows = cx.record_rows(ids);
    rows.retain(|(_, record, _)| record.is_owned_by(cx.node));
    let since = cx.track(|tracker| tracker.losses.map_or(0, |(_, last)| last));
    // Once a requeued message is delivered, nothing shows that its original must be released.
    let releases = rows.iter().flat_map(|row| cx.spool.releases_for(row.0));
    let releases = releases.map(|(id, record)| (id, record, Vec::new()));
    let sent = Vec::from_iter(releases.chain(rows.iter().cloned()));
    let poll = cx.poll_hosts(&cx.other_members(), &sent, Assurance::Read, since).await;
    let (may_be_lost, mut verified) = (!cx.is_sole_owner(), Vec::new());
    for (id, record) in rows.iter().filter_map(|(id, record, _)| Some((*id, record.ownership()?))) {
        verified.extend(
            cx.track(|tracker| decide(cx, tracker, (id, record), poll.replies(id), may_be_lost)),
        );
    }
    let marks = BTreeMap::from_iter(verified.iter().filter_map(|it| Some((it.id, it.mark?))));
    if !marks.is_empty() {
        tracing::warn!("{} messages may have been delivered already, and are marked", marks.len());
    }
    let unread = bulk::mark_duplicates(cx, queue, marks).await;
    verified.retain(|it| !unread.contains(&it.id) && cx.track(|tracker| accept(cx, tracker, it)));
    cx.wake.progress.notify_waiters();
    // Possible duplicates are scheduled last, because most of them have been delivered already.
    verified.sort_by_key(|it| it.mark.is_some());
    let withdrawn = verified.iter().filter(|it| it.state.jobs == JobStatus::Withdrawn);
    bulk::schedule(cx, queue, &Vec::from_iter(withdrawn.map(|it| it.id))).await;
    for Verified { id, record, .. } in
        verified.iter().filter(|it| it.state.cause == VerifyCause::Transfer)
    {
        METRICS.messages_transferred_total.with_label_values(&["received"]).inc();
        // A host in service transfers only mail that it cannot deliver itself, so its deferrals
        // mean nothing here, and the message is retried at once.
        if let Some(sender) = record.holder().filter(|host| cx.is_in_service(*host)) {
            let by = format!("the move from {}", cx.name_of(sender));
            let _ = queue.retry(*id, &by).await; // it may be in delivery, or delivered
        }
    }
}

/// Decides from the replies of the other hosts whether a message may be delivered; `None` if it
/// must wait.
fn decide(
    cx: &Context,
    tracker: &mut Tracker,
    (id, record): (EntryId, Ownership),
    replies: Replies,
    may_be_lost: bool,
) -> Option<Verified> {
    let state = *tracker.unverified.get(&id).filter(|it| it.jobs != JobStatus::Outdated)?;
    let wait = USUAL_WAIT + cx.cluster.view().settings().get(settings::spool::ISOLATION_WAIT);
    let claim = VerificationFacts {
        is_contested: state.cause >= VerifyCause::Transfer,
        lost_at: tracker.losses.map(|(first, _)| first),
        may_be_lost,
        is_overdue: tracker.uptime >= state.since + wait || tracker.overdue.contains(&id),
    };
    // A message that is active in this process counts as parked, because the process knows the
    // results of its own deliveries.
    let known = if tracker.active.contains_key(&id) { record.with_parked(true) } else { record };
    // A disk that went back in time may have forgotten deliveries, so its parked records promise
    // nothing.
    let went_back =
        tracker.has_lost_data && matches!(state.cause, VerifyCause::Start | VerifyCause::Transfer);
    let mark = match rules::verify(known, claim, &replies) {
        Decision::Wait => {
            if state.jobs == JobStatus::Scheduled {
                tracker.mark_unverified(id, state.cause, JobStatus::Suspended);
            }
            return None;
        }
        _ if !cx.spool.is_waiting(id) => None,
        Decision::Deliver if !went_back || holder_reply(record, &replies) == Some(Reply::Same) => {
            None
        }
        _ if went_back => Some(DuplicateCause::DiskRollback),
        _ if known.is_parked() => Some(DuplicateCause::HostUnreachable),
        Decision::Deliver | Decision::MarkAndDeliver => Some(DuplicateCause::Interrupted),
    };
    Some(Verified { id, record, replies, state, claim, mark })
}

/// Releases a verified message for delivery. Returns `false` if the message has changed since the
/// decision.
fn accept(cx: &Context, tracker: &mut Tracker, verified: &Verified) -> bool {
    let (id, holder) = (verified.id, holder_reply(verified.record, &verified.replies));
    if tracker.unverified.get(&id) != Some(&verified.state) || tracker.transferring.contains(&id) {
        return false;
    }
    tracker.unverified.remove(&id);
    if verified.claim.may_be_lost && holder != Some(Reply::Same) {
        tracker.overdue.insert(id);
    }
    // The holder has lost its copy. Without a holder, the repair makes a new one.
    if holder == Some(Reply::Missing) {
        tracker.revise(&cx.spool, id, |it| it.with_holder(None));
    }
    if !verified.record.is_parked() && !tracker.active.contains_key(&id) && cx.spool.is_waiting(id)
    {
        tracker.revise(&cx.spool, id, |it| it.with_parked(true));
    }
    // A host that has not replied may have delivered the message, or own it too.
    for (host, reply) in &verified.replies {
        if !matches!(reply, Reply::Same | Reply::Missing) {
            tracker.peer(*host).outbox(Lane::Comparisons).add(id);
        }
    }
    cx.wake.repair.notify_one();
    true
}

fn holder_reply(record: Ownership, replies: &Replies) -> Option<Reply> {
    replies.get(&record.holder()?).copied()
}
