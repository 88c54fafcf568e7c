//! A host checks its own messages against what the others know: after its start, after its return,
//! and when a holder lacks a copy. They may have ended or moved to another host.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use futures_util::{StreamExt as _, stream};
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::{HostId, spawn_blocking};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Hold};

use super::checkpoint;
use super::find;
use super::find::Findings;
use crate::copies::Inner;
use crate::copies::TIMEOUT;
use crate::copies::evidence::{self, Activity, Own, Survivor};
use crate::copies::messages::{Call, CallAnswer};

/// Messages that are taken out of the schedule at the same time, so that they share a sync.
const AT_ONCE: usize = 64;
/// Recipients that are marked before the trace is waited for. It drops events if too many wait.
const MARKS_AT_ONCE: usize = 5000;

/// What holders have listed about the messages of the last process: their activity, and whether
/// they have results that this host lacks.
pub(crate) type Reports = HashMap<EntryId, (Activity, bool)>;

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

/// Act on what was found about messages of this host. `doubt`: why uncertain ones are marked.
pub(crate) async fn apply(
    inner: &Inner,
    queue: &QueueManager,
    ids: &[EntryId],
    findings: &Findings,
    doubt: Option<DuplicateCause>,
) -> Verified {
    let mut superseded = Vec::new();
    for id in ids.iter().copied() {
        match evidence::own(findings.of(id)) {
            Own::Delete => {
                inner.ended.add(|| vec![id]); // the next check may get no answer
                superseded.push((id, None));
            }
            Own::Yield(owner) => superseded.push((id, Some(owner))),
            Own::Deliver { is_possible } => {
                if let (true, Some(doubt)) = (is_possible, doubt) {
                    mark(queue, id, doubt).await;
                } else if !findings.is_complete() && inner.ledger.lock().unverified.contains(&id) {
                    mark(queue, id, DuplicateCause::HostUnreachable).await;
                }
                inner.ledger.lock().unverified.remove(&id);
            }
        }
    }
    inner.ledger.lock().unverified.extend(superseded.iter().map(|(id, _)| *id));
    let give_up = |(id, owner)| async move { (id, give_up(inner, queue, id, owner).await) };
    let mut given_up: Vec<_> =
        stream::iter(superseded).map(give_up).buffer_unordered(AT_ONCE).collect().await;
    given_up.retain(|(_, how)| *how != GivenUp::Gone);
    let mut busy = given_up.iter().filter(|(_, how)| *how == GivenUp::Busy).count();
    if !given_up.is_empty() {
        if let Err(error) = inner.spool.flush().await {
            tracing::warn!(%error, "cannot record that other hosts have some messages yet");
            busy = given_up.len();
        }
        inner.note_new_owner();
    }
    Verified { superseded: given_up.into_iter().map(|(id, _)| id).collect(), busy }
}

/// Delete a message, or keep it as a copy for its `owner`.
async fn give_up(
    inner: &Inner,
    queue: &QueueManager,
    id: EntryId,
    owner: Option<HostId>,
) -> GivenUp {
    let is_waiting = inner.waiting.lock().remove(&id);
    let own = || inner.spool.hold_of(id).filter(|hold| hold.is_ours());
    if !is_waiting && own().is_some() && queue.take(id).await.is_err() && own().is_some() {
        return GivenUp::Busy;
    }
    inner.ledger.lock().unverified.remove(&id);
    let Some(hold) = own() else { return GivenUp::Gone };
    match owner {
        Some(owner) => {
            inner.activity.lock().insert(id, Activity::Unreported);
            inner.spool.set_hold(id, Hold::Copy { owner, held: hold.is_held() });
        }
        None => inner.spool.remove_copy(id),
    }
    GivenUp::Done
}

/// Check messages whose copies are missing. If the fleet has not declared this host lost, only a
/// crash or a disk that went back in time explains that others know better.
pub(crate) async fn check(inner: &Arc<Inner>, queue: &QueueManager, ids: &[EntryId]) {
    if ids.is_empty() || inner.loss(&inner.cluster.view()).is_some() {
        return; // a host that returns checks all its messages
    }
    let findings = find::ask(inner, &inner.others(), inner.node, ids).await;
    for why in &findings.failures {
        tracing::warn!("cannot find out whether messages were delivered already: {why}");
    }
    // Later, a message may be active because this process delivers it.
    let was_interrupted = !inner.restart.was_clean() && !inner.ledger.lock().is_checked;
    let doubt = was_interrupted.then_some(DuplicateCause::Interrupted);
    let mut unexplained = HashSet::new();
    for id in ids.iter().copied().filter(|id| !findings.recorded.contains(id)) {
        let is_superseded = !matches!(evidence::own(findings.of(id)), Own::Deliver { .. });
        if is_superseded && !may_have_been_sending(inner, queue, id).await {
            unexplained.insert(id);
        }
    }
    let Verified { superseded, .. } = apply(inner, queue, ids, &findings, doubt).await;
    let count = superseded.iter().filter(|id| unexplained.contains(id)).count();
    if count > 0 && inner.is_sole_owner() {
        let evidence = format!("{count} of its messages have ended or moved to another host");
        inner.restart.note_rollback(&evidence);
    }
}

