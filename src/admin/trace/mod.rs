//! Calls about the trace: what happened to mail, on all hosts.

mod absent;
mod gaps;
mod handler;
mod merge;
pub mod story;

use std::collections::BTreeMap;
use std::net::IpAddr;

use clap::Args;
pub use gaps::Gap;
pub use handler::{KnownMessage, NextAttempt, Subject, TraceAnswer, TraceHandler, TraceQuery};
use mxfleet_base::smtp::AddressSearch;
use mxfleet_fleet::peers::{QUERY_TIMEOUT, QueryAll};
use mxfleet_reports::trace::{CountedOnly, Filter, TraceRow, TraceStatus};
use mxfleet_spool::EntryId;
use mxfleet_state::OwnerId;
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::protocol::{ApiError, OnHost};
use super::time;

/// The maximum number of concurrent trace searches by operators. Customers have a separate pool of
/// the same size.
pub const SEARCHES_MAX: usize = 2;

/// The maximum length of a mail address in a search (RFC 5321 section 4.5.3.1).
const ADDRESS_BYTES_MAX: usize = 320;
/// The maximum length of a Message-ID in a search, which is the limit for a header line (RFC 5322
/// section 2.1.1).
const MESSAGE_ID_BYTES_MAX: usize = 998;
/// The maximum number of results in one answer.
const RESULTS_MAX: usize = 5000;

/// What to search for. All conditions must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
#[command(
    after_help = "Every host is searched, and the newest mail is shown first. The exit code \
    is 1 if nothing is found.\n\n\
    Examples:\n  \
    mxfleet trace --from carol@partner.test --to info@acme.test --since yesterday\n  \
    mxfleet trace --to acme.test --status rejected --since 2h\n  \
    mxfleet trace 0dcS3dZg2R001"
)]
#[serde(default)]
pub struct TraceCall {
    /// Queue ID of a message, to show its whole history
    #[arg(conflicts_with_all = ["from", "to", "message_id", "client", "status", "since", "until"])]
    pub id: Option<String>,
    /// Address of the sender or author, its domain, or a part of it; "<>" is the null sender
    #[arg(long, value_name = "ADDRESS")]
    pub from: Option<String>,
    /// Recipient address, its domain, or a part of it
    #[arg(long, value_name = "ADDRESS")]
    pub to: Option<String>,
    /// Message-ID field of the message
    #[arg(long, value_name = "ID")]
    pub message_id: Option<String>,
    /// IP address of the server that sent the message to the fleet
    #[arg(long, value_name = "ADDRESS")]
    pub client: Option<IpAddr>,
    /// Only mail with these outcomes
    #[arg(long, value_enum, value_delimiter = ',')]
    pub status: Vec<TraceStatus>,
    /// Only mail received at or after this time: `today`, `yesterday`, `2h` (2 hours ago), a date,
    /// or a date and time
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,
    /// Only mail received before this time
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,
    /// Only the records of this host
    #[arg(long, value_name = "NAME")]
    pub host: Option<String>,
    /// Maximum number of results
    #[arg(long, default_value_t = 50)]
    #[serde(default = "default_limit")]
    pub limit: usize,
}

fn default_limit() -> usize {
    50
}

/// The combined result of a trace search on all hosts.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct FleetTrace {
    /// The matching messages and rejections, newest first. In a search for a full sender address,
    /// rows that combine the rejections of several senders in that domain come last.
    pub rows: Vec<OnHost<TraceRow>>,
    /// Whether the search has a match. A row that combines the rejections of several senders counts
    /// only if the search asked for rejections.
    pub is_found: bool,
    /// Whether the searched address may be among rejections that were counted but not recorded. For
    /// a client or a domain with many rejections, most recipients are not recorded.
    pub may_be_counted_only: bool,
    /// The period in which rejections were counted but not recorded.
    pub counted_only: Option<CountedOnly>,
    /// The history of the message whose queue ID was given, from each host that had the message.
    pub histories: Vec<OnHost<KnownMessage>>,
    /// Known addresses that are similar to the ones searched for, if nothing was found.
    pub similar: Vec<String>,
    /// The earliest day for which any host has trace records.
    pub first_day: Option<String>,
    /// The earliest day with trace records on each host that answered; `null` for a host without
    /// records.
    pub first_days: BTreeMap<String, Option<String>>,
    /// Whether all hosts were asked, and no records are missing.
    pub is_complete: bool,
    /// Hosts and days that are missing from the results, with the reason.
    pub problems: Vec<String>,
    /// The periods for which the records of a host are missing. `problems`
    /// describes them in words.
    pub gaps: Vec<Gap>,
}

impl FleetTrace {
    /// Returns a phrase that states on which day the trace records begin, or `None` if no host
    /// answered.
    pub fn describe_first_days(&self) -> Option<String> {
        let Some(first) = &self.first_day else {
            return (!self.first_days.is_empty()).then(|| "there are no records yet".to_owned());
        };
        let mut text = format!("the records begin on {first}");
        for (host, day) in self.first_days.iter().filter(|(_, day)| day.as_ref() != Some(first)) {
            text += &match day {
                Some(day) => format!(", on {host} on {day}"),
                None => format!(", and {host} has none"),
            };
        }
        Some(text)
    }

