//! Answers queries from other hosts about this host's queue.

use std::net::IpAddr;
use std::sync::Arc;

use mxfleet_cluster::Topic;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::copies::Copies;
use mxfleet_fleet::peers::{QUERY_TIMEOUT, QueryAll, QueryHandler};
use mxfleet_inbound::connection::Retry;
use mxfleet_state::domains::second_route_name;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use super::{QueueCall, Scope, isolated, local};
use crate::Answer;
use crate::protocol::ApiError;

/// The maximum number of destinations in one host's summary. The destinations with the most
/// messages are listed.
pub(super) const DESTINATIONS_MAX: usize = 1000;
/// The maximum size of the list that one host returns. Further rows are left for the next page.
const LIST_BYTES_MAX: usize = 1 << 20;

const PAUSED_WARNING: &str = "it delivers nothing while delivery.paused is set";
const DAMAGE_WARNING: &str = "messages that it cannot read from its disk are left out";

/// Answers queries from other hosts about this host's queue.
pub struct QueueHandler {
    /// The name of this host.
    pub host: String,
    pub queue: QueueManager,
    /// Passes changes of messages on to the hosts that hold their copies.
    pub copies: Copies,
    /// Whether the option `delivery.paused` is set on this host.
    pub is_paused: bool,
}

impl QueueHandler {
    /// Returns the summary of this host's queue, with at most `DESTINATIONS_MAX` destinations.
    async fn summary(&self, scope: &Scope, caveat: Option<String>) -> Answer<QueueAnswer> {
        let (mut summary, omitted) = local::summary(&self.queue, scope, DESTINATIONS_MAX).await?;
        for row in summary.destinations.iter_mut().filter(|_| self.is_paused) {
            row.last_reply = Some(format!("this host is paused: {PAUSED_WARNING}"));
        }
        let omitted = match omitted {
            0 => None,
            count => Some(format!(
                "only its {DESTINATIONS_MAX} largest queues are listed, not {count} more; select a \
                 domain or a customer"
            )),
        };
        let caveat = join_caveats(caveat, omitted);
        Ok(QueueAnswer::Value { value: encode(&summary)?, is_cut: false, caveat })
    }

    /// Returns a warning about what the result of `call` does not show: delivery is paused, or some
    /// messages wait in isolation.
    fn caveat(&self, call: &QueueCall) -> Option<String> {
        let consequence = match call {
            QueueCall::Show { .. }
            | QueueCall::List { .. }
            | QueueCall::Text { .. }
            | QueueCall::Kept(_) => return None,
            QueueCall::Retry(_) if self.is_paused => return Some(PAUSED_WARNING.to_owned()),
            _ if call.is_about_kept() => return None,
            QueueCall::Retry(_) => "`queue retry` ends that wait only on that host, or with --host",
            QueueCall::Summary(_) => "they are missing from its destinations",
            QueueCall::Hold(_)
            | QueueCall::Release(_)
            | QueueCall::Delete(_)
            | QueueCall::Bounce(_) => "they cannot be changed meanwhile",
        };
        let count = Some(self.copies.suspended().len()).filter(|count| *count > 0)?;
        Some(format!(
            "{count} of its messages wait for contact with the fleet, at most for \
             spool.isolation_wait; {consequence}"
        ))
    }
}

/// A request from another host about this host's queue.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueQuery {
    /// An admin call was made by `actor`. `at` is the host that the call names, or else the host
    /// that received the call.
    Call { call: QueueCall, actor: String, at: String },
    /// An SMTP client has requested delivery of a domain's queued mail with ETRN (RFC 1985).
    Etrn { domain: String, client: IpAddr },
}

/// Returns the callback that forwards an ETRN command to all hosts. A host that misses the command
/// retries on its usual schedule.
pub fn etrn_forwarder(queues: QueryAll<QueueHandler>) -> Retry {
    Arc::new(move |domain, client| {
        let query = QueueQuery::Etrn { domain, client };
        let mut answers = queues.ask(&query, QUERY_TIMEOUT).receiver;
        Box::pin(async move { while answers.recv().await.is_some() {} })
    })
}

/// A host's answer to a `QueueQuery`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QueueAnswer {
    /// The call succeeded and returned `value`.
    Value {
        value: Box<RawValue>,
        /// Whether `value` is a list that was truncated to fit into the answer.
        is_cut: bool,
        /// A human-readable warning about what `value` omits, apart from truncated rows.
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
                let (by, second) = (format!("ETRN from {client}"), second_route_name(&domain));
                queue.retry_for_client(&domain, &by);
                if queue.state().domains().route(&second).is_some() {
                    queue.retry_for_client(&second, &by);
                }
                return Ok(QueueAnswer::Value {
                    value: RawValue::NULL.to_owned(),
                    is_cut: false,
                    caveat: None,
                });
            }
        };
        // Ending the isolation of messages may cause duplicate deliveries, so a retry ends it only
        // on the host that the operator addressed, not in the whole fleet.
        let ends_wait = is_here && matches!(call, QueueCall::Retry(_)) && !call.is_about_kept();
        let caveat = self.caveat(&call).filter(|_| !ends_wait || self.is_paused);
        if let QueueCall::Summary(scope) = &call {
            return Ok(self.summary(scope, caveat).await.unwrap_or_else(QueueAnswer::Error));
        }
        let (damaged, unreadable) = queue.spool().damage();
        let answer = tokio::spawn(async move {
            if let (QueueCall::Retry(selection), true) = (&call, ends_wait) {
                isolated::end_wait(&queue, &copies, selection).await?;
            }
            local::answer(call, &queue, &copies, &actor).await
        });
        Ok(match answer.await.map_err(|error| error.to_string())? {
            Ok(mut value) => {
                let is_cut = value.as_array_mut().is_some_and(truncate_to_fit);
                let may_have_skipped = unreadable > 0 || self.queue.spool().damage().0 > damaged;
                let skipped = may_have_skipped.then(|| DAMAGE_WARNING.to_owned());
                let value = encode(&value).map_err(|error| error.to_string())?;
                QueueAnswer::Value { value, is_cut, caveat: join_caveats(caveat, skipped) }
            }
            Err(error) => QueueAnswer::Error(error),
        })
    }
}

fn encode(value: &impl Serialize) -> Answer<Box<RawValue>> {
    to_raw_value(value).map_err(|error| ApiError::unavailable(error.to_string()))
}

fn join_caveats(first: Option<String>, second: Option<String>) -> Option<String> {
    first.into_iter().chain(second).reduce(|first, second| format!("{first}; {second}"))
}

/// Truncates `rows` to `LIST_BYTES_MAX` of JSON, but keeps at least one row. Returns whether the
/// rows exceeded the limit.
fn truncate_to_fit(rows: &mut Vec<Value>) -> bool {
    let mut bytes = 0;
    let fits = |row: &Value| {
        bytes += row.to_string().len();
        bytes <= LIST_BYTES_MAX
    };
    let end = rows.iter().map(fits).position(|fits| !fits);
    end.inspect(|end| rows.truncate(1.max(*end))).is_some()
}
