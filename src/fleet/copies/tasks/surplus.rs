//! Deletes surplus copies: those whose records name this host neither as the owner nor as the
//! holder.
//!
//! No stub remains. The surplus copy itself stays for a minute, and rejects late calls meanwhile. A
//! call that is later still can only create a copy, because a text never comes with a record that
//! makes its receiver the owner.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_spool::{EntryId, Message};
use mxfleet_state::HostId;
use mxfleet_state::settings::CopyRule;

use super::bulk;
use super::replicate::copy_rule_for;
use crate::copies::context::{Context, copy_rules, count};
use crate::copies::messages::Assurance;
use crate::copies::rules;

/// A surplus copy stays at least this long, unless this host leaves service. Its record rejects
/// outdated calls that are still on their way, and its text is available if the fault is not over.
const GRACE: Duration = Duration::from_mins(1);
/// How often a host that leaves service tries to delete its copies.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The most messages in one call. The called hosts read the whole text of each message.
pub(super) const BATCH_SIZE: usize = 64;

/// Deletes surplus copies until the node stops.
pub(crate) async fn run(cx: &Arc<Context>) {
    let (mut known, mut swept) = (HashSet::new(), Instant::now());
    loop {
        cx.pause(CHECK_EVERY).await;
        let is_leaving = !cx.is_in_service(cx.node);
        if !is_leaving && swept.elapsed() < GRACE {
            continue;
        }
        let dispensable = if is_leaving { dispensable_copies(cx).await } else { HashSet::new() };
        let surplus = cx
            .spool
            .select(|id, it| it.hosts().all(|host| host != cx.node) || dispensable.contains(&id));
        let mut due = BTreeMap::<Vec<HostId>, Vec<EntryId>>::new();
        for (id, ownership) in surplus.iter().filter(|(id, _)| is_leaving || known.contains(id)) {
            due.entry(ownership.hosts().filter(|host| *host != cx.node).collect())
                .or_default()
                .push(*id);
        }
        for (hosts, ids) in due {
            for ids in ids.chunks(BATCH_SIZE) {
                delete(cx, &hosts, ids, &dispensable).await;
            }
        }
        (known, swept) = (surplus.into_iter().map(|(id, _)| id).collect(), Instant::now());
    }
}

/// Returns the copies that will get no replacement, because no host but the owner is left or their
/// domains want no copies.
async fn dispensable_copies(cx: &Context) -> HashSet<EntryId> {
    let (state, copies) = (cx.cluster.view(), cx.spool.select(|_, it| it.owner() != cx.node));
    let ids = Vec::from_iter(copies.into_iter().map(|(id, _)| id));
    if cx.is_sole_owner() && cx.candidates().len() == 1 {
        ids.into_iter().collect()
    } else if copy_rules(&state).any(|(_, rule)| rule == CopyRule::Off) {
        let is_exempt = move |it: Message| {
            (copy_rule_for(&state, &it.envelope) == CopyRule::Off).then_some(it.id)
        };
        bulk::read(cx, &ids, is_exempt).await.0.into_iter().collect()
    } else {
        HashSet::new()
    }
}

async fn delete(
    cx: &Arc<Context>,
    hosts: &[HostId],
    ids: &[EntryId],
    dispensable: &HashSet<EntryId>,
) {
    let rows = cx.record_rows(ids);
    let poll = cx.poll_hosts(hosts, &rows, Assurance::Intact, 0).await;
    for (id, sent, _) in rows {
        let may_delete =
            |record| rules::may_delete(record, !dispensable.contains(&id), &poll.replies(id));
        cx.track(|tracker| {
            // An unverified message may still get the result of a delivery by this host.
            let is_unchanged = cx.spool.record_of(id).as_ref() == Some(&sent)
                && !tracker.unverified.contains_key(&id);
            if is_unchanged && sent.ownership().is_some_and(may_delete) {
                cx.spool.remove_copy(id);
                count("released", 1);
            }
        });
    }
    if let Err(error) = cx.spool.flush().await {
        tracing::debug!(%error, "cannot delete surplus copies yet");
    }
}
