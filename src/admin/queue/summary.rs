//! Adds up the summaries of the hosts' queues. This module does no I/O.

use std::cmp::Ordering;

use mxfleet_delivery::queue::{DestinationView, QueueSummary};
use mxfleet_state::{OwnerId, State};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::protocol::OnHost;

/// The totals of the queues of several hosts, and the state of their destinations.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DestinationViewOnHostQueueSummary")]
pub struct QueuesSummary {
    pub messages: u64,
    /// The number of recipients that are still to be delivered.
    pub recipients: u64,
    /// The number of messages that an operator has put on hold.
    pub held: u64,
    #[serde(flatten)]
    pub whole: Option<WholeQueues>,
    /// Age of the oldest message.
    pub oldest_seconds: Option<u64>,
    /// The number of open connections to customers' servers.
    pub connections: usize,
    /// The destinations of the queued mail, those with the most messages first.
    pub destinations: Vec<OnHost<DestinationView>>,
}

/// The totals that hosts count only for their whole queue. A customer's summary has none of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WholeQueues {
    /// The number of messages kept after failing. Other figures exclude them.
    pub kept: u64,
    /// The number of messages in the quarantine. Other figures exclude them.
    pub quarantined: u64,
    /// The number of messages that would be lost with their host, unless `spool.copies` is off.
    pub without_copy: u64,
    /// The total size of the queued messages in bytes.
    pub bytes: u64,
}

impl QueuesSummary {
    /// Adds up `queues`, each with the name of its host.
    pub(super) fn sum(queues: impl Iterator<Item = (String, QueueSummary)>) -> Self {
        let (mut all, mut whole) = (Self::default(), WholeQueues::default());
        for (host, queue) in queues {
            all.messages += queue.messages;
            all.recipients += queue.recipients;
            all.held += queue.held;
            all.oldest_seconds = all.oldest_seconds.max(queue.oldest_seconds);
            all.connections += queue.connections;
            whole.kept += queue.kept;
            whole.quarantined += queue.quarantined;
            whole.without_copy += queue.without_copy;
            whole.bytes += queue.bytes;
            let on_host = |row| OnHost { host: host.clone(), row };
            all.destinations.extend(queue.destinations.into_iter().map(on_host));
        }
        all.destinations.sort_by(most_messages_first);
        Self { whole: Some(whole), ..all }
    }

    /// Reduces the summary to what the customer `owner` may know.
    pub(super) fn part_of(self, owner: OwnerId, state: &State) -> Self {
        let mut own = Self::default();
        for OnHost { host, row } in self.destinations {
            // The host has selected by the customer's ID, which an earlier customer may have had.
            if row.destination().row(state).is_none_or(|domain| domain.owner != owner) {
                continue;
            }
            own.messages += row.messages.saturating_sub(row.repeated_for_customer) as u64;
            own.recipients += row.recipients;
            own.held += u64::from(row.held.saturating_sub(row.repeated_held_for_customer));
            own.oldest_seconds = own.oldest_seconds.max(row.oldest_seconds);
            own.connections += row.connections as usize;
            // Other customers may share the server, and the message that the last reply is about.
            let row = DestinationView { server: None, last_reply: None, ..row };
            own.destinations.push(OnHost { host, row });
        }
        own
    }
}

fn most_messages_first(one: &OnHost<DestinationView>, other: &OnHost<DestinationView>) -> Ordering {
    let by_name = || (&one.row.domain, &one.host).cmp(&(&other.row.domain, &other.host));
    other.row.messages.cmp(&one.row.messages).then_with(by_name)
}
