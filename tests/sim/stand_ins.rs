//! Takes the place of the parts that need SQLite, DNS or listeners: the trace, bounces, the
//! blacklist, and the health of hosts.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::telemetry::delivery_log::{
    self, Acceptance, EarlierResult, Observer, Rejection, Status,
};
use mxfleet_cluster::HostCommand;
use mxfleet_delivery::attempt::{Attempt, LoadedMessage, RecipientResult, ReturnPaths};
use mxfleet_delivery::verdict::Verdict;
use mxfleet_delivery::worker::{
    ConnectionShares, DelayReport, Delayed, Recovery, Reported, Reporter,
};
use mxfleet_spool::{EntryId, Message, RecoveredEntry, StatusUpdate};

use crate::host::{HOSTS, Host};
use crate::node::Node;
use crate::{chance, history, oracle};

/// Shows the delivery log of a host to the oracle.
pub(crate) struct Log(pub(crate) &'static Host);

impl Observer for Log {
    fn accepted(&self, _: &Acceptance<'_>) {}

    fn transferred(&self, acceptance: &Acceptance<'_>, _: &[EarlierResult<'_>]) {
        history::note(Some(oracle::number_of(acceptance.from())), "adds it to its queue");
        self.0.activity.notify_waiters();
    }

    fn attempted(&self, attempt: &delivery_log::Attempt<'_>) {
        oracle::logged(attempt);
        if attempt.status != Status::Deferred || attempt.duplicate.is_some() {
            self.0.activity.notify_waiters();
        } else if attempt.reply.starts_with(oracle::MOVED) {
            self.0.transfer.notify_waiters();
        }
    }

    fn rejected(&self, _: &Rejection<'_>) {}

    fn counted(&self, _: &Rejection<'_>) {}
}

/// The hosts that count as healthy.
pub(crate) fn running_hosts() -> Vec<String> {
    HOSTS.iter().filter(|host| host.node().is_some()).map(|host| host.name.clone()).collect()
}

/// Report what is left on a host that leaves service, like `src/service/mx/service.rs`.
pub(crate) async fn report_drain(node: Arc<Node>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if !node.is_serving() {
            let (messages, applied) = (node.remaining(), node.cluster.view().applied_index());
            let report = HostCommand::QueueRemaining { id: node.id, messages, applied };
            let _ = node.cluster.change("node", wall_time(), report).await; // it is repeated
        }
    }
}

/// Writes no bounces, and reports nothing to the fleet.
pub(crate) struct NoReports;

impl Reporter for NoReports {
    fn is_forged<'a>(&'a self, _: &'a LoadedMessage) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    fn must_report(&self, _: &Attempt, result: &RecipientResult) -> bool {
        matches!(result.verdict, Verdict::Fail { .. })
    }

    fn report<'a>(&'a self, _: &'a Attempt, _: &'a [RecipientResult]) -> BoxFuture<'a, Reported> {
        Box::pin(async {
            chance::wait(0..50).await;
            Reported { no_bounces: Ok(Vec::new()), generated: Vec::new() }
        })
    }

    fn attempted(&self, _: &Attempt, _: &RecipientResult) {}

    fn recorded(&self, _: &Attempt, _: &RecipientResult) {}

    fn report_delay<'a>(
        &'a self,
        _: &'a Attempt,
        _: Delayed<'a>,
    ) -> BoxFuture<'a, Option<DelayReport>> {
        Box::pin(async { None })
    }
}

impl Recovery for NoReports {
    fn found(&self, _: &RecoveredEntry) {}

    fn incomplete(&self) -> BTreeSet<EntryId> {
        BTreeSet::new()
    }

    fn complete<'a>(&'a self, _: &'a Message) -> BoxFuture<'a, Vec<StatusUpdate>> {
        Box::pin(async { Vec::new() })
    }

    fn must_stay(&self, _: &Message) -> bool {
        false
    }

    fn removed(&self, _: EntryId, _: &Envelope) {}
}

impl ReturnPaths for NoReports {
    fn applies(&self, _: &LoadedMessage) -> bool {
        false
    }

    fn envelope<'a>(&'a self, _: EntryId, _: &'a LoadedMessage, _: u32) -> BoxFuture<'a, Envelope> {
        unreachable!("it applies to no message")
    }

    fn delivered(&self, _: EntryId, _: u32, _: &Envelope) {}
}

impl ConnectionShares for NoReports {
    fn share(&self, _: SocketAddr, limit: u32) -> u32 {
        limit
    }
}
