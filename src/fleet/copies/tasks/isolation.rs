//! The owner does not deliver messages that other hosts may have taken over.
//!
//! A host without contact to the fleet may have been declared lost. So its messages with a copy
//! wait until they are verified, at most for `spool.isolation_wait`. Messages without a copy are
//! delivered as usual.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::EntryId;
use mxfleet_state::hosts::Presence;
use mxfleet_state::losses::LossCommand;
use mxfleet_state::{HostId, settings};
use mxfleet_util::workers::worker;
use tokio::time::{sleep, timeout};

use super::verify::{self, USUAL_WAIT};
use crate::copies::Copies;
use crate::copies::context::{CALL_TIMEOUT, Context};
use crate::copies::peer::Lane;
use crate::copies::tracker::{JobStatus, Tracker, VerifyCause};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How long an unverified message waits for further ones, so that they are verified together.
const BATCH_WAIT: Duration = Duration::from_millis(50);
/// A host without a quorum suspends its messages after `host.lost_after` divided by this number, so
/// that it has done so before other hosts take them over.
const LOST_AFTER_DIVISOR: u32 = 3;
/// The actor that the audit log shows when a lost host returns to the fleet.
const ACTOR: &str = "node";

impl Copies {
    /// Returns to the fleet if it has declared this host lost, and has a quorum. Call this before mail
    /// is accepted, because a lost host can store no copies.
    pub async fn rejoin(&self) {
        let cx = &self.cx;
        if let Some(epoch) = cx.cluster.view().loss_epoch(cx.node) {
            note_loss(cx, epoch);
            let _ = timeout(CALL_TIMEOUT, return_to_fleet(cx, epoch)).await; // `run` tries again
        }
    }

    /// Returns the queued messages that are not scheduled because other hosts may have taken them
    /// over, in the order of their IDs.
    pub fn suspended(&self) -> Vec<EntryId> {
        self.cx.track(|tracker| {
            let withdrawn =
                tracker.unverified.iter().filter(|(_, it)| it.jobs == JobStatus::Withdrawn);
            withdrawn.map(|(id, _)| *id).filter(|id| self.cx.spool.is_waiting(*id)).collect()
        })
    }

    /// Returns the number of messages that have been suspended for longer than usual because other
    /// hosts may have taken them over. The count is cached.
    pub fn isolated_count(&self) -> usize {
        self.cx.track(|tracker| tracker.isolated.min(tracker.unverified.len()))
    }

    /// Schedules suspended messages on the order of an operator. Their deliveries are marked as
    /// possible duplicates.
    pub async fn end_isolation(&self, queue: &QueueManager, ids: Vec<EntryId>) {
        if self.isolated_count() > 0 && !ids.is_empty() {
            // The verification has its own task, because it must finish even if the operator's
            // command is canceled.
            let (cx, queue) = (Arc::clone(&self.cx), queue.clone());
            let verified = tokio::spawn(async move {
                let _turn = cx.verifying.lock().await;
                cx.track(|tracker| tracker.overdue.extend(ids));
                verify::verify_all(&cx, &queue).await;
            });
            let _ = verified.await; // or the node stops
        }
    }
}

/// Suspends the messages that other hosts may have taken over, and verifies them, until the node
/// stops.
pub(crate) async fn run(cx: &Arc<Context>, queue: &QueueManager) {
    let count = async {
        loop {
            cx.pause(CHECK_EVERY).await;
            let is_current = cx.cluster.is_current();
            cx.track(|tracker| {
                // Counting ticks instead of reading a clock keeps a paused process from finding all
                // its waits over.
                tracker.uptime += CHECK_EVERY;
                tracker.current_at = if is_current { tracker.uptime } else { tracker.current_at };
            });
        }
    };
    let check = async {
        let doubted = cx.track(|tracker| Arc::clone(&tracker.doubted));
        loop {
            let start = Instant::now();
            check(cx, queue).await;
            // The pause grows with the duration of a check, so that a large suspended queue does
            // not keep the other hosts busy.
            tokio::select! {
                () = doubted.notified() => sleep(BATCH_WAIT).await,
                () = cx.pause(start.elapsed().clamp(CHECK_EVERY, USUAL_WAIT)) => {}
            }
        }
    };
    tokio::join!(worker("copy-uptime", count), worker("copy-verification", check));
}

