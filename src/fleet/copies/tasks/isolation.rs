//! The owner does not deliver messages that other hosts may have taken over.
//!
//! A host without contact to the fleet may have been declared lost. So its messages with a copy
//! wait until it has asked the holders, at most for `spool.isolation_wait`. Messages without a copy
//! are delivered as usual.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::DuplicateCause;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{Host, HostId, LossCommand, State, settings};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Hold};
use tokio::time::sleep;

use super::{bulk, find, verify};
use crate::copies::context::{Context, has_left};
use crate::copies::messages::Call;
use crate::copies::owner::intents::patience;
use crate::copies::protocol;
use crate::copies::protocol::{Contact, Duty, Loss};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Messages that are taken out of the schedule at the same time.
const AT_ONCE: usize = 32;
/// For the audit log.
const ACTOR: &str = "node";

impl Context {
    /// Whether no other host can have taken over messages of this one.
    pub(crate) fn is_sole_owner(&self) -> bool {
        // In this order: a state that was read before may lack the loss of this host.
        let is_current = self.cluster.is_current();
        let state = self.cluster.view();
        let has_copies = || {
            let own = state.domains().iter().filter_map(|row| row.options.copies);
            std::iter::once(state.settings().get(settings::spool::COPIES))
                .chain(own)
                .any(|rule| rule != CopyRule::Off)
        };
        let hosts = if is_current || has_copies() { state.hosts().iter().count() } else { 0 };
        protocol::is_sole_owner(is_current, self.loss(&state), hosts)
    }

    /// Why others may have taken over messages in this spool: this host is lost, or it has the disk
    /// of one that was removed.
    pub(crate) fn loss(&self, state: &State) -> Option<Loss> {
        let removed =
            self.previous.former.iter().copied().filter(|host| state.hosts().get(*host).is_none());
        std::iter::once(self.node)
            .chain(removed)
            .find_map(|host| state.loss(host).map(|epoch| Loss { host, epoch }))
    }
}

/// Decide which messages wait.
pub(crate) async fn run(cx: &Arc<Context>, queue: &QueueManager) {
    let count = async {
        loop {
            let start = Instant::now();
            sleep(CHECK_EVERY).await;
            cx.owner(|owner| owner.ran_for(CHECK_EVERY));
            if start.elapsed() >= patience() {
                cx.forget_activity(); // this process was frozen
            }
        }
    };
    let decide = async {
        let mut in_touch = Instant::now();
        loop {
            sleep(CHECK_EVERY).await;
            let (duty, is_late) =
                cx.owner(|owner| owner.assess(|waited| contact(cx, &mut in_touch, waited)));
            act(cx, queue, duty, is_late).await;
        }
    };
    tokio::join!(count, decide);
}

/// `in_touch`: when this host last had a current state and was not lost.
fn contact(cx: &Context, in_touch: &mut Instant, waited: Duration) -> Contact {
    let is_current = cx.cluster.is_current(); // before the state is read, as above
    let state = cx.cluster.view();
    let loss = cx.loss(&state);
    if is_current && loss.is_none() {
        *in_touch = Instant::now();
    }
    Contact {
        is_current,
        loss,
        hosts: state.hosts().iter().count(),
        silent: in_touch.elapsed(),
        waited,
        lost_after: state.settings().get(settings::host::LOST_AFTER),
        isolation_wait: state.settings().get(settings::spool::ISOLATION_WAIT),
    }
}

async fn act(cx: &Arc<Context>, queue: &QueueManager, duty: Duty, is_late: bool) {
    match duty {
        Duty::Deliver => {
            let suspended = cx.owner(|owner| std::mem::take(&mut owner.suspended));
            bulk::schedule(cx, queue, &Vec::from_iter(suspended)).await;
        }
        Duty::Continue => {}
        Duty::Suspend => {
            let is_up = async |holder| cx.status_of(holder).await.map(|_| holder);
            let up = join_all(cx.owner(|owner| owner.holders()).into_iter().map(is_up)).await;
            suspend(cx, queue, &Vec::from_iter(up.into_iter().flatten())).await;
        }
        Duty::Ask(loss) => {
            // Others take over only the mail that a removed host left on this disk.
            if loss.host == cx.node {
                suspend(cx, queue, &[]).await;
            }
            match give_up_taken_over(cx, queue, loss, is_late).await {
                Ok(count) => rejoin(cx, loss, count).await,
                Err(why) => tracing::info!("this host cannot return to the fleet yet: {why}"),
            }
        }
    }
}

