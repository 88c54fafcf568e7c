//! The owner replaces the copies that are missing, or whose holder is down or leaves service.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_cluster::HostId;
use mxfleet_spool::EntryId;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::copies::context::{Context, copy_rules, wants_copies};

/// How often the set of possible holders is checked for changes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The shortest pause between two rounds of repair, since each round reads the whole index of the
/// spool.
const PAUSE: Duration = Duration::from_millis(250);
/// The longest pause between two rounds of repair while there is mail.
const ROUND_EVERY: Duration = Duration::from_secs(5);
/// How long one round of repair waits for its copies. Unfinished copies continue during the next
/// round.
const REPLACE_FOR: Duration = Duration::from_secs(4);
/// The most missing copies that are stored at the same time, so that new mail comes first.
const REPLACED_AT_ONCE: usize = 16;

/// Replaces missing copies until the node stops.
pub(crate) async fn run(cx: &Arc<Context>) {
    let (mut copying, mut rules) = (JoinSet::new(), Vec::new());
    loop {
        let (state, hosts, start) = (cx.cluster.view(), cx.usable_holders(), Instant::now());
        let now = Vec::from_iter(copy_rules(&state).map(|(name, rule)| (name.to_owned(), rule)));
        if std::mem::replace(&mut rules, now) != rules {
            cx.track(|tracker| tracker.exempt = HashSet::new());
        }
        // No copy is missing in a fleet of one host, which has nowhere to copy its messages.
        let mut lacking = match wants_copies(&state) && cx.has_others() {
            true => cx.own_messages(|it| it.holder().is_none_or(|host| !hosts.contains(&host))),
            false => Vec::new(),
        };
        drop(state);
        lacking.retain(|id| !cx.spool.is_storing(*id));
        cx.track(|tracker| {
            lacking.retain(|id| !tracker.exempt.contains(id) && cx.spool.owns(*id));
            tracker.uncopied = lacking.iter().copied().collect();
            lacking.retain(|id| !tracker.unverified.contains_key(id) && !cx.copying.is_locked(*id));
        });
        let has_more = !hosts.is_empty()
            && timeout(REPLACE_FOR, replace(cx, lacking, &mut copying)).await.is_err();
        sleep(PAUSE).await;
        while !has_more && cx.usable_holders() == hosts && start.elapsed() < ROUND_EVERY {
            tokio::select! {
                () = cx.wake.repair.notified() => break,
                () = cx.pause(CHECK_EVERY) => {}
            }
        }
    }
}

async fn replace(cx: &Arc<Context>, ids: Vec<EntryId>, copying: &mut JoinSet<bool>) {
    let mut failures = 0;
    for id in ids {
        if copying.len() >= REPLACED_AT_ONCE {
            failures =
                if matches!(copying.join_next().await, Some(Ok(false))) { failures + 1 } else { 0 };
        }
        if failures > REPLACED_AT_ONCE {
            break; // the hosts fail, not the messages
        }
        let cx = Arc::clone(cx);
        copying.spawn(async move { cx.replace_copy(id).await || !cx.spool.owns(id) });
    }
    while copying.join_next().await.is_some() {}
}

impl Context {
    /// Returns the other hosts that are in service and neither lost nor down. Copies on any other
    /// host are replaced.
    pub(super) fn usable_holders(&self) -> Vec<HostId> {
        let mut hosts = self.live_peers();
        hosts.retain(|host| self.is_in_service(*host) && !self.track(|it| it.peer(*host).is_down));
        hosts
    }
}
