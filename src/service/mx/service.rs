//! Takes a host out of service: the host stops accepting mail, and reports how much is left.
//! Meanwhile `copies` transfers its queue, and then `trace_log` transfers its trace.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_fleet::copies::Copies;
use mxfleet_fleet::trace_log::TraceReplicator;
use mxfleet_inbound::connection::{Serving, ServingState};
use mxfleet_reports::blacklist::EventRecorder;
use mxfleet_spool::Spool;
use mxfleet_state::hosts::{HostCommand, HostState, Presence};
use mxfleet_state::trace_log::TraceLogCommand;
use mxfleet_state::{Command, HostId, State};
use mxfleet_util::Ticks;

/// How often this host checks whether it should accept mail, and how far its drain has come.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The shortest pause between two reports about the queue, because each one causes another check.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "node";

/// The task that opens or closes this host for mail, and reports the progress of its drain.
#[derive(Clone)]
pub(super) struct DrainController {
    pub(super) cluster: Cluster,
    pub(super) spool: Spool,
    pub(super) copies: Copies,
    pub(super) trace_log: TraceReplicator,
    /// The recorder that holds the recipient rejections that the fleet has not counted yet.
    pub(super) blacklist: EventRecorder,
    pub(super) serving: Serving,
    /// The ID of this host.
    pub(super) node: HostId,
}

impl DrainController {
    /// Starts or stops accepting mail as the replicated state requires, and reports the size of the
    /// queue during a drain.
    pub(super) async fn run(self) {
        let (mut check, mut changed) = (Ticks::new(CHECK_EVERY), self.cluster.watch());
        let (mut reported, mut empty_since) = (Instant::now(), None);
        loop {
            tokio::select! {
                _ = check.tick() => {}
                _ = changed.changed() => {}
            }
            // The queue is counted after this host has stopped accepting mail.
            let state = self.update_service();
            let (id, messages) = (self.node, self.remaining_messages());
            let Some(host) = state.hosts().get(id) else { continue };
            let is_closed = !self.serving.is_serving();
            let is_empty =
                is_closed && messages == 0 && matches!(host.state, HostState::Draining(_));
            empty_since = is_empty.then(|| empty_since.unwrap_or_else(Instant::now));
            let waits_for = empty_since.and_then(|since| self.trace_log.handover_obstacle(since));
            let handover = state.trace_log().pending_handover(id);
            let mut reports = Vec::new();
            // The trace handover is reported first, because a host with an empty queue is retired
            // unless it is known to wait for something.
            if handover != waits_for.as_deref() {
                reports.push(Command::from(TraceLogCommand::Handover { id, waits_for }));
            }
            if is_closed && is_count_outdated(&host.state, messages) {
                let applied = state.applied_index();
                // If the queue has mail again, its size is reported before the trace handover.
                let at = if messages == 0 { reports.len() } else { 0 };
                reports.insert(at, HostCommand::QueueRemaining { id, messages, applied }.into());
            }
            if !reports.is_empty() && reported.elapsed() >= REPORT_PAUSE {
                self.report(reports).await;
                reported = Instant::now();
            }
        }
    }

    /// Proposes `commands` in order, and stops at the first failure.
    async fn report(&self, commands: Vec<Command>) {
        for command in commands {
            match self.cluster.change(ACTOR, wall_time(), command).await {
                Ok(Ok(_)) => {}
                Ok(Err(error)) => return tracing::debug!(%error, "a report was refused"),
                Err(error) => return tracing::debug!(%error, "cannot report the drain's progress"),
            }
        }
    }