/// Find out whether holders have results that this disk has lost.
pub(crate) async fn check_results(inner: &Inner, queue: &QueueManager, reports: &Reports) {
    for (id, _) in reports.iter().filter(|(_, (_, lacks_results))| *lacks_results) {
        if !inner.restart.went_back() && !may_have_been_sending(inner, queue, *id).await {
            inner.restart.note_rollback("other hosts have results of deliveries that it lacks");
        }
    }
}

/// Whether the last process may have been sending a message when it ended. Holders learn of a
/// result before it is on stable storage here, so it is normal that they know more of such a one.
async fn may_have_been_sending(inner: &Inner, queue: &QueueManager, id: EntryId) -> bool {
    let restart = &inner.restart;
    restart.interrupted.contains(&id)
        || restart.is_older(id)
            && restart.has_machine_crashed()
            && !matches!(queue.read(id).await, Ok(Some(message)) if restart.was_unreachable(&message))
}

/// Ask a host whether this one has accepted messages of which its disk knows nothing.
pub(crate) async fn check_gap(inner: &Inner, host: HostId) {
    let call = Call::HasEnded { period_us: inner.restart.gap_us() };
    if let Ok(CallAnswer::Answer { yes: true }) = inner.ask(host, &call).await {
        let host = inner.name_of(host);
        inner.restart.note_rollback(&format!("{host} knows of messages that it has forgotten"));
    }
}

/// Mark the messages that the last process may have delivered without a record, unless they are
/// `marked`.
///
/// The evidence of the crash is erased next, so another restart could not find it out again. This
/// therefore waits until the ends and the marks are on stable storage.
pub(crate) async fn mark_survivors(
    inner: &Arc<Inner>,
    queue: &QueueManager,
    reports: &Reports,
    marked: &mut HashSet<EntryId>,
) {
    let (restart, before, mut unwritten) = (&inner.restart, marked.len(), 0);
    let unverified = Vec::from_iter(inner.ledger.lock().unverified.iter().copied());
    let ended = match checkpoint::write_ends(inner, true).await {
        true => find::ended(inner, unverified).await,
        false => HashSet::new(),
    };
    for id in inner.own_messages().into_iter().filter(|id| restart.is_older(*id)) {
        let report = reports.get(&id);
        let mut survivor = Survivor {
            was_being_sent: restart.interrupted.contains(&id),
            is_journal_short: restart.has_machine_crashed(),
            disk_went_back: restart.went_back(),
            activity: report.map(|(activity, _)| *activity),
            lacks_results: report.is_some_and(|(_, lacks_results)| *lacks_results),
        };
        if evidence::doubt(survivor).is_none() || ended.contains(&id) {
            continue;
        }
        // The next delivery reports a message that cannot be read.
        let Ok(Some(message)) = queue.read(id).await else { continue };
        survivor.is_journal_short &= !restart.was_unreachable(&message);
        if let Some(doubt) = evidence::doubt(survivor).filter(|_| marked.insert(id)) {
            queue.mark(&message, doubt);
            unwritten += message.states.len();
        }
        if unwritten >= MARKS_AT_ONCE {
            write_marks(inner).await;
            unwritten = 0;
        }
    }
    if let marked @ 1.. = marked.len() - before {
        tracing::warn!("this host may have delivered {marked} messages before its start already");
        write_marks(inner).await;
    }
}

/// Wait until the trace has written the marks. The delivery log has them even if this fails.
async fn write_marks(inner: &Inner) {
    let Some(trace) = inner.trace.clone() else { return };
    if !matches!(spawn_blocking(move || trace.flush(TIMEOUT)).await, Ok(true)) {
        tracing::warn!("the trace may lack marks of possible duplicates; see the delivery log");
    }
}

/// Mark a message as a possible duplicate.
pub(crate) async fn mark(queue: &QueueManager, id: EntryId, doubt: DuplicateCause) {
    // The next delivery reports a message that cannot be read.
    if let Ok(Some(message)) = queue.read(id).await {
        queue.mark(&message, doubt);
    }
}
