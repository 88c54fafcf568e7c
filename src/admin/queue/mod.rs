//! Admin calls that list and change queued mail.
//!
//! The call `queue` covers the node that receives it, and the call `queues` covers all hosts. The
//! command line uses `queues`.

mod audit;
mod customer;
pub(super) mod fleet;
mod handler;
mod isolated;
mod kept;
pub(super) mod local;
mod selection;
mod summary;

use std::collections::{BTreeMap, BTreeSet};

use clap::{Arg, ArgGroup, Args, Subcommand};
pub use customer::{CustomerMailHandler, Suppressed};
pub(super) use customer::{failures_of_customer, retry_customer};
pub use fleet::HostQueue;
pub(super) use fleet::queue_of_host;
pub use handler::{QueueAnswer, QueueHandler, QueueQuery, etrn_forwarder};
use mxfleet_delivery::worker::Retried;
use mxfleet_util::is_unused;
use schemars::JsonSchema;
pub use selection::{Conditions, Selection};
use selection::{ParsedSelection, Reading, parse_destination, parse_queue_id};
use serde::{Deserialize, Serialize};
pub use summary::{QueuesSummary, WholeQueues};

/// The number of messages that a list returns if the call sets no limit.
const DEFAULT_LIST_LIMIT: usize = 100;

fn limit() -> usize {
    DEFAULT_LIST_LIMIT
}

/// A call about the queues of all hosts, or of one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
pub struct QueuesCall {
    /// Only the queue of this host
    #[arg(long, global = true, value_name = "NAME")]
    pub host: Option<String>,
    /// Only the mail of this customer: in a summary, of kept mail, or to retry all its queued mail.
    #[arg(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub customer: Option<String>,
    /// The call to each host.
    #[command(subcommand)]
    #[serde(flatten)]
    pub call: QueueCall,
}

impl From<QueueCall> for QueuesCall {
    /// Sends `call` to all hosts.
    fn from(call: QueueCall) -> Self {
        Self { host: None, customer: None, call }
    }
}

/// A call about the queue of a host.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Subcommand)]
#[serde(tag = "verb", rename_all = "snake_case")]
pub enum QueueCall {
    /// Show queued mail by destination, with the last reply of each server
    Summary(Scope),
    /// List queued messages, oldest first
    #[command(after_help = "--from and --to search as in `mxfleet trace`: also by a part.")]
    List {
        /// The messages
        #[command(flatten)]
        #[serde(flatten)]
        conditions: Conditions,
        /// Only messages after this queue ID, to get the next page
        #[arg(long, value_name = "ID")]
        after: Option<String>,
        /// Maximum number of messages to show
        #[arg(long, default_value_t = DEFAULT_LIST_LIMIT)]
        #[serde(default = "limit")]
        limit: usize,
    },
    /// Show the envelope of a message, its recipients and the last replies
    Show {
        /// Queue ID
        id: String,
        /// Print the message itself instead, like postcat. The audit log records that
        #[arg(long)]
        #[serde(skip)]
        text: bool,
    },
    /// Read a part of the text of a queued or kept message
    #[command(skip)]
    Text {
        /// Queue ID
        id: String,
        /// 0, or `next` of the last part
        position: usize,
    },
    /// Count failed or quarantined mail, and show the first recipients
    #[command(skip)]
    Kept(Conditions),
    /// Attempt delivery now
    #[command(
        after_help = "With --failed, each message is queued again under a new ID. If it fails \
        again, it is kept again, and its sender is not notified. After three times, it must \
        wait longer each time, unless you name its ID.\n\n\
        With --quarantined, each message is released: it is queued under a new ID, and is not \
        filtered again. Possible malware is released only by its ID.\n\n\
        Examples:\n  \
        mxfleet queue retry --failed --domain acme.test --since 3h\n  \
        mxfleet queue retry --quarantined --allow 0dcS3dZg2R001"
    )]
    Retry(Selection),
    /// Stop delivery of messages, to all their recipients, until you release them
    #[command(mut_args(only_queued), mut_group("messages", |_| selection_arg_group()))]
    Hold(Selection),
    /// Resume delivery of held messages
    #[command(mut_args(only_queued), mut_group("messages", |_| selection_arg_group()))]
    Release(Selection),
    /// Delete messages without notifying anyone
    #[command(mut_arg("allow", |arg| arg.hide(true)))]
    Delete(Selection),
    /// Bounce messages now instead of retrying until queue.lifetime
    #[command(
        after_help = "As with every bounce, a sender is notified only if it passes SPF or DKIM. \
        Held messages stay in the queue, unless you name their IDs."
    )]
    #[command(mut_args(only_queued), mut_group("messages", |_| selection_arg_group()))]
    Bounce(Selection),
}

