//! Takes the place of the parts that need SQLite, DNS or listeners: bounces, the blacklist, and
//! the health of hosts.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::smtp::{Address, Envelope};
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::attempt::{Attempt, LoadedMessage, RecipientResult, ReturnPaths};
use mxfleet_delivery::verdict::Verdict;
use mxfleet_delivery::worker::{DelayReport, DelayedRecipients, Recovery, ReportOutcome, Reporter};
use mxfleet_spool::{EntryId, Message, RecoveredEntry, StatusUpdate};
use mxfleet_state::hosts::HostCommand;

use crate::host::HOSTS;
use crate::node::Node;
use crate::{chance, oracle};

/// The hosts that count as healthy.
pub(crate) fn running_hosts() -> Vec<String> {
    HOSTS.iter().filter(|host| host.node().is_some()).map(|host| host.name.clone()).collect()
}

/// Report what is left on a host that leaves service, like `src/service/mx/service.rs`.
pub(crate) async fn report_drain(node: Arc<Node>) {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        if !node.is_serving() {
            let (messages, applied) = (node.remaining(), node.host.cluster.view().applied_index());
            let report = HostCommand::QueueRemaining { id: node.host.id, messages, applied };
            let _ = node.host.cluster.change("node", wall_time(), report).await; // it is repeated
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
        attempts: &'a [(Attempt, Vec<RecipientResult>)],
    ) -> BoxFuture<'a, ReportOutcome> {
        Box::pin(async move {
            chance::wait(0..50).await;
            // Mail without a bounce is queued again after an outage. Once is enough for a run.
            let silent = attempts.iter().filter(|(attempt, _)| {
                attempt.id.micros() % 4 == 1 && attempt.message.envelope.requeued_from.is_none()
            });
            let results = silent.flat_map(|(_, results)| results);
            let no_bounces = results.map(|result| (result.recipient, "its sender is forged"));
            ReportOutcome { no_bounces: Ok(no_bounces.collect()), generated: Vec::new() }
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

/// Requeued mail has the same text as its original, so its sender tells the servers which it is.
impl ReturnPaths for NoReports {
    fn applies(&self, message: &LoadedMessage) -> bool {
        message.envelope.requeued_from.is_some()
    }

    fn envelope<'a>(
        &'a self,
        id: EntryId,
        message: &'a LoadedMessage,
        recipient: u32,
    ) -> BoxFuture<'a, Envelope> {
        let sender = format!("{}@sender.test", oracle::number_for(id, &message.envelope));
        let envelope = Envelope {
            mail_from: Some(Address::parse(&sender, false).unwrap()),
            recipients: vec![message.envelope.recipients[recipient as usize].clone()],
            ..Envelope::clone(&message.envelope)
        };
        Box::pin(async { envelope })
    }

    fn delivered(&self, _: EntryId, _: u32, _: &Envelope) {}
}