    /// Returns whether repeating the search may find more, because something is missing that is not
    /// lost for good.
    pub fn retry_may_find_more(&self) -> bool {
        self.problems.len() > self.gaps.iter().filter(|gap| gap.is_permanent).count()
    }

    /// Returns a phrase such as " on the hosts that answered" to append to a sentence about an
    /// incomplete result. The phrase is empty if nothing is missing.
    pub fn scope_suffix(&self) -> &'static str {
        match (self.problems.is_empty(), self.retry_may_find_more()) {
            (true, _) => "",
            (false, true) => " on the hosts that answered",
            (false, false) => " in the remaining records",
        }
    }

    /// Returns the error that explains why no history of the message `id` was found.
    pub fn no_history_error(&self, id: &str) -> ApiError {
        let (id, problems) = (id.escape_debug(), self.problems.join("; "));
        match (self.problems.is_empty(), self.retry_may_find_more()) {
            (true, _) => ApiError::not_found(format!("no host has a record of message {id}")),
            (false, true) => ApiError::unavailable(format!(
                "no host that answered has a record of message {id}, but {problems}; try again \
                 later"
            )),
            (false, false) => ApiError::not_found(format!(
                "message {id} is not in the remaining records, but it may have existed: {problems}"
            )),
        }
    }
}

/// Searches the trace of all hosts, or of the host that `call` names. With `customer`, only that
/// customer's mail is found.
/// Hosts that do not answer are reported in the result's `problems`.
pub(crate) async fn search(
    traces: &QueryAll<TraceHandler>,
    call: &TraceCall,
    customer: Option<OwnerId>,
) -> Result<FleetTrace, ApiError> {
    let limit = call.limit.clamp(1, RESULTS_MAX);
    let query = TraceQuery { customer, origin: None, subject: parse_query(call, limit)? };
    let mut replies = match &call.host {
        None => Some(traces.ask(&query, QUERY_TIMEOUT)),
        Some(host) => traces.ask_host(host, &query, QUERY_TIMEOUT),
    };
    if let Some(host) = call.host.as_deref().filter(|_| replies.is_none()) {
        let state = traces.local().cluster.view();
        let was_removed = state.trace_log().tenures().any(|known| known.name == host);
        if !was_removed {
            return Err(ApiError::no_such("host", host, "host list"));
        }
    }
    let mut answers = Vec::new();
    while let Some(replies) = &mut replies
        && let Some(reply) = replies.receiver.recv().await
    {
        answers.push(reply);
    }
    let missing =
        absent::fill_from_replicas(traces, &query, call.host.as_deref(), &mut answers).await;
    Ok(merge::merge(answers, missing, call, limit))
}

/// Returns whether `text` has the syntax of a queue ID.
pub fn is_queue_id(text: &str) -> bool {
    text.parse::<EntryId>().is_ok()
}

fn parse_query(call: &TraceCall, limit: usize) -> Result<Subject, ApiError> {
    if let Some(id) = &call.id {
        let id = id.parse().map_err(|_| {
            ApiError::invalid(format!(
                "{} is not a queue ID; search for addresses with --from and --to",
                id.escape_debug()
            ))
        })?;
        return Ok(Subject::History(id));
    }
    let texts = [(&call.from, ADDRESS_BYTES_MAX), (&call.to, ADDRESS_BYTES_MAX)];
    let texts = texts.into_iter().chain([(&call.message_id, MESSAGE_ID_BYTES_MAX)]);
    for (text, bytes_max) in texts {
        if text.as_ref().is_some_and(|text| text.len() > bytes_max) {
            return Err(ApiError::invalid(format!("a text has more than {bytes_max} bytes")));
        }
    }
    let past = |text: &Option<String>| {
        let parse = |text: &String| {
            time::parse_past(text)
                .map(UnixTime::us)
                .map_err(|why| ApiError::invalid(format!("{}: {why}", text.escape_debug())))
        };
        text.as_ref().map(parse).transpose()
    };
    // Remove duplicate outcomes, because every entry of the list is compared with every row.
    let mut status = call.status.clone();
    status.sort_unstable_by_key(|outcome| outcome.as_str());
    status.dedup();
    let search =
        |text: &Option<String>| text.as_ref().map(|text| AddressSearch::new(text, "").to_string());
    let filter = Filter {
        from: search(&call.from),
        to: search(&call.to),
        delimiters: String::new(),
        owner: None,
        message_id: call.message_id.clone(),
        client: call.client,
        status,
        since_us: past(&call.since)?.unwrap_or(0),
        until_us: past(&call.until)?,
        limit,
    };
    Ok(Subject::Search(filter))
}
