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
mod summary;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use clap::{Arg, ArgGroup, Args, Subcommand};
pub use customer::{CustomerMailHandler, Suppressed};
pub(super) use customer::{failures_of_customer, retry_customer};
pub use fleet::HostQueue;
pub(super) use fleet::queue_of_host;
pub use handler::{QueueAnswer, QueueHandler, QueueQuery, etrn_forwarder};
use ipnet::IpNet;
use mxfleet_base::smtp::Destination;
use mxfleet_delivery::kept::KeptFilter;
use mxfleet_delivery::matcher::{AddressPattern, Matcher};
use mxfleet_spool::EntryId;
use mxfleet_state::OwnerId;
use mxfleet_util::{UnixTime, is_unused};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
pub use summary::{QueuesSummary, WholeQueues};

use super::protocol::ApiError;
use super::{domain_name, time};

/// The number of messages that a list returns if the call sets no limit.
const DEFAULT_LIST_LIMIT: usize = 100;

/// The command-line options that select messages by a condition instead of by queue ID.
const CONDITION_ARGS: [&str; 6] = ["domain", "from", "to", "client", "since", "not_bounced"];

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
    let for_kept = ["failed", "quarantined", "since", "not_bounced", "allow"];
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

/// Conditions for messages, which must all hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
pub struct Conditions {
    /// Only messages to this domain; `delete` and `bounce` leave their other recipients queued
    #[arg(long)]
    pub domain: Option<String>,
    /// Only messages from this address or domain in MAIL FROM; `<>` selects bounces
    #[arg(long, value_name = "ADDRESS")]
    pub from: Option<String>,
    /// Only messages that wait for this recipient; `delete` and `bounce` leave their other
    /// recipients queued
    #[arg(long, value_name = "ADDRESS")]
    pub to: Option<String>,
    /// Only messages that were received from this IP address or network
    #[arg(long, value_name = "NETWORK")]
    pub client: Option<String>,
    /// Instead of queued mail: mail that has failed, and is kept for queue.keep_failed
    #[arg(long, group = "kept")]
    #[serde(default)]
    pub failed: bool,
    /// Instead of queued mail: mail that a filter or a rule has rejected after its text. --from then
    /// also matches the From field
    #[arg(long, group = "kept")]
    #[serde(default)]
    pub quarantined: bool,
    /// With --failed or --quarantined: only mail that failed or was rejected at or after this time:
    /// `today`, `yesterday`, `2h` (2 hours ago), a date, or a date and time
    #[arg(long, value_name = "TIME", requires = "kept", value_parser = time::parse_past)]
    pub since: Option<UnixTime>,
    /// With `failed` or `quarantined`: only mail that was accepted for this owner
    #[arg(skip)]
    pub owner: Option<OwnerId>,
    /// With --failed: only mail whose sender got no bounce
    #[arg(long, requires = "failed")]
    #[serde(default, skip_serializing_if = "is_unused::<19, _>")]
    pub not_bounced: bool,
}

impl Conditions {
    /// Creates conditions that select the queued messages to `domain`.
    pub fn domain(domain: String) -> Self {
        Self { domain: Some(domain), ..Self::default() }
    }

    /// Creates conditions that select all mail that has failed and is kept.
    pub fn kept() -> Self {
        Self { failed: true, ..Self::default() }
    }

    /// Creates conditions that select all mail in the quarantine.
    pub fn quarantine() -> Self {
        Self { quarantined: true, ..Self::default() }
    }

    pub(super) fn is_kept(&self) -> bool {
        self.failed || self.quarantined
    }

    /// Formats the conditions as command-line options, each preceded by a space.
    pub fn to_cli_options(&self) -> String {
        let Self { domain, from, to, client, failed, quarantined, since, not_bounced, owner: _ } =
            self;
        let since = &since.map(time::to_rfc3339);
        let all =
            [("domain", domain), ("from", from), ("to", to), ("client", client), ("since", since)];
        let option = |(name, value): (&str, &Option<String>)| {
            let value = value.as_ref()?;
            // As a word of its own, such a value would be taken for an option.
            let separator = if value.starts_with('-') { '=' } else { ' ' };
            Some(format!(" --{name}{separator}{}", mxfleet_state::shell_quote(value)))
        };
        let flags =
            [("failed", failed), ("quarantined", quarantined), ("not-bounced", not_bounced)];
        let flags = flags.into_iter().filter(|(_, is_set)| **is_set);
        flags
            .map(|(name, _)| format!(" --{name}"))
            .chain(all.into_iter().filter_map(option))
            .collect()
    }

    /// Converts the conditions into a matcher for queued mail. Conditions that apply only to kept
    /// mail are rejected.
    fn queued_matcher(&self) -> Result<Matcher, ApiError> {
        if self.is_kept() || self.since.is_some() || self.not_bounced || self.owner.is_some() {
            return Err(ApiError::invalid(
                "only `list`, `retry` and `delete` select kept mail, with --failed or --quarantined",
            ));
        }
        self.matcher()
    }

    fn kept_filter(&self) -> Result<KeptFilter, ApiError> {
        Ok(KeptFilter {
            is_quarantined: self.quarantined,
            ids: Vec::new(),
            matcher: self.matcher()?,
            owner: self.owner,
            since: self.since,
            is_not_bounced: self.not_bounced,
        })
    }

