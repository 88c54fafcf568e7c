//! The owner does not deliver messages that other hosts may have taken over.
//!
//! A host without contact to the fleet may have been declared lost. So its messages with a copy
//! wait until it has asked the holders, at most for `spool.isolation_wait`. Messages without a copy
//! are delivered as usual.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::settings::{self, CopyRule};
use mxfleet_cluster::{Host, HostId, LossCommand, State};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::EntryId;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::find;
use super::intent::PATIENCE;
use super::verify;
use crate::copies::Inner;
use crate::copies::has_left;
use crate::copies::messages::Call;
use crate::copies::protocol::{self, Contact, Duty, Loss};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Messages that are taken out of the schedule at the same time.
const AT_ONCE: usize = 32;
/// For the audit log.
const ACTOR: &str = "node";

impl Inner {
    /// Whether no other host can have taken over messages of this one.
    pub(crate) fn is_sole_owner(&self) -> bool {
        // In this order: a state that was read before may lack the loss of this host.
        let is_current = self.cluster.is_current();
        let state = self.cluster.view();
        let has_copies = || {
            self.rule() != CopyRule::Off
                || state
                    .domains()
                    .iter()
                    .any(|row| row.options.copies.is_some_and(|r| r != CopyRule::Off))
        };
        let hosts = if is_current || has_copies() { state.hosts().iter().count() } else { 0 };
        protocol::is_sole_owner(is_current, self.loss(&state), hosts)
    }

    /// Why others may have taken over messages in this spool: this host is lost, or it has the disk
    /// of one that was removed.
    pub(crate) fn loss(&self, state: &State) -> Option<Loss> {
        let removed = self.former.iter().copied().filter(|host| state.hosts().get(*host).is_none());
        std::iter::once(self.node)
            .chain(removed)
            .find_map(|host| state.loss(host).map(|epoch| Loss { host, epoch }))
    }
}

/// Decide which messages wait.
pub(crate) async fn stay_in_touch(inner: &Arc<Inner>, queue: &QueueManager) {
    let waited = Mutex::new(Duration::ZERO);
    // In a frozen process no time passes here.
    let count = async {
        loop {
            let start = Instant::now();
            sleep(CHECK_EVERY).await;
            *waited.lock() += CHECK_EVERY;
            if start.elapsed() >= PATIENCE {
                inner.forget_activity();
            }
        }
    };
    let decide = async {
        let mut in_touch = Instant::now();
        loop {
            sleep(CHECK_EVERY).await;
            let contact = contact(inner, in_touch.elapsed(), *waited.lock());
            if contact.is_current && contact.loss.is_none() {
                (in_touch, *waited.lock()) = (Instant::now(), Duration::ZERO);
            }
            act(inner, queue, contact).await;
        }
    };
    tokio::join!(count, decide);
}

fn contact(inner: &Inner, silent: Duration, waited: Duration) -> Contact {
    let is_current = inner.cluster.is_current(); // before the state is read, as above
    let state = inner.cluster.view();
    Contact {
        is_current,
        loss: inner.loss(&state),
        hosts: state.hosts().iter().count(),
        silent,
        waited,
        lost_after: state.settings().get(settings::host::LOST_AFTER),
        isolation_wait: state.settings().get(settings::spool::ISOLATION_WAIT),
    }
}

async fn act(inner: &Arc<Inner>, queue: &QueueManager, contact: Contact) {
    let is_late = contact.waited >= contact.isolation_wait;
    {
        let mut marked = inner.marked_in_isolation.lock();
        *marked = is_late.then(|| marked.take().unwrap_or_default());
    }
    match protocol::duty(contact) {
        Duty::Deliver => resume(inner, queue).await,
        Duty::Continue => {}
        Duty::Suspend => {
            let (holders, mut silent) = (inner.ledger.lock().hosts(), HashSet::new());
            for holder in holders {
                if inner.status_of(holder).await.is_none() {
                    silent.insert(holder);
                }
            }
            let ids = inner.ledger.lock().held_by(|holder| silent.contains(&holder));
            suspend(inner, queue, ids).await;
        }
        Duty::Ask(loss) => {
            // Others take over only the mail that a removed host left on this disk.
            if loss.host == inner.node {
                let ids = inner.ledger.lock().held_by(|_| true);
                suspend(inner, queue, ids).await;
            }
            match give_up_taken_over(inner, queue, loss, is_late).await {
                Ok(count) => rejoin(inner, loss, count).await,
                Err(why) => tracing::info!("this host cannot return to the fleet yet: {why}"),
            }
        }
    }
}

