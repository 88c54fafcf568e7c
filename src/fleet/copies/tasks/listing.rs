//! The owner compares its ledger with the copies that a holder has.

use std::sync::Arc;

use super::orphans;
use super::verify::Reports;
use crate::copies::Inner;
use crate::copies::messages::{Call, CallAnswer, Listed};
use mxfleet_cluster::HostId;

/// The state of a host when its copies were listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Listing {
    pub(crate) process: u64,
    /// `None` if they must be listed again.
    pub(crate) version: Option<u64>,
}

/// Compare the ledger with the copies at a host. `reports`: receives what it knows about the
/// messages of the last process.
pub(crate) async fn list(
    inner: &Arc<Inner>,
    holder: HostId,
    mut reports: Option<&mut Reports>,
) -> Result<(), String> {
    let (mut after, mut known) = (None, inner.ledger.lock().held_at(holder));
    let mut orphans = Vec::new();
    loop {
        let reply = inner.ask(holder, &Call::List { after }).await?;
        let CallAnswer::Listed { copies } = reply else { return Err(reply.unexpected()) };
        let Some(last) = copies.last() else { break };
        after = Some(last.id);
        for Listed { id, activity, open, is_outgoing } in copies {
            if !inner.spool.owns(id) {
                orphans.extend((!is_outgoing).then_some(id));
                continue;
            }
            // A copy that the last process has stored is not in the ledger yet.
            let is_known = known.remove(&id) || !inner.restart.is_older(id);
            if let Some(reports) = reports.as_mut().filter(|_| !is_known) {
                let lacks_results = open < inner.spool.open_recipients(id);
                let report = reports.entry(id).or_insert((activity, false));
                *report = (report.0.max(activity), report.1 || lacks_results);
            }
            inner.ledger.lock().add_listed(holder, id);
        }
    }
    // What is left was there before, and is not there any more: it may have been taken over.
    let (ours, departed): (Vec<_>, Vec<_>) =
        known.into_iter().partition(|id| inner.spool.owns(*id));
    inner.ledger.lock().remove(holder, departed.into_iter());
    inner.ledger.lock().miss(holder, &ours);
    match inner.loss(&inner.cluster.view()) {
        _ if orphans.is_empty() => Ok(()),
        Some(_) => Err("this host has not returned yet".to_owned()),
        None => orphans::resolve(inner, holder, &orphans).await,
    }
}
