//! Answers calls about the queues of all hosts.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_cluster::Topic;
use mxfleet_delivery::queue::{DestinationView, EntryView, QueueSummary};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::copies::Copies;
use mxfleet_fleet::peers::{NodeAnswer, QUERY_TIMEOUT, QueryAll, QueryHandler};
use mxfleet_inbound::connection::Retry;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::super::answer::{answers, to_json};
use super::super::protocol::{ApiError, ErrorKind, OnHost};
use super::super::{Admin, Answer};
use super::local::LIST_MAX;
use super::{QueueCall, QueueChanged, Scope, Selection, audit, isolated, local, queue_id};
use crate::audit::Event;

/// The time for a change of many messages. It goes on when nobody waits for it any more.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(55);
/// Destinations of one host in a summary, those with the most messages.
const DESTINATIONS_MAX: usize = 1000;
/// Size of a list from one host. What follows is on the next page.
const LIST_BYTES_MAX: usize = 1 << 20;

const PAUSED: &str = "it delivers nothing while delivery.paused is set";

/// Answers other hosts about the queue of this one.
pub struct QueueHandler {
    /// The name of this host.
    pub host: String,
    pub queue: QueueManager,
    /// Notifies the holders of copies of changes.
    pub copies: Copies,
    /// The option `delivery.paused`.
    pub is_paused: bool,
}

impl QueueHandler {
    /// The summary with as many destinations as fit into an answer.
    async fn summary(&self, scope: &Scope, caveat: Option<String>) -> Answer<QueueAnswer> {
        let mut summary = local::summary(&self.queue, scope).await?;
        let rest = summary.destinations.split_off(summary.destinations.len().min(DESTINATIONS_MAX));
        for row in summary.destinations.iter_mut().filter(|_| self.is_paused) {
            row.last_reply = Some(format!("this host is paused: {PAUSED}"));
        }
        let omitted = match rest.iter().filter(|row| row.messages > 0).count() {
            0 => None,
            count => Some(format!(
                "only its {DESTINATIONS_MAX} largest queues are listed, not {count} more; select a \
                 domain or a customer"
            )),
        };
        let caveat = caveat.into_iter().chain(omitted).reduce(|one, more| format!("{one}; {more}"));
        Ok(QueueAnswer::Value { value: to_json(&summary)?, is_cut: false, caveat })
    }

    /// What the value of a call would conceal.
    fn caveat(&self, call: &QueueCall) -> Option<String> {
        let consequence = match call {
            QueueCall::Show { .. } | QueueCall::List { .. } => return None,
            QueueCall::Retry(_) if self.is_paused => return Some(PAUSED.to_owned()),
            QueueCall::Retry(_) => "`queue retry` ends that wait only on that host, or with --host",
            QueueCall::Summary(_) => "they are missing from its destinations",
            QueueCall::Hold(_)
            | QueueCall::Release(_)
            | QueueCall::Delete { .. }
            | QueueCall::Bounce { .. } => "they cannot be changed meanwhile",
        };
        let count = Some(self.copies.suspended().len()).filter(|count| *count > 0)?;
        Some(format!(
            "{count} of its messages wait for contact with the fleet, at most for \
             spool.isolation_wait; {consequence}"
        ))
    }
}

/// A call from another host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueQuery {
    /// `actor` has made it on the host `at`, or has named that host.
    Call { call: QueueCall, actor: String, at: String },
    /// A client has asked for the mail of a domain (RFC 1985).
    Etrn { domain: String, client: IpAddr },
}

/// Passes ETRN on to all hosts. A host that misses it retries as usual.
pub fn retry_for_clients(queues: QueryAll<QueueHandler>) -> Retry {
    Arc::new(move |domain, client| {
        let query = QueueQuery::Etrn { domain, client };
        let mut answers = queues.ask(&query, QUERY_TIMEOUT).receiver;
        Box::pin(async move { while answers.recv().await.is_some() {} })
    })
}

/// The answer to another host.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueAnswer {
    /// The value that the call returns.
    Value {
        value: Value,
        /// It is the beginning of a list that was too long.
        is_cut: bool,
        /// What else is missing from it, for people.
        caveat: Option<String>,
    },
    /// The call failed.
    Error(ApiError),
}

impl QueryHandler for QueueHandler {
    const TOPIC: Topic = Topic::QUEUE;
    type Query = QueueQuery;
    type Answer = QueueAnswer;

