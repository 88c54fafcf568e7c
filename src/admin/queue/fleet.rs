//! Answers calls about the queues of all hosts.

use std::time::Duration;

use mxfleet_delivery::kept::KeptSummary;
use mxfleet_delivery::queue::{EntryView, TextPart};
use mxfleet_fleet::peers::{NodeAnswer, QUERY_TIMEOUT, QueryError};
use mxfleet_state::OwnerId;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::super::answer::answers;
use super::super::protocol::{ApiError, CallOptions, ErrorKind, OnHost};
use super::super::{Admin, Answer};
use super::customer::retry_customer;
use super::handler::{QueueAnswer, QueueQuery};
use super::local::LIST_MAX;
use super::summary::{QueuesSummary, WholeQueues};
use super::{Conditions, FromHosts, QueueCall, QueueChanged, Scope, audit, kept, parse_queue_id};
use crate::audit::Event;
use crate::trace::{self, TraceCall};

/// How long a call waits for the hosts to change many messages. The hosts continue the change after
/// this timeout.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(55);
/// How long a call waits for the hosts' summaries of kept mail. The timeout is short because web
/// pages wait for the result.
const KEPT_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a customer's call waits for the hosts' summaries of queued mail, for the same reason.
const CUSTOMER_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts of the messages in one host's queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostQueue {
    /// The number of queued messages.
    pub messages: u64,
    /// The number of messages that have failed or are quarantined, and are kept.
    pub kept: u64,
    /// The number of messages that have no copy and would be lost with the host, if `spool.copies`
    /// is not off.
    pub without_copy: u64,
}

answers! {
    QueueCall(hosts: &FleetQueues<'_>);
    Summary(scope) => FromHosts<QueuesSummary> = summary(hosts, scope).await?;
    List { conditions, after, limit } => FromHosts<Vec<OnHost<EntryView>>> = {
        let conditions = hosts.limit_to_customer(conditions)?;
        let of = conditions.to_cli_options();
        let found = list(hosts, &QueueCall::List { conditions, after, limit }, limit).await?;
        if !found.result.is_empty() {
            hosts.record(Event::Search { what: format!("queue list{of}") });
        }
        found
    };
    Kept(conditions) => FromHosts<KeptSummary> = {
        let conditions = hosts.limit_to_customer(conditions)?;
        let what = hosts.with_customer(format!("queue list{}", conditions.to_cli_options()));
        let found = hosts.kept_summary(conditions).await?;
        if found.result.messages > 0 {
            hosts.record(Event::Search { what });
        }
        found
    };
    Text { id, position } => OnHost<TextPart> = {
        parse_queue_id(&id)?;
        let found = hosts.ask_message_owner(&QueueCall::Text { id: id.clone(), position }, &id).await?;
        hosts.record(Event::Search { what: format!("queue show {id} --text") });
        found
    };
    Show { id, text } => OnHost<EntryView> = {
        parse_queue_id(&id)?;
        let found = hosts.ask_message_owner(&QueueCall::Show { id: id.clone(), text }, &id).await?;
        hosts.record(Event::Search { what: format!("queue show {id}") });
        found
    };
    Retry(which) => FromHosts<QueueChanged> = match (&hosts.customer, &hosts.host) {
        (Some((id, _)), None) if which.is_whole_queue() => {
            let done = retry_customer(hosts.admin, id).await;
            if done.result.changed > 0 {
                hosts.record(Event::Change { what: hosts.with_customer("queue retry".to_owned()) });
            }
            done
        }
        _ => change(hosts, QueueCall::Retry(which)).await?,
    };
    Hold(which) => FromHosts<QueueChanged> = change(hosts, QueueCall::Hold(which)).await?;
    Release(which) => FromHosts<QueueChanged> = change(hosts, QueueCall::Release(which)).await?;
    Delete(which) => FromHosts<QueueChanged> = change(hosts, QueueCall::Delete(which)).await?;
    Bounce(which) => FromHosts<QueueChanged> = change(hosts, QueueCall::Bounce(which)).await?;
}

async fn change(hosts: &FleetQueues<'_>, mut call: QueueCall) -> Answer<FromHosts<QueueChanged>> {
    if let Some(selection) = call.selection() {
        selection.conditions = hosts.limit_to_customer(selection.conditions.clone())?;
    }
    let selection = call.selection().map(|selection| selection.clone()).unwrap_or_default();
    match call {
        QueueCall::Retry(_) | QueueCall::Delete(_) if selection.conditions.is_kept() => {
            drop(selection.kept_filter(&hosts.admin.view())?)
        }
        _ => drop(selection.messages(&hosts.admin.view())?),
    }
    let command = audit::command_line(&call, hosts.host.as_deref());
    let changes = match selection.ids.is_empty() {
        true => change_matching(hosts, &call).await?,
        false => change_by_ids(hosts, call, &selection.ids).await?,
    };
    if let Some(command) = command.filter(|_| changes.result.changed > 0) {
        hosts.record(Event::Change { what: hosts.with_customer(command) });
    }
    Ok(changes)
}

/// Returns the message counts of the queue of `host`, or `None` if the host does not answer.
pub(crate) async fn queue_of_host(admin: &Admin, host: &str) -> Option<HostQueue> {
    let options = &CallOptions::default();
    let hosts = FleetQueues::new(admin, Some(host.to_owned()), None, options).ok()?;
    let QueuesSummary { messages, whole, .. } =
        summary(&hosts, Scope::default()).await.ok()?.result;
    let WholeQueues { kept, quarantined, without_copy, .. } = whole?;
    Some(HostQueue { messages, kept: kept + quarantined, without_copy })
}

/// Sends calls about queued mail to all hosts, or to one, on behalf of one caller.
pub(crate) struct FleetQueues<'a> {
    admin: &'a Admin,
    /// The only host to query, or `None` to query all hosts.
    host: Option<String>,
    /// The only customer whose mail the call concerns, by its ID and as an owner.
    customer: Option<(String, OwnerId)>,
    options: &'a CallOptions,
}

