//! The owner does not deliver messages that other hosts may have taken over.
//!
//! A host without contact to the fleet may have been declared lost. So its messages with a copy
//! wait until it has asked the holders, at most for `spool.isolation_wait`. Messages without a copy
//! are delivered as usual.

use std::collections::HashSet;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mxfleet_cluster::settings::{self, CopyRule};
use mxfleet_cluster::{Host, LossCommand, State};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::messages::{Call, Reply};
use super::protocol::{self, Contact, Duty, Loss};
use super::{Inner, lock};
use crate::spool::{EntryId, Hold};
use crate::system::clock::wall_ms;
use crate::worker::QueueManager;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Messages that are taken out of the schedule at the same time.
const AT_ONCE: usize = 32;
/// For the audit log.
const ACTOR: &str = "node";

impl Inner {
    /// Whether no other host can have taken over messages of this one.
    pub(super) fn is_sole_owner(&self) -> bool {
        // In this order: a state that was read before may lack the loss of this host.
        let is_current = self.cluster.is_current();
        let state = self.cluster.view();
        let has_copies = || {
            self.rule() != CopyRule::Off
                || state.domains().iter().any(|row| row.copies.is_some_and(|r| r != CopyRule::Off))
        };
        let hosts = if is_current || has_copies() { state.hosts().iter().count() } else { 0 };
        protocol::is_sole_owner(is_current, self.loss(&state), hosts)
    }

    /// The removed hosts that had this disk before.
    pub(super) fn former(&self) -> impl Iterator<Item = u16> {
        self.former.get().into_iter().flatten().copied()
    }

    /// Why others may have taken over messages in this spool: this host is lost, or it has the disk
    /// of one that was removed.
    pub(super) fn loss(&self, state: &State) -> Option<Loss> {
        let own = u16::try_from(self.node).ok();
        let removed = self.former().filter(|host| state.hosts().get(u64::from(*host)).is_none());
        own.into_iter()
            .chain(removed)
            .find_map(|host| state.loss(u64::from(host)).map(|epoch| Loss { host, epoch }))
    }

    /// Decide which messages wait.
    pub(super) async fn stay_in_touch(&self, queue: &QueueManager) {
        let mut in_touch = Instant::now();
        loop {
            sleep(CHECK_EVERY).await;
            let contact = self.contact(in_touch.elapsed());
            let is_late = contact.silent >= contact.isolation_wait;
            self.has_waited_in_isolation.store(is_late, Ordering::Relaxed);
            match protocol::duty(contact) {
                Duty::Deliver => {
                    if contact.is_current {
                        in_touch = Instant::now();
                    }
                    self.resume(queue).await;
                }
                Duty::Continue => {}
                Duty::Suspend => {
                    let (holders, mut silent) = (lock(&self.ledger).hosts(), HashSet::new());
                    for holder in holders {
                        if !self.answers(holder).await {
                            silent.insert(holder);
                        }
                    }
                    let ids = lock(&self.ledger).held_by(|holder| silent.contains(&holder));
                    self.suspend(queue, ids).await;
                }
                Duty::Ask(loss) => {
                    // Others take over only the mail that a removed host left on this disk.
                    if u64::from(loss.host) == self.node {
                        let ids = lock(&self.ledger).held_by(|_| true);
                        self.suspend(queue, ids).await;
                    }
                    self.rejoin(queue, loss, is_late).await;
                }
            }
        }
    }

    fn contact(&self, silent: Duration) -> Contact {
        let is_current = self.cluster.is_current(); // before the state is read, as above
        let state = self.cluster.view();
        Contact {
            is_current,
            loss: self.loss(&state),
            hosts: state.hosts().iter().count(),
            silent,
            lost_after: state.settings().get(settings::host::LOST_AFTER),
            isolation_wait: state.settings().get(settings::spool::ISOLATION_WAIT),
        }
    }

    /// Take messages out of the schedule.
    async fn suspend(&self, queue: &QueueManager, ids: Vec<EntryId>) {
        let known = lock(&self.waiting).clone();
        let (mut taking, mut suspended) = (JoinSet::new(), Vec::new());
        for id in ids.into_iter().filter(|id| !known.contains(id)) {
            if taking.len() >= AT_ONCE {
                suspended.extend(taking.join_next().await.and_then(Result::ok).flatten());
            }
            let queue = queue.clone();
            // A message that is being delivered is not waited for: its result is reported later.
            taking.spawn(async move { queue.take(id).await.ok().flatten().map(|found| found.id) });
        }
        while let Some(taken) = taking.join_next().await {
            suspended.extend(taken.ok().flatten());
        }
        if !suspended.is_empty() {
            let count = suspended.len();
            tracing::warn!(
                "{count} messages wait until this host has asked others whether they have taken \
                 them over"
            );
        }
        lock(&self.waiting).extend(suspended);
    }

