//! The owner compares its queue with the copies every few seconds, and replaces missing ones. So no
//! failure of either side needs a procedure of its own.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::queue_clock::QueueTime;
use mxfleet_cluster::settings::CopyRule;
use mxfleet_cluster::{Host, HostId, Presence, State, settings};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_spool::{EntryId, Hold};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{listing, verify};
use crate::copies::context::Context;
use crate::copies::messages::Status;
use crate::copies::owner::Owner;

/// How often the other hosts are asked whether they have restarted.
const SURVEY_EVERY: Duration = Duration::from_secs(2);
/// The shortest pause between two rounds, since each one reads the whole index.
const PAUSE: Duration = Duration::from_millis(250);
/// How often the queue is compared with the copies if nothing has happened.
const COMPARE_EVERY: Duration = Duration::from_secs(10);
/// How often the holders are asked which copies they have.
const LIST_EVERY: Duration = Duration::from_secs(600);
/// How long one round waits for missing copies. Their transfers continue during the next survey.
const REPLACE_FOR: Duration = Duration::from_secs(4);
/// Missing copies that are stored at the same time: new mail comes first.
const REPLACED_AT_ONCE: usize = 16;
/// Messages that are looked up under one lock.
const AT_ONCE: usize = 1000;

/// Which mail is copied.
#[derive(PartialEq, Eq)]
struct Rules {
    default: CopyRule,
    /// Domains with their own rule.
    domains: Vec<(String, CopyRule)>,
}

impl Rules {
    fn of(state: &State) -> Self {
        let own =
            state.domains().iter().filter_map(|row| Some((row.name.clone(), row.options.copies?)));
        Self { default: state.settings().get(settings::spool::COPIES), domains: own.collect() }
    }

    fn want_copies(&self) -> bool {
        let own = self.domains.iter().map(|(_, rule)| *rule);
        own.chain([self.default]).any(|rule| rule != CopyRule::Off)
    }
}

/// Compare until the node stops.
pub(crate) async fn run(cx: &Arc<Context>, queue: &QueueManager) {
    let (mut rules, mut hosts) = (Rules::of(&cx.cluster.view()), Vec::new());
    let (mut compared, mut listed, mut is_due) = (Instant::now(), Instant::now(), true);
    let mut copying = JoinSet::new();
    loop {
        if listed.elapsed() >= LIST_EVERY {
            listed = Instant::now();
            cx.owner(Owner::list_all_again);
            cx.owner(|owner| owner.keep_exempt(|id| cx.spool.owns(id)));
        }
        is_due |= survey(cx, queue, &mut hosts).await;
        verify::check(cx, queue, &cx.owner(|owner| Vec::from_iter(owner.unverified().clone())))
            .await;
        if is_due || compared.elapsed() >= COMPARE_EVERY {
            compared = Instant::now();
            if std::mem::replace(&mut rules, Rules::of(&cx.cluster.view())) != rules {
                cx.owner(|owner| owner.keep_exempt(|_| false));
            }
            is_due = compare(cx, &rules, &hosts, &mut copying).await;
        }
        sleep(PAUSE).await;
        is_due = is_due || timeout(SURVEY_EVERY, cx.wake.anti_entropy.notified()).await.is_ok();
    }
}

/// Find the `hosts` that can store copies, and list the copies that may have changed. Returns
/// whether anything is new.
async fn survey(cx: &Arc<Context>, queue: &QueueManager, hosts: &mut Vec<HostId>) -> bool {
    let state = cx.cluster.view();
    let others: Vec<&Host> = state.hosts().iter().filter(|host| host.id != cx.node).collect();
    let answers = join_all(others.iter().map(|host| cx.status_of(host.id))).await;
    let is_cut_off = answers.iter().all(Option::is_none) && !cx.cluster.is_current();
    if is_cut_off && cx.owner(Owner::cut_off) {
        cx.forget_activity();
    }
    let (before, mut is_new, mut is_complete) = (std::mem::take(hosts), false, true);
    for (host, status) in others.into_iter().zip(answers) {
        let Some(Status { process, version, queue_time_us, .. }) = status else { continue };
        queue.clock().follow(QueueTime { us: queue_time_us });
        if let Some(listing) = cx.owner(|owner| owner.answered(host.id, process, version)) {
            is_new = true;
            if let Err(why) = listing::list(cx, listing).await {
                tracing::debug!(host = host.name, "cannot compare its copies yet: {why}");
                cx.owner(|owner| owner.list_again(host.id));
                is_complete = false;
                continue;
            }
            is_complete &= cx.owner(|owner| owner.reconciled(host.id, process));
        }
        hosts.extend(host.is_in_service().then_some(host.id));
    }
    verify::check_start(cx, queue).await;
    cx.owner(|owner| owner.surveyed(is_complete, is_cut_off));
    is_new || *hosts != before
}