    async fn answer(&self, query: QueueQuery) -> Result<QueueAnswer, String> {
        let (queue, copies) = (self.queue.clone(), self.copies.clone());
        let (call, actor, is_here) = match query {
            QueueQuery::Call { call, actor, at } => (call, actor, at == self.host),
            QueueQuery::Etrn { domain, client } => {
                queue.retry_for_client(&domain, &format!("ETRN from {client}"));
                return Ok(QueueAnswer::Value { value: Value::Null, is_cut: false, caveat: None });
            }
        };
        // This may cause duplicates, so a retry for the whole fleet must not do it in passing.
        let ends_wait = is_here && matches!(call, QueueCall::Retry(_));
        let caveat = self.caveat(&call).filter(|_| !ends_wait || self.is_paused);
        if let QueueCall::Summary(scope) = &call {
            return Ok(self.summary(scope, caveat).await.unwrap_or_else(QueueAnswer::Error));
        }
        let answer = tokio::spawn(async move {
            if let (QueueCall::Retry(selection), true) = (&call, ends_wait) {
                isolated::end_wait(&queue, &copies, selection).await?;
            }
            local::answer(call, &queue, &copies, &actor).await
        });
        Ok(match answer.await.map_err(|error| error.to_string())? {
            Ok(mut value) => {
                let is_cut = value.as_array_mut().is_some_and(cut);
                QueueAnswer::Value { value, is_cut, caveat }
            }
            Err(error) => QueueAnswer::Error(error),
        })
    }
}

/// Keep as many rows as fit into an answer, and at least one. Returns whether they did not all fit.
fn cut(rows: &mut Vec<Value>) -> bool {
    let mut bytes = 0;
    let fits = |row: &Value| {
        bytes += row.to_string().len();
        bytes <= LIST_BYTES_MAX
    };
    let end = rows.iter().map(fits).position(|fits| !fits);
    end.inspect(|end| rows.truncate(1.max(*end))).is_some()
}

/// The combined answer of several hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}FromHosts")]
pub struct FromHosts<T> {
    /// The answer.
    pub result: T,
    /// What is missing from it, with the reason.
    pub problems: Vec<String>,
}

/// The queues of several hosts at a glance.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueuesSummary {
    /// Messages.
    pub messages: u64,
    /// Recipients that are still to be delivered.
    pub recipients: u64,
    /// Messages that an operator holds.
    pub held: u64,
    /// Messages that would be lost with their host, if `spool.copies` is not off.
    pub without_copy: u64,
    /// Bytes of the texts.
    pub bytes: u64,
    /// Age of the oldest message.
    pub oldest_seconds: Option<u64>,
    /// Connections to customers' servers.
    pub connections: usize,
    /// The destinations of each host, those with the most messages first.
    pub destinations: Vec<OnHost<DestinationView>>,
}

/// The mail in a host's queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostQueue {
    /// Messages.
    pub messages: u64,
    /// Messages that would be lost with the host, if `spool.copies` is not off.
    pub without_copy: u64,
}