    /// Deliver the messages that waited.
    async fn resume(&self, queue: &QueueManager) {
        let waiting = std::mem::take(&mut *lock(&self.waiting));
        for id in waiting {
            if let Err(error) = queue.adopt(id).await {
                tracing::warn!(%id, %error, "cannot read a message that waited; trying again");
                lock(&self.waiting).insert(id);
            }
        }
    }

    /// Delete the messages that others have taken over, and return to the fleet.
    async fn rejoin(&self, queue: &QueueManager, loss: Loss, is_late: bool) {
        let state = self.cluster.view();
        let mut taken_over = HashSet::new();
        // A host that was lost before this one has taken over nothing since.
        let may_have_taken_over = |host: &&Host| {
            host.id != self.node
                && state.losses().epoch(host.id).is_none_or(|epoch| epoch > loss.epoch)
        };
        for host in state.hosts().iter().filter(may_have_taken_over) {
            let call = |after| Call::TakenOver { host: loss.host, epoch: loss.epoch, after };
            match self.list_at(host.id, call).await {
                Ok(ids) => taken_over.extend(ids),
                Err(why) if is_late => {
                    tracing::warn!(host = host.name, "messages may be delivered twice: {why}");
                }
                Err(why) => {
                    return tracing::info!(
                        "this host waits for the answer of {}, which may have taken over messages: \
                         {why}",
                        host.name
                    );
                }
            }
        }
        let count = taken_over.len();
        for id in taken_over.iter().copied() {
            let is_waiting = lock(&self.waiting).remove(&id);
            let is_free = is_waiting
                || match self.spool.hold_of(id).is_some_and(Hold::is_ours) {
                    true => matches!(queue.take(id).await, Ok(Some(_))),
                    false => false,
                };
            if is_free {
                self.spool.remove_copy(id);
            }
        }
        if let Err(error) = self.spool.flush().await {
            return tracing::warn!(%error, "cannot return to the fleet yet");
        }
        let is_ours = |id: &EntryId| self.spool.hold_of(*id).is_some_and(Hold::is_ours);
        if taken_over.iter().any(is_ours) && !is_late {
            return; // it is being delivered at the moment
        }
        let now = self.cluster.view();
        let is_same = |host: &Host| {
            let loss = now.losses().epoch(host.id);
            state.hosts().get(host.id).is_some() && state.losses().epoch(host.id) == loss
        };
        if !now.hosts().iter().all(is_same) {
            return; // a host that has joined or returned meanwhile may have copies, too
        }
        let Some(name) = state.hosts().get(self.node).map(|host| host.name.clone()) else { return };
        let command = match u64::from(loss.host) == self.node {
            true => LossCommand::Return { name, epoch: loss.epoch },
            false => LossCommand::Succeed { name, removed: u64::from(loss.host) },
        };
        match self.cluster.change(ACTOR, wall_ms(), command).await {
            Ok(Ok(_)) => {
                tracing::info!("this host has returned; others took over {count} messages");
            }
            Ok(Err(refusal)) => tracing::warn!(%refusal, "cannot return to the fleet"),
            Err(error) => tracing::debug!(%error, "cannot return to the fleet yet"),
        }
    }

    /// All messages that a host lists in its replies to such calls, which continue after an ID.
    pub(super) async fn list_at(
        &self,
        holder: u64,
        call: impl Fn(Option<EntryId>) -> Call,
    ) -> Result<Vec<EntryId>, String> {
        let mut all = Vec::new();
        loop {
            match self.ask(holder, call(all.last().copied()).encode()).await? {
                Reply::Copies { ids } if ids.is_empty() => return Ok(all),
                Reply::Copies { ids } => all.extend(ids),
                Reply::Done
                | Reply::Stored { .. }
                | Reply::Reached { .. }
                | Reply::Status { .. }
                | Reply::Refused { .. } => {
                    return Err("the reply is of another kind".to_owned());
                }
            }
        }
    }
}
