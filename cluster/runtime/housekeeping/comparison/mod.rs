//! The leader compares the digests of all states at the end of its log, and replaces the states
//! that differ.
//!
//! No host can have applied entries beyond the end of the leader's log when it is asked, unless the
//! call takes longer than a whole change. So hosts need not keep old states, and a comparison adds
//! nothing to the log.

mod replace;
#[cfg(test)]
mod tests;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use mxfleet_state::HostId;
use openraft::rt::WatchReceiver as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use self::verdict::{ComparedMember, MemberDigest, Verdict};
use crate::handle::Cluster;
use crate::membership::leadership;
use crate::node::Node;
use crate::node::differences::{self, Comparisons};
use crate::raft::replica::Difference;
use crate::transport::wire::{Answer, Ask, StateReport};

/// The pause between two comparisons of small states.
const PAUSE_MIN: Duration = Duration::from_secs(10);
/// The ratio of the pause between comparisons to the time of a digest, which reads the whole state.
/// It limits comparisons to 0.5% of a processor core.
const PAUSE_FACTOR: u32 = 200;
/// The factor by which comparisons become more frequent while a host is known to differ.
const HURRY_FACTOR: u32 = 10;
/// The timeout for a host to compute its state digest. Ten million rows take a few seconds.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(60);

/// Compares the states of all hosts, if this node is the leader and a comparison is due.
pub(super) async fn compare_if_due(cluster: Cluster) {
    let Ok(node) = cluster.node() else { return };
    let comparisons = &node.forwarder.network.comparisons;
    if node.raft.metrics().borrow_watched().current_leader != Some(node.id()) {
        *comparisons.lock() = Comparisons::default();
        return;
    }
    cluster.shared.view.replica.resume();
    if !node.is_leader() || !is_due(&comparisons.lock()) {
        return;
    }
    let reports = collect_reports(node).await;
    let took = reports.values().flatten().map(|report| report.took).max().unwrap_or(Duration::ZERO);
    let pause = PAUSE_MIN.max(took.saturating_mul(PAUSE_FACTOR));
    let begun = Instant::now();
    let has_acted = repair_differences(node, &reports).await;
    // A replacement that keeps failing must not keep the leader busy.
    let least = if has_acted { PAUSE_MIN.max(begun.elapsed()) } else { pause / HURRY_FACTOR };
    let now = Instant::now();
    comparisons.lock().next = Some((now + least, now + pause.max(least)));
}

fn is_due(findings: &Comparisons) -> bool {
    let is_urgent = findings.differences.values().any(|found| *found == Difference::Differs);
    let due = findings.next.map(|(earliest, usual)| if is_urgent { earliest } else { usual });
    due.is_none_or(|due| due <= Instant::now())
}

/// Asks each member for its state digest; a member that does not answer maps to `None`. Returns an
/// empty map for a fleet of one host.
async fn collect_reports(node: &Node) -> BTreeMap<HostId, Option<StateReport>> {
    let metrics = node.raft.metrics().borrow_watched().clone();
    let members: Vec<HostId> = metrics.membership_config.nodes().map(|(id, _)| *id).collect();
    if members.len() < 2 {
        return BTreeMap::new();
    }
    let index = metrics.last_log_index.unwrap_or(0);
    let mut calls = JoinSet::new();
    for id in members {
        let (forwarder, version) = (node.forwarder.clone(), node.config.version.clone());
        calls.spawn(async move {
            if id == forwarder.node {
                return (id, Some(differences::report(&forwarder.view, index, &version).await));
            }
            match timeout(DIGEST_TIMEOUT, forwarder.ask(id, Ask::Digest { index })).await {
                Ok(Ok(Answer::Digest(report))) => (id, Some(report)),
                Ok(_) | Err(_) => (id, None),
            }
        });
    }
    mxfleet_util::results_of(calls).await.into_iter().collect()
}

/// Records which hosts differ, and replaces their states or transfers leadership. Returns whether
/// there was something to correct.
async fn repair_differences(node: &Node, reports: &BTreeMap<HostId, Option<StateReport>>) -> bool {
    let voters: Vec<HostId> =
        node.raft.metrics().borrow_watched().membership_config.voter_ids().collect();
    let compared = |(id, report): (&HostId, &Option<StateReport>)| ComparedMember {
        id: *id,
        votes: voters.contains(id),
        found: report.as_ref().map_or(MemberDigest::Unknown, member_digest),
    };
    let members: Vec<ComparedMember> = reports.iter().map(compared).collect();
    let Some(own) = reports.get(&node.id()).and_then(|report| report.as_ref()?.digest) else {
        return false;
    };
    match verdict::judge(own, &members) {
        Verdict::LeaderDiffers => {
            record(node, reports, &members, &[node.id()]);
            if let Err(error) = leadership::transfer(&node.forwarder.proposer).await {
                tracing::warn!(%error, "this host still leads, although its state differs");
            }
            true
        }
        Verdict::Others { replace, undecided } => {
            record(node, reports, &members, &[replace.as_slice(), &undecided].concat());
            for id in &replace {
                match replace::replace(node, *id).await {
                    Ok(()) => {
                        let mut findings = node.forwarder.network.comparisons.lock();
                        findings.differences.insert(*id, Difference::Replaced);
                    }
                    Err(error) => {
                        tracing::warn!(host = name(node, *id), %error, "a state was not replaced");
                    }
                }
            }
            !replace.is_empty()
        }
    }
}

fn member_digest(report: &StateReport) -> MemberDigest {
    match report.digest {
        _ if report.difference == Some(Difference::Differs) => MemberDigest::Waiting,
        Some(digest) => MemberDigest::Digest(digest),
        None => MemberDigest::Unknown,
    }
}

/// Stores the result of a comparison for `cluster status` and the metrics, and logs the hosts that
/// newly differ.
fn record(
    node: &Node,
    reports: &BTreeMap<HostId, Option<StateReport>>,
    members: &[ComparedMember],
    differing: &[HostId],
) {
    let mut findings = node.forwarder.network.comparisons.lock();
    let before = std::mem::take(&mut findings.differences);
    for ComparedMember { id, found, .. } in members {
        let differed = before.get(id) == Some(&Difference::Differs);
        let differs = differing.contains(id) || (differed && *found == MemberDigest::Unknown);
        if differs && !differed {
            tracing::error!(host = name(node, *id), "the state of a host differs from the others");
        }
        let reported = reports.get(id).and_then(|report| report.as_ref()?.difference);
        if let Some(difference) = differs.then_some(Difference::Differs).or(reported) {
            findings.differences.insert(*id, difference);
        }
    }
}

fn name(node: &Node, id: HostId) -> String {
    node.forwarder.view.state().hosts().get(id).map_or_else(|| id.to_string(), |h| h.name.clone())
}