impl<'a> FleetQueues<'a> {
    pub(crate) fn new(
        admin: &'a Admin,
        host: Option<String>,
        customer: Option<String>,
        options: &'a CallOptions,
    ) -> Answer<Self> {
        let state = admin.view();
        let customer = match (&options.customer, customer) {
            (Some(caller), _) => Some((caller.id.clone(), caller.owner)),
            (None, Some(id)) if state.customers().get(&id).is_none() => {
                return Err(ApiError::no_such("customer", &id, "customer list"));
            }
            (None, id) => id.map(|id| (id.clone(), state.customers().owner(&id))),
        };
        Ok(Self { admin, host, customer, options })
    }

    /// Limits `conditions` to the mail that was accepted for the customer, if the call has one.
    fn limit_to_customer(&self, conditions: Conditions) -> Answer<Conditions> {
        let Some((_, owner)) = self.customer else { return Ok(conditions) };
        if !conditions.is_kept() {
            return Err(ApiError::invalid("with `customer`, also set `failed` or `quarantined`"));
        }
        Ok(Conditions { owner: Some(owner), ..conditions })
    }

    async fn kept_summary(&self, conditions: Conditions) -> Answer<FromHosts<KeptSummary>> {
        let (answers, problems) =
            self.collect_answers(&QueueCall::Kept(conditions), KEPT_TIMEOUT).await?;
        let mut result = KeptSummary::default();
        answers.into_iter().for_each(|(_, one, _)| result.add(one));
        Ok(FromHosts { result, problems })
    }

    /// Adds the customer of the call, if it has one, to a `command` line for the audit log.
    fn with_customer(&self, command: String) -> String {
        match &self.customer {
            Some((id, _)) => format!("{command} (mail of customer {id})"),
            None => command,
        }
    }

    fn record(&self, event: Event) {
        self.admin.record(&self.options.actor, event);
    }

    async fn ask(
        &self,
        call: &QueueCall,
        timeout: Duration,
    ) -> Result<Vec<NodeAnswer<QueueAnswer>>, ApiError> {
        let (queues, actor) = (&self.admin.queues, self.options.actor.clone());
        let at = self.host.as_ref().unwrap_or(&self.admin.node).clone();
        let query = QueueQuery::Call { call: call.clone(), actor, at };
        let replies = match &self.host {
            None => queues.ask(&query, timeout),
            Some(host) => queues
                .ask_host(host, &query, timeout)
                .ok_or_else(|| ApiError::no_such("host", host, "host list"))?,
        };
        Ok(replies.all().await)
    }