/// Compare all messages with their copies, and store those that are missing on `hosts`. Returns
/// whether there is more to store.
async fn compare(
    cx: &Arc<Context>,
    rules: &Rules,
    hosts: &[HostId],
    copying: &mut JoinSet<bool>,
) -> bool {
    let state = cx.cluster.view();
    let is_gone =
        |id| matches!(state.hosts().presence(id), Presence::RemovedEmpty | Presence::RemovedLost);
    cx.owner(|owner| owner.forget_hosts(is_gone));
    cx.owner(|owner| owner.forget_older(|id| cx.spool.owns(id)));
    let copied = resolve_departed(cx).await;
    // Whether a domain wants no copies is found out when its message is read.
    let mut wanted = if rules.want_copies() { cx.entries(Hold::is_ours) } else { copied };
    wanted.retain(|id| !cx.spool.is_storing(*id));
    let lacking = |ids| cx.owner(|owner| owner.lacking(ids, hosts));
    let lacking = wanted.chunks(AT_ONCE).flat_map(lacking).collect();
    // A fleet of one host has nowhere to copy them.
    let is_alarming = rules.want_copies() && cx.has_others();
    let missing = cx.owner(|owner| owner.recount(lacking, |id| is_alarming && cx.spool.owns(id)));
    let has_more = !hosts.is_empty() && replace(cx, &missing, copying).await;
    let can_hold = |id| state.hosts().get(id).is_some_and(Host::is_in_service);
    let is_alone = !cx.others().into_iter().any(can_hold);
    cx.owner(|owner| owner.release_others(hosts, |id| is_alone && !can_hold(id)));
    has_more
}

/// Decide about the copies of messages that have left this host without a tombstone. Returns the
/// other messages with copies.
async fn resolve_departed(cx: &Arc<Context>) -> Vec<EntryId> {
    let copied = cx.owner(|owner| owner.held_elsewhere(&[]));
    let (copied, departed): (Vec<_>, Vec<_>) =
        copied.into_iter().partition(|id| cx.spool.owns(*id));
    cx.collect_ends();
    // One may have come back since.
    let departed = departed.into_iter().filter(|id| !cx.spool.owns(*id));
    for (holder, ids) in cx.owner(|owner| owner.departed(departed)) {
        if listing::resolve_orphans(cx, holder, &ids).await.is_err() {
            cx.owner(|owner| owner.list_again(holder));
        }
    }
    copied
}

/// Store missing copies. Returns whether more are missing, and hosts can store them.
async fn replace(cx: &Arc<Context>, missing: &[EntryId], copying: &mut JoinSet<bool>) -> bool {
    // A transfer of an earlier round may end during this one, and must not be repeated then.
    let missing: Vec<EntryId> =
        missing.iter().copied().filter(|id| !cx.copying.is_locked(*id)).collect();
    let round = async {
        for id in missing {
            if copying.len() >= REPLACED_AT_ONCE
                && matches!(copying.join_next().await, Some(Ok(false)))
            {
                break;
            }
            let cx = Arc::clone(cx);
            // It may be delivered in the meantime.
            copying.spawn(async move { cx.copy_stored(id).await || !cx.spool.owns(id) });
        }
        while copying.join_next().await.is_some() {}
    };
    timeout(REPLACE_FOR, round).await.is_err()
}
