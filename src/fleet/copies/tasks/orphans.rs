//! Copies of messages that their owner does not have: they have ended, or moved on, or its disk has
//! lost them. The owner finds out which, and instructs the holder.

use std::collections::BTreeMap;
use std::sync::Arc;

use mxfleet_cluster::HostId;
use mxfleet_spool::{EntryId, Hold};

use super::find;
use crate::copies::Inner;
use crate::copies::evidence::{self, Orphan};
use crate::copies::messages::{Call, IDS_MAX};
use crate::copies::owner::Release;

/// Decide about copies at `holder`. After an error, this must be repeated.
pub(crate) async fn resolve(
    inner: &Arc<Inner>,
    holder: HostId,
    ids: &[EntryId],
) -> Result<(), String> {
    let others = inner.others();
    // Before the others answer. Later, a transfer may be complete that its receiver did not know
    // about when it answered, and the holder would become a second owner.
    let holds: Vec<_> = ids.iter().map(|id| (*id, inner.spool.hold_of(*id))).collect();
    let findings = find::ask(inner, &others, inner.node, ids).await;
    if let Some(why) = findings.failures.first() {
        return Err(why.clone());
    }
    let is_complete = findings.is_complete();
    let (mut assigned, mut lost) =
        (BTreeMap::<HostId, Vec<EntryId>>::new(), [Vec::new(), Vec::new()]);
    for (id, hold) in holds {
        if hold.is_some_and(Hold::is_ours) || inner.spool.owns(id) {
            continue;
        }
        match evidence::of_this_host(findings.of(id), holder, hold) {
            Orphan::Release => inner.ledger.lock().release(holder, id, Release::Ended),
            Orphan::Assign(owner) => assigned.entry(owner).or_default().push(id),
            Orphan::Deliver { is_possible } => {
                lost[usize::from(is_possible || !is_complete)].push(id);
            }
            Orphan::Keep => {}
        }
    }
    for (to, ids) in assigned {
        for ids in ids.chunks(IDS_MAX) {
            inner.ask(holder, &Call::Assign { to, ids: ids.to_vec() }).await?;
        }
    }
    report(inner, holder, &lost.concat());
    for (ids, is_possible) in lost.iter().zip([false, true]) {
        for ids in ids.chunks(IDS_MAX) {
            inner.ask(holder, &Call::Deliver { ids: ids.to_vec(), is_possible }).await?;
        }
    }
    Ok(())
}

/// Log the messages that this host has lost.
fn report(inner: &Inner, holder: HostId, lost: &[EntryId]) {
    if lost.is_empty() {
        return;
    }
    let (host, count) = (inner.name_of(holder), lost.len());
    tracing::warn!("{host} delivers {count} messages that this host does not have any more");
    let is_explained = |id: &EntryId| {
        inner.spool.is_damaged(*id)
            || inner.spool.hold_of(*id).is_some()
            || inner.restart.may_have_been_storing(*id)
    };
    if !lost.iter().all(is_explained) {
        inner.restart.note_rollback(&format!("{host} has copies of messages that it lacks"));
    }
}
