//! Asks the other hosts what they know about messages, and answers such questions.

use std::collections::HashSet;
use std::sync::Arc;

use futures_util::future::join_all;
use mxfleet_cluster::{HostId, spawn_blocking};
use mxfleet_spool::{EntryId, Hold};

use crate::copies::context::Context;
use crate::copies::evidence::Found;
use crate::copies::findings::Findings;
use crate::copies::messages::{Call, CallAnswer};

/// Messages in one call, whose answer must fit into its body.
const IDS_MAX: usize = 50_000;

/// What the tombstones on this host and `hosts` show about messages of `owner`. Hosts that
/// are down are left out.
pub(crate) async fn ask(
    cx: &Arc<Context>,
    hosts: &[HostId],
    owner: HostId,
    ids: &[EntryId],
) -> Findings {
    let mut findings = Findings::default();
    findings.add(in_tombstones(cx, ids.to_vec()).await);
    let (recorded, open): (Vec<EntryId>, Vec<EntryId>) =
        ids.iter().partition(|id| findings.of(**id) == Found::End);
    findings.recorded.extend(recorded);
    if open.is_empty() {
        return findings;
    }
    findings.missing.extend(hosts);
    let ask = async |host| {
        cx.status_of(host).await?;
        Some((host, ask_host(cx, host, owner, &open).await))
    };
    for (host, answer) in join_all(hosts.iter().copied().map(ask)).await.into_iter().flatten() {
        match answer {
            Ok(found) => {
                findings.merge(found);
                findings.missing.remove(&host);
            }
            Err(why) => findings.failures.push(format!("{}: {why}", cx.name_of(host))),
        }
    }
    findings
}

/// Look for the owners of messages that this host had. Hosts answer at different moments, so the
/// receiver of a transfer may answer before it, and the sender after it. A second round finds those.
pub(crate) async fn locate(cx: &Arc<Context>, ids: &[EntryId]) -> Findings {
    let mut findings = ask(cx, &cx.others(), cx.node, ids).await;
    let is_unclaimed =
        |id: &EntryId| findings.of(*id) <= Found::Doubt && !findings.may_have_owner(*id);
    let unclaimed: Vec<EntryId> = ids.iter().copied().filter(is_unclaimed).collect();
    findings.merge(ask(cx, &cx.others(), cx.node, &unclaimed).await);
    findings
}

async fn ask_host(
    cx: &Context,
    host: HostId,
    owner: HostId,
    ids: &[EntryId],
) -> Result<Findings, String> {
    let mut all = Findings::default();
    for ids in ids.chunks(IDS_MAX) {
        let reply = cx.ask(host, &Call::Find { owner, ids: ids.to_vec() }).await?;
        let CallAnswer::Found { found, in_transfer } = reply else {
            return Err(reply.unexpected());
        };
        all.add(found);
        all.in_transfer.extend(in_transfer);
    }
    Ok(all)
}

/// What this host knows about messages of `owner`.
pub(crate) async fn answer(
    cx: &Arc<Context>,
    caller: HostId,
    owner: HostId,
    ids: Vec<EntryId>,
) -> CallAnswer {
    let mut in_transfer = Vec::new();
    let in_spool = |id| {
        cx.holder(|holder| {
            let hold = cx.spool.hold_of(id)?;
            in_transfer.extend(matches!(hold, Hold::Outgoing { .. }).then_some(id));
            Some((id, holder.asked(id, hold, caller, owner)?))
        })
    };
    // This host does not deliver a disputed message, so no other one must give it up.
    let undisputed = ids.iter().copied().filter(|id| !cx.owner(|owner| owner.is_disputed(*id)));
    // In this order, because a message has a tombstone when it has left the spool.
    let mut found: Vec<(EntryId, Found)> = undisputed.filter_map(in_spool).collect();
    found.extend(in_tombstones(cx, ids).await);
    CallAnswer::Found { found, in_transfer }
}

/// Those of `ids` that have a tombstone on this host.
pub(crate) async fn ended(cx: &Arc<Context>, ids: Vec<EntryId>) -> HashSet<EntryId> {
    let found = in_tombstones(cx, ids).await.into_iter();
    found.filter_map(|(id, found)| (found == Found::End).then_some(id)).collect()
}

/// The messages that have ended, and those whose tombstones may be missing.
async fn in_tombstones(cx: &Arc<Context>, ids: Vec<EntryId>) -> Vec<(EntryId, Found)> {
    if ids.is_empty() {
        return Vec::new();
    }
    cx.collect_ends();
    let cx = Arc::clone(cx);
    let search = spawn_blocking(move || {
        let (ended, forgotten_us) = cx.tombstones.find(&ids);
        let found = |id: EntryId| match ended.contains(&id) {
            true => Some((id, Found::End)),
            false => (id.micros() <= forgotten_us).then_some((id, Found::Doubt)),
        };
        ids.into_iter().filter_map(found).collect()
    });
    search.await.unwrap_or_default() // it fails only when the node stops
}
