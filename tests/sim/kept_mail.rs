//! The filter that rejects mail, and the operators who release, delete and erase kept mail.

use std::sync::Arc;

use mxfleet_base::smtp::AddressSearch;
use mxfleet_base::smtp::{AllowRule, Envelope, Quarantined};
use mxfleet_base::system::clock::wall_us;
use mxfleet_delivery::kept::{KeptFilter, KeptRow};
use mxfleet_delivery::matcher::Matcher;
use mxfleet_spool::{Draft, EntryId, RecipientOutcome, RecipientState};

use crate::chance::{one_of, percent, wait};
use crate::host::{HOSTS, Host};
use crate::node::Node;
use crate::oracle;
use crate::traffic::OPERATOR;

/// What `src/inbound` does with a message that it rejects after its text.
pub(crate) async fn quarantine(number: usize, mut draft: Draft, mut envelope: Envelope) {
    let (author, subject, score, may_be_malware) = Default::default();
    let allow = AllowRule::Impossible(String::new());
    envelope.quarantined =
        Some(Box::new(Quarantined { author, subject, score, may_be_malware, allow }));
    let (outcome, at_us) = (Some(RecipientOutcome::Quarantined), Some(wall_us()));
    let state = RecipientState { outcome, at_us, ..RecipientState::default() };
    let states = vec![state; envelope.recipients.len()];
    oracle::filtered(number);
    // The sender has its `550`, so nothing is promised until the message is stored.
    if draft.push(oracle::text(number).as_bytes()).await.is_ok()
        && draft.quarantine(envelope, states).await.is_ok()
    {
        oracle::quarantined(number);
    }
}

/// Change a kept message now and then. Several operators may do that at once.
pub(crate) async fn operate() {
    loop {
        wait(0..2500).await;
        let host = Host::any();
        if let Some(node) = host.node().filter(|node| !node.workers.stop.is_cancelled()) {
            node.tasks.spawn_on(change_one(host, Arc::clone(&node)), &node.runtime);
        }
    }
}

/// Press a button in one row of a list of kept mail, or forget its sender.
async fn change_one(host: &'static Host, node: Arc<Node>) {
    let all = KeptFilter { is_quarantined: percent(50), ..KeptFilter::default() };
    let rows = node.queue.kept_summary(&all, None).await.unwrap().first;
    if rows.is_empty() {
        return;
    }
    let row = one_of(&rows);
    let id: EntryId = row.id.parse().unwrap();
    let to = percent(50).then(|| AddressSearch::new(&row.to, ""));
    let filter = KeptFilter { ids: vec![id], matcher: Matcher { to, ..Matcher::default() }, ..all };
    if !oracle::knows(id) {
        return;
    } else if percent(75) {
        return requeue(host, &node, id, &filter).await;
    }
    let is_forgotten = percent(30);
    oracle::discarding(id, is_forgotten);
    let is_done = match is_forgotten {
        true => forget(&node, &row).await.contains(&id),
        false => node.queue.discard(id, &filter, OPERATOR).await.is_ok(),
    };
    if is_done && node.copies.sync_records(&[id]).await == 0 {
        oracle::discarded(host, id, &row.to);
    }
}

/// Returns the messages that are erased.
async fn forget(node: &Node, row: &KeptRow) -> Vec<EntryId> {
    let person = node.host.cluster.view().person(&row.from);
    node.queue.erase_kept(person).await.unwrap_or_default()
}

async fn requeue(host: &'static Host, node: &Node, id: EntryId, filter: &KeptFilter) {
    // The oracle notices a message that is missing without a cause.
    match node.queue.requeue(id, filter, OPERATOR).await {
        Ok(_) => _ = node.copies.sync_records(&[id]).await,
        Err(error) => host.note(&format!("cannot requeue {id}: {error}")),
    }
}

/// The operator queues all mail again that any host lists as kept.
pub(crate) async fn requeue_all() {
    for host in HOSTS.iter() {
        let on_host = |node: Arc<Node>| async move {
            for is_quarantined in [false, true] {
                let all = KeptFilter { is_quarantined, ..KeptFilter::default() };
                for id in node.queue.kept_ids(&all).await.unwrap() {
                    requeue(host, &node, id, &KeptFilter { ids: vec![id], ..all.clone() }).await;
                }
            }
        };
        host.run(on_host).await.unwrap();
    }
}