answers! {
    QueueCall(hosts: &Hosts<'_>);
    Summary(scope) => FromHosts<QueuesSummary> = summary(hosts, scope).await?;
    List { conditions, after, limit } => FromHosts<Vec<OnHost<EntryView>>> = {
        let of = conditions.options();
        let found = list(hosts, &QueueCall::List { conditions, after, limit }, limit).await?;
        if !found.result.is_empty() {
            hosts.admin.record(hosts.actor, Event::Search { what: format!("queue list{of}") });
        }
        found
    };
    Show { id } => OnHost<EntryView> = {
        queue_id(&id)?;
        let found = hosts.find(&QueueCall::Show { id: id.clone() }, &id).await?;
        hosts.admin.record(hosts.actor, Event::Search { what: format!("queue show {id}") });
        found
    };
    Retry(which) => FromHosts<QueueChanged> = change(hosts, QueueCall::Retry(which)).await?;
    Hold(which) => FromHosts<QueueChanged> = change(hosts, QueueCall::Hold(which)).await?;
    Release(which) => FromHosts<QueueChanged> = change(hosts, QueueCall::Release(which)).await?;
    Delete { selection, yes } => FromHosts<QueueChanged> =
        change(hosts, QueueCall::Delete { selection, yes }).await?;
    Bounce { selection, yes } => FromHosts<QueueChanged> =
        change(hosts, QueueCall::Bounce { selection, yes }).await?;
}

async fn change(hosts: &Hosts<'_>, mut call: QueueCall) -> Answer<FromHosts<QueueChanged>> {
    let selection = call.selection().map(|selection| selection.clone()).unwrap_or_default();
    selection.messages()?;
    let command = audit::command(&call, hosts.host);
    let changes = match selection.ids.is_empty() {
        true => change_many(hosts, &call).await?,
        false => change_each(hosts, call, &selection.ids).await?,
    };
    if let Some(command) = command.filter(|_| changes.result.changed > 0) {
        hosts.admin.record(hosts.actor, Event::Change { what: command });
    }
    Ok(changes)
}

/// The mail in the queue of a host; `None` if it does not answer.
pub(crate) async fn queue_of_host(admin: &Admin, host: &str) -> Option<HostQueue> {
    let hosts = Hosts { admin, host: Some(host), actor: "" };
    let QueuesSummary { messages, without_copy, .. } =
        summary(&hosts, Scope::default()).await.ok()?.result;
    Some(HostQueue { messages, without_copy })
}

/// The hosts that are asked.
pub(crate) struct Hosts<'a> {
    pub admin: &'a Admin,
    /// Only this one.
    pub host: Option<&'a str>,
    pub actor: &'a str,
}

impl Hosts<'_> {
    async fn ask(
        &self,
        call: &QueueCall,
        timeout: Duration,
    ) -> Result<Vec<NodeAnswer<QueueAnswer>>, ApiError> {
        let at = self.host.unwrap_or(&self.admin.node).to_owned();
        let query = QueueQuery::Call { call: call.clone(), actor: self.actor.to_owned(), at };
        let mut replies = match self.host {
            None => self.admin.queues.ask(&query, timeout),
            Some(host) => self
                .admin
                .queues
                .ask_host(host, &query, timeout)
                .ok_or_else(|| ApiError::no_such("host", host, "host list"))?,
        };
        let mut found = Vec::new();
        while let Some(reply) = replies.receiver.recv().await {
            found.push(reply);
        }
        Ok(found)
    }

    /// The answers in order, and what went wrong. `true` marks the beginning of a longer list.
    async fn values<T: DeserializeOwned>(
        &self,
        call: &QueueCall,
        timeout: Duration,
    ) -> Result<(Vec<(String, T, bool)>, Vec<String>), ApiError> {
        let (mut values, mut problems) = (Vec::new(), Vec::new());
        for NodeAnswer { node: host, answer } in self.ask(call, timeout).await? {
            let (value, is_cut) = match answer {
                Ok(QueueAnswer::Value { value, is_cut, caveat }) => {
                    problems.extend(caveat.map(|caveat| format!("{host}: {caveat}")));
                    (value, is_cut)
                }
                Ok(QueueAnswer::Error(error)) if error.kind == ErrorKind::Invalid => {
                    return Err(error);
                }
                Ok(QueueAnswer::Error(error)) => {
                    problems.push(format!("{host}: {error}"));
                    continue;
                }
                Err(error) => {
                    problems.push(format!("{host} {error}"));
                    continue;
                }
            };
            match serde_json::from_value(value) {
                Ok(value) => values.push((host, value, is_cut)),
                Err(error) => problems.push(format!("{host} sent an invalid answer: {error}")),
            }
        }
        values.sort_by(|one, other| one.0.cmp(&other.0));
        problems.sort();
        match self.host {
            Some(_) if values.is_empty() => Err(ApiError::unavailable(problems.join("; "))),
            _ => Ok((values, problems)),
        }
    }

    /// The answer of the host that has this message.
    async fn find<T: DeserializeOwned>(
        &self,
        call: &QueueCall,
        id: &str,
    ) -> Result<OnHost<T>, ApiError> {
        let mut problems = Vec::new();
        let mut failed = None;
        for NodeAnswer { node: host, answer } in self.ask(call, QUERY_TIMEOUT).await? {
            match answer {
                Ok(QueueAnswer::Value { value, .. }) => {
                    let row = serde_json::from_value(value);
                    let row = row.map_err(|error| ApiError::unavailable(error.to_string()))?;
                    return Ok(OnHost { host, row });
                }
                Ok(QueueAnswer::Error(error)) if error.kind == ErrorKind::NotFound => {}
                Ok(QueueAnswer::Error(error)) => failed = Some(error),
                Err(error) => problems.push(format!("{host} {error}")),
            }
        }
        if !problems.is_empty() {
            let problems = problems.join("; ");
            let missing = format!("message {id} was not found, but {problems}; try again later");
            return Err(failed.unwrap_or_else(|| ApiError::unavailable(missing)));
        }
        let place = self.host.unwrap_or("any host");
        Err(failed.unwrap_or_else(|| {
            ApiError::not_found(format!(
                "message {id} is not in the queue of {place}; `mxfleet trace {id}` shows what \
                 happened to it"
            ))
        }))
    }
}