/// Returns the group of command-line options that select queued messages. A command that changes
/// the queue needs at least one of them.
fn selection_arg_group() -> ArgGroup {
    let options = ["ids", "domain", "from", "to", "client", "all"];
    ArgGroup::new("messages").required(true).multiple(true).args(options)
}

/// Hides the options for kept mail in the help of a command that refuses them.
fn only_queued(arg: Arg) -> Arg {
    let for_kept = ["failed", "quarantined", "since", "until", "subject", "not_bounced", "allow"];
    let is_for_kept = for_kept.contains(&arg.get_id().as_str());
    arg.hide(is_for_kept)
}

/// The destinations in a summary. For operators, its totals are always those of the whole queue.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema, Args)]
pub struct Scope {
    /// List only this domain
    #[arg(long)]
    pub domain: Option<String>,
    /// List only the domains of this customer
    #[arg(long, value_name = "ID")]
    pub customer: Option<String>,
    /// The customers of the rows that a page of the console shows.
    #[arg(skip)]
    #[schemars(skip)]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub customers: Option<BTreeSet<String>>,
}

impl QueueCall {
    /// Returns whether the call changes kept mail (`--failed` or `--quarantined`) instead of queued mail.
    fn is_about_kept(&self) -> bool {
        self.clone().selection().is_some_and(|selection| selection.conditions.is_kept())
    }

    /// Returns the selection of messages that the call changes, or `None` if the call only reads.
    fn selection(&mut self) -> Option<&mut Selection> {
        match self {
            Self::Summary(_)
            | Self::List { .. }
            | Self::Show { .. }
            | Self::Text { .. }
            | Self::Kept(_) => None,
            Self::Retry(selection)
            | Self::Hold(selection)
            | Self::Release(selection)
            | Self::Delete(selection)
            | Self::Bounce(selection) => Some(selection),
        }
    }
}

/// The combined answer of several hosts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "{T}FromHosts")]
pub struct FromHosts<T> {
    /// The combined result of the hosts that answered.
    pub result: T,
    /// Descriptions of what is missing from the result, each with the reason.
    pub problems: Vec<String>,
}

/// The result of a change to queued messages.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct QueueChanged {
    /// The number of messages that changed.
    pub changed: u64,
    /// The number of messages that already were in the requested state, or are held. For kept mail,
    /// the number of messages whose domain no longer belongs to the same customer, or that an
    /// operator must name by their queue IDs.
    pub unchanged: u64,
    /// The number of messages that could not be changed because a delivery attempt or transfer is
    /// in progress.
    pub busy: u64,
    /// The number of messages whose change is not yet on the disk of every host with a copy. If the
    /// host of such a message is lost before then, the change is lost.
    pub unconfirmed: u64,
    /// The new queue IDs of the kept messages that were queued again, by their old ones. Of a
    /// selection by conditions, each host names the first 100.
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub new_ids: BTreeMap<String, String>,
    /// The number of retried messages that go on waiting, because their server is in maintenance.
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub in_maintenance: u64,
}

impl From<Retried> for QueueChanged {
    fn from(Retried { due, held, in_maintenance }: Retried) -> Self {
        let [changed, unchanged, in_maintenance] = [due, held, in_maintenance].map(|n| n as u64);
        Self { changed, unchanged, in_maintenance, ..Self::default() }
    }
}

impl QueueChanged {
    fn count(&mut self, has_changed: bool) {
        match has_changed {
            true => self.changed += 1,
            false => self.unchanged += 1,
        }
    }

    /// Adds the counts of another change.
    pub fn add(&mut self, other: Self) {
        self.changed += other.changed;
        self.unchanged += other.unchanged;
        self.busy += other.busy;
        self.in_maintenance += other.in_maintenance;
        self.unconfirmed += other.unconfirmed;
        self.new_ids.extend(other.new_ids);
    }
}