    /// Starts or stops accepting mail as the replicated state requires, and returns the state that
    /// was used.
    pub(super) fn update_service(&self) -> Arc<State> {
        let (state, now) = (self.cluster.view(), wall_time());
        let before = self.serving.state();
        let now = match state.hosts().get(self.node).map(|host| &host.state) {
            // Only a current state closes the host with the permanent reply 521. With an outdated
            // state, the host may have been resumed since.
            Some(HostState::Retired { .. }) if self.cluster.is_current() => ServingState::Retired,
            Some(HostState::Retired { .. }) => ServingState::Closed,
            Some(_) if state.hosts().is_standby() => ServingState::Standby,
            Some(_) if !state.accepts_mail(self.node, now) => ServingState::Closed,
            Some(_) => ServingState::Serving,
            None => match state.hosts().presence(self.node) {
                // A removed host accepts no mail, because its node stops soon and an operator may
                // delete its disk.
                Presence::RemovedEmpty | Presence::RemovedLost => ServingState::Closed,
                Presence::Member | Presence::Unknown => ServingState::Serving,
            },
        };
        if now != before {
            tracing::info!(from = ?before, to = ?now, "service state changed");
            self.serving.set(now);
        }
        state
    }

    /// Counts the queued and kept messages, those being received, and the copies held for other
    /// hosts. The result is at least 1 until the fleet has counted all rejections and the holders
    /// of copies know all results, because an operator may delete the disk of an empty host.
    fn remaining_messages(&self) -> u64 {
        let arriving = u64::try_from(self.spool.incoming()).unwrap_or(u64::MAX);
        let messages = self.spool.stats().entries().saturating_add(arriving);
        messages.max(u64::from(self.blacklist.pending() > 0 || !self.copies.is_settled()))
    }
}

/// Returns whether the queue size recorded for a draining or retired host disagrees with
/// `messages`.
fn is_count_outdated(state: &HostState, messages: u64) -> bool {
    match state {
        HostState::InService => false,
        HostState::Draining(drain) => drain.mail_left != Some(messages),
        HostState::Retired { empty, .. } => *empty != (messages == 0),
    }
}

#[cfg(test)]
mod tests {
    use mxfleet_fleet::testing::{World, bootstrap_two_hosts};
    use mxfleet_reports::blacklist::rejection;
    use mxfleet_reports::stats::Stats;
    use mxfleet_spool::EntryId;
    use mxfleet_spool::sim_fs::SimFs;
    use mxfleet_state::hosts::ClusterCommand;

    use super::*;

    /// The service of host 2.
    fn service() -> (DrainController, World) {
        let world = World::on(&SimFs::new());
        let stats = Stats::new(world.cluster.clone(), world.dir.path().join("stats.sqlite"), 0);
        let service = DrainController {
            cluster: world.cluster.clone(),
            spool: world.spool.clone(),
            copies: world.copies(),
            trace_log: TraceReplicator::new(world.cluster.clone(), world.trace.clone(), stats, 2),
            blacklist: world.blacklist.clone(),
            serving: Serving::default(),
            node: 2,
        };
        (service, world)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_host_is_not_empty_before_the_fleet_has_counted_its_rejections() {
        let (service, world) = service();
        assert_eq!(service.remaining_messages(), 0);
        let id = EntryId::new(wall_time().us(), 9).unwrap();
        let address = "nobody@acme.test".to_owned();
        let event = rejection(id, address, wall_time(), "550 5.1.1 unknown", Default::default());
        world.blacklist.record(event);
        assert_eq!(service.remaining_messages(), 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_host_accepts_no_mail_after_it_was_removed() {
        let name = || "mx2".to_owned();
        let leave = |force| {
            let retire = HostCommand::Retire { name: name(), force, moves: Vec::new() };
            [
                Command::Host(retire),
                Command::Cluster(ClusterCommand::Remove { name: name(), force }),
            ]
        };
        let drain = HostCommand::Drain { name: name(), deadline: None, moves: Vec::new() };
        let empty = HostCommand::QueueRemaining { id: 2, messages: 0, applied: u64::MAX };
        let drained = [[drain, empty].map(Command::Host), leave(false)].concat();
        for commands in [&drained[..], &leave(true)] {
            let (service, world) = service();
            service.update_service();
            assert!(service.serving.is_serving());
            bootstrap_two_hosts(&world.cluster, commands).await;
            service.update_service();
            assert_eq!(service.serving.state(), ServingState::Closed);
        }
    }
}