async fn summary(hosts: &Hosts<'_>, scope: Scope) -> Answer<FromHosts<QueuesSummary>> {
    if let Some(id) =
        scope.customer.as_ref().filter(|id| hosts.admin.view().customers().get(id).is_none())
    {
        return Err(ApiError::no_such("customer", id, "customer list"));
    }
    let (answers, problems) = hosts.values(&QueueCall::Summary(scope), QUERY_TIMEOUT).await?;
    let mut all = QueuesSummary::default();
    for (host, one, _) in answers {
        let one: QueueSummary = one;
        all.messages += one.messages;
        all.recipients += one.recipients;
        all.held += one.held;
        all.without_copy += one.without_copy;
        all.bytes += one.bytes;
        all.oldest_seconds = all.oldest_seconds.max(one.oldest_seconds);
        all.connections += one.connections;
        let on_host = |row| OnHost { host: host.clone(), row };
        all.destinations.extend(one.destinations.into_iter().map(on_host));
    }
    all.destinations.sort_by(|one, other| {
        let by_messages = other.row.messages.cmp(&one.row.messages);
        by_messages
            .then_with(|| (&one.row.domain, &one.host).cmp(&(&other.row.domain, &other.host)))
    });
    Ok(FromHosts { result: all, problems })
}

async fn list(
    hosts: &Hosts<'_>,
    call: &QueueCall,
    limit: usize,
) -> Result<FromHosts<Vec<OnHost<EntryView>>>, ApiError> {
    let (answers, mut problems) = hosts.values::<Vec<EntryView>>(call, QUERY_TIMEOUT).await?;
    // After the end of a shortened list, messages are missing. They are on the next page.
    let ends = answers.iter().filter(|(_, _, is_cut)| *is_cut);
    let end = ends.filter_map(|(_, entries, _)| entries.last().map(|entry| entry.id)).min();
    let mut all = Vec::new();
    for (host, entries, _) in answers {
        all.extend(entries.into_iter().map(|row| OnHost { host: host.clone(), row }));
    }
    all.sort_by_key(|entry| entry.row.id);
    all.retain(|entry| end.is_none_or(|end| entry.row.id <= end));
    all.truncate(limit.min(LIST_MAX));
    let is_cut = all.len() < limit && (end.is_some() || all.len() == LIST_MAX);
    if let Some(last) = all.last().filter(|_| is_cut) {
        let last = last.row.id;
        problems.push(format!("the list was too long; the next page begins after {last}"));
    }
    Ok(FromHosts { result: all, problems })
}

async fn change_many(
    hosts: &Hosts<'_>,
    call: &QueueCall,
) -> Result<FromHosts<QueueChanged>, ApiError> {
    let (answers, problems) = hosts.values(call, CHANGE_TIMEOUT).await?;
    let mut counts = QueueChanged::default();
    answers.into_iter().for_each(|(_, changed, _)| counts.add(changed));
    Ok(FromHosts { result: counts, problems })
}

/// Change messages wherever they are.
async fn change_each(
    hosts: &Hosts<'_>,
    mut call: QueueCall,
    ids: &[String],
) -> Result<FromHosts<QueueChanged>, ApiError> {
    let (mut counts, mut problems) = (QueueChanged::default(), Vec::new());
    for id in ids {
        if let Some(selection) = call.selection() {
            *selection = Selection { ids: vec![id.clone()], ..Selection::default() };
        }
        match hosts.find::<QueueChanged>(&call, id).await {
            Ok(changed) => counts.add(changed.row),
            Err(error) if ids.len() == 1 => return Err(error),
            Err(error) => problems.push(error.to_string()),
        }
    }
    Ok(FromHosts { result: counts, problems })
}
