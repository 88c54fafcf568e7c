//! Answers trace queries about the mail that this host has handled.

use mxfleet_cluster::{Cluster, Topic};
use mxfleet_delivery::queue::RecipientStatus;
use mxfleet_delivery::worker::{OperateError, QueueManager};
use mxfleet_fleet::copies::Copies;
use mxfleet_fleet::peers::QueryHandler;
use mxfleet_fleet::trace_log::TraceReplicator;
use mxfleet_reports::trace::{
    Filter, MessageHistory, SearchResult, Trace, TraceRow, TraceStatus, stored_address,
};
use mxfleet_spool::EntryId;
use mxfleet_state::settings::recipient::DELIMITER;
use mxfleet_state::{HostId, OwnerId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::turns::Turns;

/// The size to which a search result is trimmed. Other hosts refuse answers of more than 2 MiB.
const ANSWER_BYTES_MAX: usize = 3 << 19;

/// Searches the trace and the queue of this host.
pub struct TraceHandler {
    /// Provides the replicated state, for the names of hosts and the trace's retention.
    pub cluster: Cluster,
    /// The name of this host.
    pub node: String,
    /// This host's records of what has happened to each message.
    pub trace: Trace,
    /// This host's queue, which shows whether a message still waits and when its next attempt is.
    pub queue: QueueManager,
    /// Shows which queued messages have a copy on another host.
    pub copies: Copies,
    /// Finds the replicas that keep the trace records of other hosts.
    pub trace_log: TraceReplicator,
    /// Limits concurrent searches, so that they do not slow down mail.
    pub turns: Turns,
}

/// A query about the trace, as it is sent to each host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceQuery {
    /// If set, restricts the query to the mail of this customer.
    pub customer: Option<OwnerId>,
    /// If set, the receiver searches its replica of this host's records instead of its own records.
    pub origin: Option<HostId>,
    /// The kind of query, with its parameters.
    pub subject: Subject,
}

/// What a trace query asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Subject {
    /// Searches for messages and rejections that match the filter.
    Search(Filter),
    /// Requests the full history of one message.
    History(EntryId),
}

/// A host's answer to a `TraceQuery`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TraceAnswer {
    /// Answers a search with the matching rows.
    SearchResult(SearchResult),
    /// Holds the history of the message, or `None` if the host has no record of it.
    History(Option<KnownMessage>),
}

/// All that a host knows about a message.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct KnownMessage {
    /// The recorded events of the message on this host.
    pub history: MessageHistory,
    /// The name of the host that accepted the message.
    pub accepted_by: Option<String>,
    /// The next step for each recipient that is still in the queue of this host.
    pub next: Vec<NextAttempt>,
}

/// What happens next for a recipient that is still queued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NextAttempt {
    /// The recipient's address.
    pub address: String,
    /// Whether the message is on hold until an operator releases it.
    pub is_held: bool,
    /// Whether the message is held because a node has crashed three times while processing it.
    pub is_poison: bool,
    /// Whether the message has no copy although the fleet has other hosts, so that it would be lost
    /// with its host.
    pub lacks_copy: bool,
    /// Seconds until the next attempt; `None` if it is due, or the server does not answer.
    #[serde(rename = "due_seconds")]
    pub seconds: Option<u64>,
}

impl QueryHandler for TraceHandler {
    const TOPIC: Topic = Topic::TRACE;
    const INCLUDES_RETIRED: bool = true;
    type Query = TraceQuery;
    type Answer = TraceAnswer;

    async fn answer(&self, query: TraceQuery) -> Result<TraceAnswer, String> {
        let TraceQuery { customer, origin, subject } = query;
        match subject {
            Subject::Search(filter) => {
                let delimiters = self.cluster.view().settings().get(DELIMITER).to_owned();
                let filter = Filter { owner: customer, delimiters, ..filter };
                let mut found = self.search(origin, customer, filter.clone()).await?;
                // Search again if a message is neither finished nor queued: its delivery may have
                // ended between the search and the check of the queue.
                if origin.is_none() && found.rows.iter().any(lacks_outcome) {
                    found = self.search(origin, customer, filter).await?;
                }
                Ok(TraceAnswer::SearchResult(found))
            }
            Subject::History(id) => {
                let mut known = self.history(origin, id, customer).await?;
                if origin.is_none() && known.as_ref().is_some_and(KnownMessage::lacks_outcome) {
                    known = self.history(origin, id, customer).await?;
                }
                Ok(TraceAnswer::History(known))
            }
        }
    }
}