/// Take messages out of the schedule.
async fn suspend(inner: &Inner, queue: &QueueManager, ids: Vec<EntryId>) {
    let known = inner.waiting.lock().clone();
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
    inner.waiting.lock().extend(suspended);
}

/// Deliver the messages that waited.
async fn resume(inner: &Inner, queue: &QueueManager) {
    let waiting = std::mem::take(&mut *inner.waiting.lock());
    for id in waiting {
        if let Err(error) = queue.adopt(id).await {
            tracing::warn!(%id, %error, "cannot read a message that waited; trying again");
            inner.waiting.lock().insert(id);
        }
    }
}

/// Let all hosts take over their copies, and keep these messages only as copies for them. Returns
/// their number.
async fn give_up_taken_over(
    inner: &Arc<Inner>,
    queue: &QueueManager,
    Loss { host: lost, epoch }: Loss,
    is_late: bool,
) -> Result<usize, String> {
    let state = inner.cluster.view();
    // A host that was lost before this one has taken over nothing since.
    let may_have_taken_over = |host: &&Host| {
        host.id != inner.node
            && !has_left(host)
            && state.losses().epoch(host.id).is_none_or(|since| since > epoch)
    };
    let hosts: Vec<HostId> =
        state.hosts().iter().filter(may_have_taken_over).map(|h| h.id).collect();
    let mut is_complete = true;
    let mut require = |host: HostId, answer: Result<(), String>| {
        is_complete &= answer.is_ok();
        let name = inner.name_of(host);
        let why = |why| format!("{name} may have taken over messages, and does not answer: {why}");
        answer.or_else(|error| if is_late { Ok(()) } else { Err(why(error)) })
    };
    for host in hosts.iter().copied() {
        let call = Call::TakeOver { host: lost, epoch, is_owner: true };
        require(host, inner.ask(host, &call).await.map(drop))?;
    }
    let ids = inner.own_messages();
    let findings = find::ask(inner, &hosts, lost, &ids).await;
    for host in hosts.iter().filter(|host| findings.is_missing(**host)) {
        require(*host, Err(findings.failures.concat()))?;
    }
    let verified =
        verify::apply(inner, queue, &ids, &findings, Some(DuplicateCause::HostUnreachable)).await;
    if verified.busy > 0 && !is_late {
        return Err("it is delivering messages that another host has taken over".to_owned());
    }
    let waiting = if is_complete { HashSet::new() } else { inner.waiting.lock().clone() };
    for id in waiting {
        verify::mark(queue, id, DuplicateCause::HostUnreachable).await;
    }
    let now = inner.cluster.view();
    let is_same = |host: &Host| {
        let loss = now.losses().epoch(host.id);
        state.hosts().get(host.id).is_some() && state.losses().epoch(host.id) == loss
    };
    match now.hosts().iter().all(is_same) {
        true => Ok(verified.superseded.len()),
        false => Err("a host that has joined or returned meanwhile may have copies".to_owned()),
    }
}

/// Return to the fleet, which has taken over `count` messages.
async fn rejoin(inner: &Inner, loss: Loss, count: usize) {
    let name = inner.name_of(inner.node);
    let command = match loss.host == inner.node {
        true => LossCommand::Return { name, epoch: loss.epoch },
        false => LossCommand::Succeed { name, removed: loss.host },
    };
    match inner.cluster.change(ACTOR, wall_time(), command).await {
        Ok(Ok(_)) => {
            tracing::info!("this host has returned; others took over {count} messages");
            inner.review.notify_one(); // the mail that it has accepted meanwhile needs copies
        }
        Ok(Err(refusal)) => tracing::warn!(%refusal, "cannot return to the fleet"),
        Err(error) => tracing::debug!(%error, "cannot return to the fleet yet"),
    }
}
