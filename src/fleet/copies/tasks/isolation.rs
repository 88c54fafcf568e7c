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
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{State, settings};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::EntryId;
use tokio::time::sleep;

use super::{bulk, rejoin};
use crate::copies::context::Context;
use crate::copies::owner::Owner;
use crate::copies::owner::intents::patience;
use crate::copies::protocol;
use crate::copies::protocol::{Contact, Duty, Loss};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// How often the other hosts are asked about disputed messages.
const SETTLE_EVERY: Duration = Duration::from_secs(5);
/// Messages that are taken out of the schedule at the same time.
const AT_ONCE: usize = 32;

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
    let settle = async {
        loop {
            sleep(SETTLE_EVERY).await;
            let limit = cx.cluster.view().settings().get(settings::spool::ISOLATION_WAIT);
            if let Some((loss, ids)) = cx.owner(|owner| owner.disputed(limit)) {
                suspend(cx, queue, ids.clone()).await;
                rejoin::settle(cx, queue, loss, ids).await;
            }
        }
    };
    tokio::join!(count, decide, settle);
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
        Duty::Deliver => bulk::schedule(cx, queue, &cx.owner(Owner::resume)).await,
        Duty::Continue => {}
        Duty::Suspend => {
            let is_up = async |holder| cx.status_of(holder).await.map(|_| holder);
            let up = join_all(cx.owner(|owner| owner.holders()).into_iter().map(is_up)).await;
            let up = Vec::from_iter(up.into_iter().flatten());
            suspend(cx, queue, cx.owner(|owner| owner.held_elsewhere(&up))).await;
        }
        Duty::Ask(loss) => {
            // Others take over only the mail that a removed host left on this disk.
            if loss.host == cx.node {
                suspend(cx, queue, cx.owner(|owner| owner.held_elsewhere(&[]))).await;
            }
            if let Err(why) = rejoin::run(cx, queue, loss, is_late).await {
                tracing::info!("this host cannot return to the fleet yet: {why}");
            }
        }
    }
}

/// Take messages out of the schedule.
async fn suspend(cx: &Context, queue: &QueueManager, ids: Vec<EntryId>) {
    let ids: HashSet<EntryId> =
        cx.owner(|owner| ids.into_iter().filter(|id| owner.may_suspend(*id)).collect());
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
