//! Takes the place of the parts that need SQLite, DNS or listeners: bounces, the blacklist, and
//! the health of hosts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::Envelope;
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::attempt::{Attempt, LoadedMessage, RecipientResult, ReturnPaths};
use mxfleet_delivery::verdict::Verdict;
use mxfleet_delivery::worker::{DelayReport, DelayedRecipients, Recovery, ReportOutcome, Reporter};
use mxfleet_spool::{EntryId, Message, RecoveredEntry, StatusUpdate};
use mxfleet_state::hosts::HostCommand;

use crate::chance;
use crate::host::HOSTS;
use crate::node::Node;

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

    fn may_bounce(&self, attempt: &Attempt, result: &RecipientResult) -> bool {
        // Half of the messages gather their failures, and the others report them at once.
        self.must_report(attempt, result) && attempt.id.micros().is_multiple_of(2)
    }

    fn report<'a>(
        &'a self,
        _: &'a [(Attempt, Vec<RecipientResult>)],
    ) -> BoxFuture<'a, ReportOutcome> {
        Box::pin(async {
            chance::wait(0..50).await;
            ReportOutcome { no_bounces: Ok(Vec::new()), generated: Vec::new() }
        })
    }

    fn on_attempt(&self, _: &Attempt, _: &RecipientResult) {}

    fn on_record(&self, _: &Attempt, _: &RecipientResult) {}

    fn report_delay<'a>(
        &'a self,
        _: &'a Attempt,
        _: DelayedRecipients<'a>,
    ) -> BoxFuture<'a, Option<DelayReport>> {
        Box::pin(async { None })
    }
}

impl Recovery for NoReports {
    fn on_found(&self, _: &RecoveredEntry) {}

    fn incomplete_messages(&self) -> BTreeSet<EntryId> {
        BTreeSet::new()
    }

    fn unrecorded_results<'a>(&'a self, _: &'a Message) -> BoxFuture<'a, Vec<StatusUpdate>> {
        Box::pin(async { Vec::new() })
    }

    fn must_stay(&self, _: &Message) -> bool {
        false
    }

    fn on_removed(&self, _: EntryId, _: &Envelope) {}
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