impl KnownMessage {
    /// Returns whether the message has left this host's queue without a final outcome for some
    /// recipient.
    fn lacks_outcome(&self) -> bool {
        self.next.is_empty()
            && self.history.recipients.iter().any(|recipient| !recipient.status.is_final())
    }
}

/// Hides from customers which operator removed a message, by replacing `reply`.
fn redact(status: TraceStatus, reply: &mut String) {
    if status == TraceStatus::Removed {
        "removed by an operator".clone_into(reply);
    }
}

/// Returns whether the row's message has left this host's queue without a final outcome.
fn lacks_outcome(row: &TraceRow) -> bool {
    !row.status.is_final() && !row.is_queued
}

impl TraceHandler {
    /// Waits for a search slot, and then runs `work` on the trace in a blocking thread. The slot
    /// stays taken until `work` ends, even if the caller stops waiting.
    async fn read<T: Send + 'static>(
        &self,
        customer: Option<OwnerId>,
        work: impl FnOnce(&Trace) -> T + Send + 'static,
    ) -> Result<T, String> {
        let turn = self.turns.take(customer).await.map_err(|error| error.to_string())?;
        let trace = self.trace.clone();
        let read = tokio::task::spawn_blocking(move || {
            let found = work(&trace);
            drop(turn);
            found
        });
        read.await.map_err(|error| error.to_string())
    }

    async fn search(
        &self,
        origin: Option<HostId>,
        customer: Option<OwnerId>,
        filter: Filter,
    ) -> Result<SearchResult, String> {
        let search = move |trace: &Trace| match origin {
            None => trace.search(&filter),
            Some(origin) => trace.search_replica(origin, &filter),
        };
        let mut found = self.read(customer, search).await?;
        for row in &mut found.rows {
            let id = row.id.as_ref().and_then(|id| id.parse().ok());
            row.is_queued = id.is_some_and(|id| self.queue.has_message(id));
            row.is_held = !row.status.is_final() && id.is_some_and(|id| self.queue.is_held(id));
            if customer.is_some()
                && let Some(reply) = &mut row.reply
            {
                redact(row.status, reply);
            }
        }
        found.truncate_to_bytes(ANSWER_BYTES_MAX);
        Ok(found)
    }

    async fn history(
        &self,
        origin: Option<HostId>,
        id: EntryId,
        customer: Option<OwnerId>,
    ) -> Result<Option<KnownMessage>, String> {
        let date_us = self.queue.clock().date_us(id.time());
        let find = move |trace: &Trace| match origin {
            None => trace.history(id),
            Some(origin) => trace.replica_history(origin, id, date_us),
        };
        let read = self.read(customer, find).await?;
        let Some(mut history) = read.map_err(|error| error.to_string())? else { return Ok(None) };
        if customer.is_some() {
            history.recipients.retain(|to| to.owner == customer);
            let attempts = history.recipients.iter_mut().flat_map(|one| &mut one.attempts);
            attempts.for_each(|attempt| redact(attempt.status, &mut attempt.reply));
            if history.recipients.is_empty() {
                return Ok(None);
            }
        }
        let next =
            if origin.is_none() { self.next_attempts(id, &history).await? } else { Vec::new() };
        Ok(Some(KnownMessage { history, accepted_by: Some(self.accepted_by(id)), next }))
    }

    /// Returns the name of the host that accepted a message. The queue ID contains the ID of that
    /// host.
    fn accepted_by(&self, id: EntryId) -> String {
        let view = self.cluster.view();
        let host = view.losses().successor(id.node());
        let known = view.trace_log().tenures().find(|known| known.id == host);
        known.map_or_else(|| format!("host {host}"), |known| known.name)
    }

    async fn next_attempts(
        &self,
        id: EntryId,
        history: &MessageHistory,
    ) -> Result<Vec<NextAttempt>, String> {
        let entry = match self.queue.show(id).await {
            Ok(entry) => entry,
            Err(OperateError::NotFound(_)) => return Ok(Vec::new()), // it has left the queue
            Err(error) => return Err(error.to_string()),
        };
        let is_shown = |next: &NextAttempt| {
            history.recipients.iter().any(|known| known.address == next.address)
        };
        let waiting = entry.recipients.into_iter().filter(|one| one.is_waiting());
        let next = waiting.map(|recipient| NextAttempt {
            is_held: recipient.state == RecipientStatus::Held,
            is_poison: self.queue.poison_ids().contains(&id),
            lacks_copy: self.copies.lacks_copy(id),
            seconds: recipient.due_seconds,
            address: stored_address(&recipient.address).into_owned(),
        });
        Ok(next.filter(is_shown).collect())
    }
}
