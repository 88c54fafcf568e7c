//! The owner lists the copies that a holder has. Some may be orphans: their messages have ended, or
//! moved on, or this disk has lost them. The owner finds out which, and instructs the holder.

use std::sync::Arc;
use std::time::Instant;

use mxfleet_cluster::{HostId, settings};
use mxfleet_spool::{EntryId, Hold};

use super::{find, verify};
use crate::copies::context::Context;
use crate::copies::evidence;
use crate::copies::findings::Plan;
use crate::copies::messages::{Call, CallAnswer, IDS_MAX};
use crate::copies::owner::Owner;
use crate::copies::owner::anti_entropy::Listing;

/// List all copies on a host, and decide about them.
pub(crate) async fn list(cx: &Arc<Context>, mut listing: Listing) -> Result<(), String> {
    let (holder, mut after) = (listing.holder, None);
    let open = |id| cx.spool.owns(id).then(|| cx.spool.open_recipients(id));
    loop {
        let reply = cx.ask(holder, &Call::List { after }).await?;
        let CallAnswer::Listed { copies } = reply else { return Err(reply.unexpected()) };
        let Some(last) = copies.last() else { break };
        after = Some(last.id);
        for copy in copies {
            cx.owner(|owner| owner.listed(&mut listing, copy, open(copy.id)));
        }
    }
    let orphans = cx.owner(|owner| owner.listed_all(listing, |id| cx.spool.owns(id)));
    if orphans.is_empty() { Ok(()) } else { resolve_orphans(cx, holder, &orphans).await }
}

/// Decide about copies at `holder`. After an error, this must be repeated.
pub(crate) async fn resolve_orphans(
    cx: &Arc<Context>,
    holder: HostId,
    ids: &[EntryId],
) -> Result<(), String> {
    if cx.loss(&cx.cluster.view()).is_some() {
        return Err("this host has not returned yet".to_owned());
    }
    // Before the others answer. Later, a transfer may be complete that its receiver did not know
    // about when it answered, and the holder would become a second owner.
    let mut holds: Vec<_> = ids.iter().map(|id| (*id, cx.spool.hold_of(*id))).collect();
    // A host whose answer breaks off counts as down. An error would keep this host from checking
    // its own queue against the holder.
    let findings = find::locate(cx, ids).await;
    holds.retain(|(id, hold)| !hold.is_some_and(Hold::is_ours) && !cx.spool.owns(*id));
    if holds.len() < ids.len() {
        cx.owner(|owner| owner.list_again(holder)); // a transfer has brought them meanwhile
    }
    let decide = |(id, hold)| (id, evidence::of_this_host(findings.of(id), holder, hold));
    let Plan { release, assign, deliver, mark } =
        Plan::new(holds.into_iter().map(decide), !findings.missing.is_empty());
    cx.owner(|owner| owner.send_tombstones(holder, &release));
    for (to, ids) in assign {
        for ids in ids.chunks(IDS_MAX) {
            cx.ask(holder, &Call::Assign { to, ids: ids.to_vec() }).await?;
        }
    }
    let mut lost = [&deliver[..], &mark[..]].concat();
    let may_have_owner = lost.iter().any(|id| findings.may_have_owner(*id));
    lost.retain(|id| !findings.in_transfer.contains(id));
    if may_have_owner && postpone(cx, holder, &lost) {
        return Ok(());
    }
    report(cx, holder, &lost);
    for (ids, is_possible) in [(deliver, false), (mark, true)] {
        for ids in ids.chunks(IDS_MAX) {
            cx.ask(holder, &Call::Deliver { ids: ids.to_vec(), is_possible }).await?;
        }
    }
    Ok(())
}

/// Let orphans wait until their transfers are complete, and every host has answered or is declared
/// lost. Returns `false` if they have waited long enough.
fn postpone(cx: &Context, holder: HostId, lost: &[EntryId]) -> bool {
    if !is_explained(cx, lost) {
        cx.owner(Owner::disk_went_back); // only a suspicion, but the rest of the queue does not wait
    }
    let limit = cx.cluster.view().settings().get(settings::spool::ISOLATION_WAIT);
    cx.owner(|owner| owner.postpone(holder, limit, Instant::now()))
}

/// Whether this host can lack these messages although its disk has not gone back in time.
fn is_explained(cx: &Context, ids: &[EntryId]) -> bool {
    ids.iter().all(|id| {
        cx.spool.is_damaged(*id)
            || cx.spool.hold_of(*id).is_some()
            || cx.previous.may_have_been_storing(*id)
    })
}

/// Log the messages that this host has lost.
fn report(cx: &Context, holder: HostId, lost: &[EntryId]) {
    if lost.is_empty() {
        return;
    }
    let (host, count) = (cx.name_of(holder), lost.len());
    tracing::warn!("{host} delivers {count} messages that this host does not have any more");
    if !is_explained(cx, lost) {
        verify::note_rollback(cx, &format!("{host} has copies of messages that it lacks"));
    }
}