    fn matcher(&self) -> Result<Matcher, ApiError> {
        let invalid =
            |text: &str, what| ApiError::invalid(format!("{} is not {what}", text.escape_debug()));
        let address = |text| {
            AddressPattern::parse(text).ok_or_else(|| invalid(text, "a mail address or a domain"))
        };
        let network = |text: &str| {
            let parsed = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
            parsed.map_err(|_| invalid(text, "an IP address or a network"))
        };
        Ok(Matcher {
            destination: self.domain.as_deref().map(parse_destination).transpose()?,
            from: self.from.as_deref().map(address).transpose()?,
            to: self.to.as_deref().map(address).transpose()?,
            client: self.client.as_deref().map(network).transpose()?,
        })
    }
}

/// Messages: by their IDs, by conditions, or all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
#[command(group = selection_arg_group().args(["failed", "quarantined"]))]
pub struct Selection {
    /// Queue IDs
    #[arg(value_name = "ID", conflicts_with = "all", conflicts_with_all = CONDITION_ARGS)]
    #[serde(rename = "id", default, deserialize_with = "one_or_several")]
    #[schemars(extend("type" = ["array", "string", "null"]))]
    pub ids: Vec<String>,
    /// The conditions.
    #[command(flatten)]
    #[serde(flatten)]
    pub conditions: Conditions,
    /// All messages
    #[arg(long, conflicts_with_all = CONDITION_ARGS)]
    #[serde(default, deserialize_with = "is_set")]
    pub all: bool,
    /// With --quarantined and queue IDs: also add a rule that allows each sender to the domains of
    /// the recipients
    #[arg(long, requires_all = ["quarantined", "ids"])]
    #[serde(default)]
    pub allow: bool,
}

/// Deserializes a list of queue IDs. A single string, as in `"id": "0dcS3dZg2R001"`, is read as a
/// list of one.
fn one_or_several<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Ids {
        One(String),
        Several(Vec<String>),
    }
    Ok(match Option::<Ids>::deserialize(deserializer)? {
        None => Vec::new(),
        Some(Ids::One(id)) => vec![id],
        Some(Ids::Several(ids)) => ids,
    })
}

/// Deserializes a flag for which `null` means the same as leaving it out.
fn is_set<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    Ok(Option::<bool>::deserialize(deserializer)?.unwrap_or(false))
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
}

impl QueueChanged {
    fn count(&mut self, has_changed: bool) {
        match has_changed {
            true => self.changed += 1,
            false => self.unchanged += 1,
        }
    }

    fn add(&mut self, other: Self) {
        self.changed += other.changed;
        self.unchanged += other.unchanged;
        self.busy += other.busy;
        self.unconfirmed += other.unconfirmed;
        self.new_ids.extend(other.new_ids);
    }
}

/// A [`Selection`] of queued messages after validation: either conditions or queue IDs.
enum ParsedSelection {
    Matching(Matcher),
    Ids(Vec<EntryId>),
}

impl Selection {
    /// Returns whether this selects queued mail, and no part of it.
    pub(super) fn is_whole_queue(&self) -> bool {
        *self == Self { all: self.all, ..Self::default() }
    }

    fn kept_filter(&self) -> Result<KeptFilter, ApiError> {
        let ids = self.ids.iter().map(|id| parse_queue_id(id)).collect::<Result<_, _>>()?;
        if self.allow && (self.ids.is_empty() || !self.conditions.quarantined) {
            return Err(ApiError::invalid("--allow needs --quarantined and queue IDs"));
        }
        Ok(KeptFilter { ids, ..self.conditions.kept_filter()? })
    }

    fn messages(&self) -> Result<ParsedSelection, ApiError> {
        let matcher = self.conditions.queued_matcher()?;
        match (self.ids.as_slice(), self.conditions != Conditions::default(), self.all) {
            ([], true, false) | ([], false, true) => Ok(ParsedSelection::Matching(matcher)),
            ([_, ..], false, false) => {
                let ids = self.ids.iter().map(|id| parse_queue_id(id));
                Ok(ParsedSelection::Ids(ids.collect::<Result<_, _>>()?))
            }
            _ => Err(ApiError::invalid("select messages by queue ID, by conditions, or all")),
        }
    }
}

fn parse_queue_id(text: &str) -> Result<EntryId, ApiError> {
    text.parse()
        .map_err(|_| ApiError::invalid(format!("{} is not a queue ID", text.escape_debug())))
}

/// Parses a destination in the form in which `queue summary` shows it.
fn parse_destination(text: &str) -> Result<Destination, ApiError> {
    Ok(match Destination::from(text) {
        Destination::Relayed(domain, owner) => {
            Destination::Relayed(domain_name(&domain)?.into(), owner)
        }
        Destination::Generated(domain, owner) => {
            Destination::Generated(domain_name(&domain)?.into(), owner)
        }
        other @ Destination::Subdomain(..) => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shell_reads_printed_conditions_as_they_are() {
        let (from, to) = (Some("-a@b.test".to_owned()), Some("o'`x`&@b.test".to_owned()));
        let options = Conditions { from, to, ..Conditions::kept() }.to_cli_options();
        assert_eq!(options, r" --failed --from=-a@b.test --to 'o'\''`x`&@b.test'");
    }

    #[test]
    fn a_flag_that_is_null_selects_nothing() {
        let messages = |json| serde_json::from_str::<Selection>(json).unwrap().messages();
        assert!(messages(r#"{"all": null}"#).is_err());
        assert!(messages(r#"{"all": true}"#).is_ok());
    }
}