async fn check(cx: &Arc<Context>, queue: &QueueManager) {
    let turn = cx.verifying.lock().await;
    let loss = cx.cluster.view().loss_epoch(cx.node);
    match loss {
        Some(index) => note_loss(cx, index),
        None if cx.is_sole_owner() => cx.track(|tracker| tracker.overdue = [].into()),
        None => note_isolation(cx),
    }
    let began = cx.track(|tracker| tracker.uptime);
    verify::verify_all(cx, queue).await;
    drop(turn);
    let (losses, is_settled) = cx.track(|tracker| {
        let withdrawn = tracker.unverified.iter().filter(|(_, it)| it.jobs == JobStatus::Withdrawn);
        let late = withdrawn.filter(|(_, it)| began >= it.since + USUAL_WAIT);
        let count = late.filter(|(id, _)| cx.spool.is_waiting(**id)).count();
        if std::mem::replace(&mut tracker.isolated, count) == 0 && count > 0 {
            tracing::warn!("{count} messages wait until this host has asked others whether they have taken them over");
        }
        (tracker.losses, is_loss_settled(tracker))
    });
    let (name, state) = (cx.name_of(cx.node), cx.cluster.view());
    let is_removed = |host: &&u16| state.hosts().presence(**host) == Presence::RemovedLost;
    let former = cx
        .writers
        .range(..cx.node)
        .filter(is_removed)
        .find(|host| state.loss_epoch(**host).is_some());
    if let Some(epoch) = loss {
        return_to_fleet(cx, epoch).await;
    } else if losses.is_some() && is_settled {
        if cx.spool.flush().await.is_ok() && cx.dir.save(None).await {
            cx.track(|tracker| tracker.losses = None);
        }
    } else if let Some(removed) = former.filter(|_| cx.cluster.is_current()) {
        announce_return(cx, LossCommand::Succeed { name, removed: *removed }).await;
    }
}

/// Notes that this host was declared lost at the Raft index `index`, so that its messages with a
/// copy must be verified.
fn note_loss(cx: &Context, index: u64) {
    let losses = cx.track(|tracker| tracker.losses);
    if losses.is_some_and(|(_, last)| last == index) {
        return;
    }
    let copied = messages_with_copy(cx, &[]);
    cx.track(|tracker| {
        tracker.losses = Some((losses.map_or(index, |(first, _)| first), index));
        tracker.overdue.clear();
        tracker.peers.values_mut().for_each(|peer| peer.reset_comparison());
        let (now, unverified) =
            (tracker.uptime, Vec::from_iter(tracker.unverified.keys().copied()));
        for id in unverified.into_iter().chain(copied) {
            let jobs = if tracker.unverified.contains_key(&id) {
                JobStatus::Scheduled
            } else {
                JobStatus::Suspended
            };
            tracker.mark_unverified(id, VerifyCause::Loss, jobs).since = now;
        }
    });
}

/// Suspends the messages whose holders do not confirm them, once this host has been without a
/// quorum for long enough.
fn note_isolation(cx: &Context) {
    let (now, since) = cx.track(|tracker| (tracker.uptime, tracker.current_at));
    let lost_after = cx.cluster.view().settings().get(settings::host::LOST_AFTER);
    if now < since + lost_after / LOST_AFTER_DIVISOR {
        return;
    }
    // Messages whose holder still confirms records go on, because that holder knows of each
    // delivery.
    let mut up = cx.live_peers();
    up.retain(|host| !cx.track(|tracker| tracker.peer(*host).is_failing(Lane::Changes)));
    for id in messages_with_copy(cx, &up) {
        cx.track(|tracker| {
            if !tracker.overdue.contains(&id)
                && !tracker.unverified.contains_key(&id)
                && !cx.spool.is_storing(id)
            {
                tracker.mark_unverified(id, VerifyCause::Record, JobStatus::Suspended).since =
                    since;
            }
        });
    }
}

/// Returns the messages of this host that may have a copy, unless their holder is one of `except`.
fn messages_with_copy(cx: &Context, except: &[HostId]) -> Vec<EntryId> {
    let mut own = cx.spool.select(|_, it| it.owner() == cx.node);
    // A call without an answer may have stored a copy. That counts only for parked and kept
    // messages, so that new mail still gets its first attempt.
    let was_sent = |id| cx.track(|it| it.peers.values().any(|peer| peer.surplus.contains(&id)));
    own.retain(|(id, it)| match it.holder() {
        Some(holder) => !except.contains(&holder),
        None => it.has_moved() || (it.is_parked() || !cx.spool.is_waiting(*id)) && was_sent(*id),
    });
    own.into_iter().map(|(id, _)| id).collect()
}

/// Returns whether all messages from the time of this host's last loss are verified.
fn is_loss_settled(tracker: &Tracker) -> bool {
    tracker.unverified.values().all(|it| it.cause != VerifyCause::Loss)
}

async fn return_to_fleet(cx: &Context, epoch: u64) {
    let (losses, is_settled) = cx.track(|tracker| (tracker.losses, is_loss_settled(tracker)));
    // The loss is saved first, because afterward only this disk shows that other hosts may have taken
    // the messages over.
    if cx.cluster.is_current() && (is_settled || cx.dir.save(losses).await) {
        announce_return(cx, LossCommand::Return { name: cx.name_of(cx.node), epoch }).await;
    }
}

async fn announce_return(cx: &Context, command: LossCommand) {
    match cx.cluster.change(ACTOR, wall_time(), command).await {
        Ok(Ok(_)) => tracing::info!("this host has returned to the fleet"),
        Ok(Err(refusal)) => tracing::warn!(%refusal, "cannot return to the fleet"),
        Err(error) => tracing::debug!(%error, "cannot return to the fleet yet"),
    }
}