    /// Sends `call` to the hosts. Returns their answers as `(host, value, is_truncated)`, sorted by
    /// host, and descriptions of what is missing.
    async fn collect_answers<T: DeserializeOwned>(
        &self,
        call: &QueueCall,
        timeout: Duration,
    ) -> Result<(Vec<(String, T, bool)>, Vec<String>), ApiError> {
        let (mut values, mut problems) = (Vec::new(), Vec::new());
        for NodeAnswer { node: host, answer } in self.ask(call, timeout).await? {
            let (value, is_cut) = match answer {
                Ok(QueueAnswer::Value { value, is_cut, mut caveat }) => {
                    // The caveat of a summary counts the mail of all customers.
                    if self.options.customer.is_some() && matches!(call, QueueCall::Summary(_)) {
                        caveat = caveat.map(|_| "some of its mail may not be counted".to_owned());
                    }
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
                Err(error @ QueryError::Late(_)) if call.clone().selection().is_some() => {
                    let rest = "if it runs, it completes the change, which this count lacks";
                    problems.push(format!("{host} {error}; {rest}"));
                    continue;
                }
                Err(error) => {
                    problems.push(format!("{host} {error}"));
                    continue;
                }
            };
            match serde_json::from_str(value.get()) {
                Ok(value) => values.push((host, value, is_cut)),
                Err(error) => problems.push(format!("{host} sent an invalid answer: {error}")),
            }
        }
        problems.sort();
        match self.host {
            Some(_) if values.is_empty() => Err(ApiError::unavailable(problems.join("; "))),
            _ => Ok((values, problems)),
        }
    }

    /// Sends `call` to the hosts, and returns the answer of the host that has the message `id`.
    async fn ask_message_owner<T: DeserializeOwned>(
        &self,
        call: &QueueCall,
        id: &str,
    ) -> Result<OnHost<T>, ApiError> {
        let mut problems = Vec::new();
        let mut failed = None;
        for NodeAnswer { node: host, answer } in self.ask(call, QUERY_TIMEOUT).await? {
            match answer {
                Ok(QueueAnswer::Value { value, .. }) => {
                    let row = serde_json::from_str(value.get());
                    let row = row.map_err(|error| ApiError::unavailable(error.to_string()))?;
                    return Ok(OnHost { host, row });
                }
                Ok(QueueAnswer::Error(error)) if error.kind == ErrorKind::NotFound => {}
                Ok(QueueAnswer::Error(error)) => failed = Some(error),
                Err(error) => problems.push(format!("{host} {error}")),
            }
        }
        match failed {
            Some(error) => Err(error),
            None => Err(self.not_found(call, id, &problems).await),
        }
    }

    /// Builds the error for a message that no host has found, with an explanation from the trace if
    /// the message was once kept. `problems` describes the hosts that did not answer.
    async fn not_found(&self, call: &QueueCall, id: &str, problems: &[String]) -> ApiError {
        let conditions = call.clone().selection().map(|selection| selection.conditions.clone());
        let owner = conditions.as_ref().and_then(|conditions| conditions.owner);
        let history = TraceCall { id: Some(id.to_owned()), ..TraceCall::default() };
        // A change of queued mail has not searched the kept mail, so its error must not claim that
        // the message is no longer kept.
        if self.host.is_none()
            && conditions.as_ref().is_none_or(|conditions| conditions.is_kept())
            && let Ok(trace) = trace::search(&self.admin.trace, &history, owner).await
            && let is_rejected = trace.histories.iter().any(|host| host.row.history.is_rejected())
            && conditions.as_ref().is_none_or(|conditions| conditions.quarantined == is_rejected)
            && let state = self.admin.view()
            && let Some(why) =
                kept::why_no_longer_kept(&trace, &state, conditions.as_ref(), problems.is_empty())
        {
            return ApiError::not_found(format!("message {id} is no longer kept: {why}"));
        }
        if !problems.is_empty() {
            let problems = problems.join("; ");
            let missing = format!("message {id} was not found, but {problems}; try again later");
            return ApiError::unavailable(missing);
        }
        let place = match conditions {
            Some(Conditions { quarantined: true, .. }) => "in the quarantine",
            Some(Conditions { failed: true, .. }) => "among the failed mail",
            Some(_) | None => "in the queue",
        };
        let host = self.host.as_deref().unwrap_or("any host");
        let missing = format!("message {id} is not {place} of {host}");
        ApiError::not_found(match owner {
            // Customers cannot run commands.
            Some(_) => missing,
            None => format!("{missing}; `mxfleet trace {id}` shows what happened to it"),
        })
    }
}

async fn summary(hosts: &FleetQueues<'_>, scope: Scope) -> Answer<FromHosts<QueuesSummary>> {
    let (state, caller) = (hosts.admin.view(), hosts.options.customer.as_ref());
    let customer = hosts.customer.as_ref().map(|(id, _)| id.clone()).or(scope.customer);
    if let Some(id) = customer.as_ref().filter(|id| state.customers().get(id).is_none()) {
        return Err(ApiError::no_such("customer", id, "customer list"));
    }
    let timeout = if caller.is_some() { CUSTOMER_TIMEOUT } else { QUERY_TIMEOUT };
    let call = QueueCall::Summary(Scope { customer, ..scope });
    let (answers, problems) = hosts.collect_answers(&call, timeout).await?;
    let all = QueuesSummary::sum(answers.into_iter().map(|(host, queue, _)| (host, queue)));
    let result = match caller {
        Some(caller) => all.part_of(caller.owner, &state),
        None => all,
    };
    Ok(FromHosts { result, problems })
}

async fn list(
    hosts: &FleetQueues<'_>,
    call: &QueueCall,
    limit: usize,
) -> Result<FromHosts<Vec<OnHost<EntryView>>>, ApiError> {
    let (answers, mut problems) =
        hosts.collect_answers::<Vec<EntryView>>(call, QUERY_TIMEOUT).await?;
    let is_kept = matches!(call, QueueCall::List { conditions, .. } if conditions.is_kept());
    // If a host truncated its list, the merged list is incomplete after that host's last ID, so
    // later messages are left for the next page.
    let ends = answers.iter().filter(|(_, _, is_cut)| *is_cut);
    let end = ends.filter_map(|(_, entries, _)| entries.last().map(|entry| entry.id)).min();
    let mut all = Vec::new();
    for (host, entries, _) in answers {
        all.extend(entries.into_iter().map(|row| OnHost { host: host.clone(), row }));
    }
    all.sort_by_key(|entry| entry.row.id);
    // A host that has returned lists its old kept mail until it has asked the others.
    all.dedup_by(|next, one| next.row.id == one.row.id && is_kept);
    all.retain(|entry| end.is_none_or(|end| entry.row.id <= end));
    all.truncate(limit.min(LIST_MAX));
    let is_cut = all.len() < limit && (end.is_some() || all.len() == LIST_MAX);
    if let Some(last) = all.last().filter(|_| is_cut) {
        let last = last.row.id;
        problems.push(format!("the list was too long; the next page begins after {last}"));
    }
    Ok(FromHosts { result: all, problems })
}

async fn change_matching(
    hosts: &FleetQueues<'_>,
    call: &QueueCall,
) -> Result<FromHosts<QueueChanged>, ApiError> {
    let (answers, problems) = hosts.collect_answers(call, CHANGE_TIMEOUT).await?;
    let mut counts = QueueChanged::default();
    answers.into_iter().for_each(|(_, changed, _)| counts.add(changed));
    Ok(FromHosts { result: counts, problems })
}

/// Applies `call` to each message in `ids`, on whichever host has the message.
async fn change_by_ids(
    hosts: &FleetQueues<'_>,
    mut call: QueueCall,
    ids: &[String],
) -> Result<FromHosts<QueueChanged>, ApiError> {
    let (mut counts, mut problems) = (QueueChanged::default(), Vec::new());
    for id in ids {
        if let Some(selection) = call.selection() {
            selection.ids = vec![id.clone()];
        }
        match hosts.ask_message_owner::<QueueChanged>(&call, id).await {
            Ok(changed) => counts.add(changed.row),
            Err(error) if ids.len() == 1 => return Err(error),
            Err(error) => problems.push(error.to_string()),
        }
    }
    Ok(FromHosts { result: counts, problems })
}
