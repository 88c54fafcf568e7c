//! The call that erases all records about a person.

use clap::Args;
use mxfleet_base::smtp::Address;
use mxfleet_fleet::peers::QUERY_TIMEOUT;
use mxfleet_reports::trace::address_hash;
use mxfleet_service::retention::{Erased, Forget};
use mxfleet_state::blacklist::BlacklistCommand;
use mxfleet_state::trace_log::TraceLogCommand;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::protocol::{ApiError, CallOptions};
use super::{Admin, Answer};

/// The notice that lists the records that `forget` does not erase, and when they expire.
pub const NOT_ERASED: &str = "Not erased: mail that is still queued (`mxfleet queue list`), \
    delivery logs (rotated after 14 days), backups, the logs of the nodes, changes in the audit \
    log (1 year), customers' contacts (`mxfleet customer set`), recipient lists, and recipients \
    allowed with `mxfleet blacklist allow`.";

/// Whose records to erase.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[command(after_help = NOT_ERASED)]
pub struct ForgetCall {
    /// The person's mail address. Other spellings are erased too: in any case, with an extension
    /// such as `+lists`, and in alias domains
    pub address: String,
}

/// The number of records that `forget` has erased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ForgetRow {
    /// The number of records erased from the replicated state: rejections, callout results, and the
    /// fact that the address has received mail.
    pub shared: u64,
    /// What each node has erased from its own stores.
    pub nodes: Vec<ForgetNodeRow>,
}

/// What one node erased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ForgetNodeRow {
    /// The name of the node that was asked to erase its records.
    pub node: String,
    /// The numbers of erased records, by kind.
    pub erased: Option<Erased>,
    /// Why the node could not complete the erasure; absent on success.
    pub error: Option<String>,
}

pub(super) async fn forget(
    admin: &Admin,
    call: &ForgetCall,
    options: &CallOptions,
) -> Answer<ForgetRow> {
    let address = Address::parse(&call.address, true)
        .map_err(|error| ApiError::invalid(format!("{}: {error}", call.address.escape_debug())))?;
    // Pending audit events are flushed first, because a recent search for the address must be
    // erased too.
    admin.audit.flush().await;
    let state = admin.current_state().await?;
    let person = state.person(address.as_str());
    let command = BlacklistCommand::Erase(person.clone());
    let shared = admin.propose(command, options).await?;
    // The erasure is recorded in the replicated state, so that a host that is down now does not
    // later send the address to others in its trace log.
    let command =
        TraceLogCommand::Erase { hash: address_hash(&state.canonical_mailbox(address.as_str())) };
    let options = CallOptions { request_id: None, ..options.clone() };
    let number = admin.propose(command, &options).await?;
    let request = Forget { person, number };
    let mut replies = admin.retention.ask(&request, QUERY_TIMEOUT).receiver;
    let mut nodes = Vec::new();
    while let Some(reply) = replies.recv().await {
        let (erased, error) = match reply.answer {
            Ok(erased) => (Some(erased), None),
            Err(error) => (None, Some(error.to_string())),
        };
        nodes.push(ForgetNodeRow { node: reply.node, erased, error });
    }
    nodes.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(ForgetRow { shared, nodes })
}