/// Take the messages with a copy out of the schedule, unless one is on these `hosts`.
async fn suspend(cx: &Context, queue: &QueueManager, hosts: &[HostId]) {
    let ids = cx.owner(|owner| &HashSet::from_iter(owner.held_elsewhere(hosts)) - &owner.suspended);
    // A message that is being delivered is not waited for: its result is reported later.
    let take = |id| async move { Some(queue.take(id).await.ok()??.id) };
    let taken = stream::iter(ids).map(take).buffer_unordered(AT_ONCE);
    let suspended: Vec<EntryId> = taken.filter_map(std::future::ready).collect().await;
    if !suspended.is_empty() {
        let count = suspended.len();
        tracing::warn!(
            "{count} messages wait until this host has asked others whether they have taken \
             them over"
        );
    }
    cx.owner(|owner| owner.suspended.extend(suspended));
}

/// Let all hosts take over their copies, and keep these messages only as copies for them. Returns
/// their number.
async fn give_up_taken_over(
    cx: &Arc<Context>,
    queue: &QueueManager,
    Loss { host: lost, epoch }: Loss,
    is_late: bool,
) -> Result<usize, String> {
    let state = cx.cluster.view();
    // A host that was lost before this one has taken over nothing since.
    let may_have_taken_over = |host: &&Host| {
        host.id != cx.node
            && !has_left(host)
            && state.losses().epoch(host.id).is_none_or(|since| since > epoch)
    };
    let hosts: Vec<HostId> =
        state.hosts().iter().filter(may_have_taken_over).map(|h| h.id).collect();
    let mut is_complete = true;
    let mut require = |host: HostId, answer: Result<(), String>| {
        is_complete &= answer.is_ok();
        let name = cx.name_of(host);
        let why = |why| format!("{name} may have taken over messages, and does not answer: {why}");
        answer.or_else(|error| if is_late { Ok(()) } else { Err(why(error)) })
    };
    for host in hosts.iter().copied() {
        let call = Call::TakeOver { host: lost, epoch, is_owner: true };
        require(host, cx.ask(host, &call).await.map(drop))?;
    }
    let ids = cx.entries(Hold::is_ours);
    let findings = find::ask(cx, &hosts, lost, &ids).await;
    for host in hosts.iter().filter(|host| findings.missing.contains(host)) {
        require(*host, Err(findings.failures.concat()))?;
    }
    let doubt = Some(DuplicateCause::HostUnreachable);
    let verdicts = cx.owner(|owner| owner.judge(&ids, &findings, doubt));
    let verified = verify::apply(cx, queue, verdicts).await;
    if verified.busy > 0 && !is_late {
        return Err("it is delivering messages that another host has taken over".to_owned());
    }
    if !is_complete {
        let suspended = cx.owner(|owner| Vec::from_iter(owner.suspended.clone()));
        bulk::mark(cx, queue, &suspended, |_| Some(DuplicateCause::HostUnreachable)).await;
    }
    let now = cx.cluster.view();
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
async fn rejoin(cx: &Context, loss: Loss, count: usize) {
    let name = cx.name_of(cx.node);
    let command = match loss.host == cx.node {
        true => LossCommand::Return { name, epoch: loss.epoch },
        false => LossCommand::Succeed { name, removed: loss.host },
    };
    match cx.cluster.change(ACTOR, wall_time(), command).await {
        Ok(Ok(_)) => {
            tracing::info!("this host has returned; others took over {count} messages");
            cx.wake.anti_entropy.notify_one(); // its new mail needs copies
        }
        Ok(Err(refusal)) => tracing::warn!(%refusal, "cannot return to the fleet"),
        Err(error) => tracing::debug!(%error, "cannot return to the fleet yet"),
    }
}
