//! Evaluates how the fleet would handle a batch of envelopes, without sending anything, for
//! `mxfleet compare`.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use mxfleet_base::smtp::{Address, canned, command};
use mxfleet_base::system::clock::wall_time;
use mxfleet_delivery::route::{ResolvedServer, RouteFailure, resolve};
use mxfleet_inbound::filter::blocked_by_rules;
use mxfleet_inbound::policy::Decision;
use mxfleet_state::State;
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::protocol::ApiError;
use super::{Admin, Answer};

/// The maximum number of envelopes in one call. A batch of this size takes a few milliseconds, so
/// it does not delay SMTP sessions.
pub const ENVELOPES_MAX: usize = 1000;
/// The maximum number of routes that are looked up concurrently.
const LOOKUPS_MAX: usize = 100;
/// The time limit for all route lookups of one call. It must expire before the call itself times
/// out.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(30);

/// The known details of a message to one recipient.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Envelope {
    /// The address in RCPT TO.
    pub recipient: String,
    /// The address in MAIL FROM.
    pub sender: Option<String>,
    /// The address of the sending server.
    pub client: Option<IpAddr>,
    /// The hostname of the sending server, if DNS has confirmed the name.
    pub client_name: Option<String>,
    /// The size of the message in bytes.
    pub bytes: Option<u64>,
}

/// What the fleet would do with an envelope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replayed {
    /// Why the envelope would be rejected; absent if it would be accepted.
    pub rejection: Option<Rejection>,
    /// The recipient at the customer's server.
    pub recipient: Option<String>,
    /// The route to the customer's server.
    pub route: Option<String>,
    /// The servers that the route leads to today, as this host would use them.
    pub servers: Vec<Server>,
    /// Whether the fleet would ask the customer's server about the recipient (a callout) before
    /// accepting the mail.
    pub needs_callout: bool,
    /// Whether the sender is in a customer's domain.
    pub has_own_sender: bool,
}

/// A mail server that a route leads to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Server {
    /// The server's hostname or IP address; empty if the route leads to no server.
    pub name: String,
    /// The addresses to which this host would connect.
    pub addresses: Vec<SocketAddr>,
    /// The reason why `addresses` is empty.
    pub problem: Option<String>,
}

/// The check that would reject an envelope, with its SMTP reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rejection {
    /// The name of the check, as `mxfleet explain rcpt` shows it.
    pub check: String,
    /// The reply that a client would receive.
    pub reply: String,
}

/// Returns what the fleet would do with each envelope, in the order of `envelopes`.
pub(super) async fn replay(admin: &Admin, envelopes: &[Envelope]) -> Answer<Vec<Replayed>> {
    if envelopes.len() > ENVELOPES_MAX {
        return Err(ApiError::invalid(format!("a call has at most {ENVELOPES_MAX} envelopes")));
    }
    let (state, now) = (admin.view(), wall_time());
    let mut answers: Vec<Replayed> =
        envelopes.iter().map(|envelope| replay_one(admin, &state, envelope, now)).collect();
    // The servers are looked up by the name of a second route, or else by the domain.
    let domain = |answer: &Replayed| {
        let to = resolve(&state, Address::parse(answer.recipient.as_ref()?, true).ok()?);
        let destination = to.routed(&state);
        Some(if destination.is_second() {
            destination.route_name()
        } else {
            to.address.domain().into()
        })
    };
    let until = Instant::now() + LOOKUPS_TIMEOUT;
    let look_up =
        |domain: String| async move { (resolve_servers(admin, &domain, until).await, domain) };
    let lookups = stream::iter(BTreeSet::from_iter(answers.iter().filter_map(domain))).map(look_up);
    let found: HashMap<_, _> =
        lookups.buffer_unordered(LOOKUPS_MAX).map(|(servers, of)| (of, servers)).collect().await;
    for answer in &mut answers {
        answer.servers = domain(answer).and_then(|of| found.get(&of).cloned()).unwrap_or_default();
    }
    Ok(answers)
}

async fn resolve_servers(admin: &Admin, domain: &str, until: Instant) -> Vec<Server> {
    let server = |ResolvedServer { name, addresses }| {
        let problem = addresses.as_ref().err().map(RouteFailure::for_operators);
        Server { name, addresses: addresses.unwrap_or_default(), problem }
    };
    let problem = match timeout_at(until, admin.router.servers(domain)).await {
        Ok(Ok(found)) => return found.into_iter().map(server).collect(),
        Ok(Err(failure)) => failure.for_operators(),
        Err(_) => "the name servers did not answer in time".to_owned(),
    };
    vec![Server { problem: Some(problem), ..Server::default() }]
}

fn replay_one(admin: &Admin, state: &State, envelope: &Envelope, now: UnixTime) -> Replayed {
    let rejected = |check: &str, reply: String| Replayed {
        rejection: Some(Rejection { check: check.to_owned(), reply }),
        ..Replayed::default()
    };
    let sender = match command::parse_reverse_path(envelope.sender.as_deref().unwrap_or_default()) {
        Ok(sender) => sender,
        Err(reply) => return rejected("sender_address", reply.to_string()),
    };
    let address = match command::parse_forward_path(&envelope.recipient, true) {
        Ok(Some(address)) => address,
        // The bare address `<Postmaster>` is always accepted, and its mail goes to the operators.
        Ok(None) => return Replayed::default(),
        Err(reply) => return rejected("recipient_address", reply.to_string()),
    };
    let found = admin.policy.explain(&sender, address, now);
    let client = envelope.client.map(|ip| (ip, envelope.client_name.as_deref()));
    let blocked = || blocked_by_rules(state, found.recipient.given_address(), &sender, client);
    let bytes_max = admin.policy.bytes_max(&found.recipient).unwrap_or(u64::MAX);
    let is_too_large = envelope.bytes > Some(bytes_max.min(admin.policy.message_bytes_max()));
    let replayed = match &found.decision {
        Decision::Reject { reply, check } => rejected(check, reply.to_string()),
        Decision::Operators | Decision::OnlyBounces => Replayed::default(),
        Decision::Accept | Decision::Callout => match blocked() {
            Some(refusal) => rejected(refusal.check.into(), refusal.reply.to_string()),
            None if is_too_large => rejected("message_size", canned::TOO_BIG.to_string()),
            None => Replayed {
                recipient: Some(found.recipient.address.mailbox().into_owned()),
                route: found.route().map(|row| row.route.to_string()),
                needs_callout: found.decision == Decision::Callout,
                ..Replayed::default()
            },
        },
    };
    let sender_row = sender.as_ref().map(Address::domain).and_then(|domain| state.row_of(domain));
    Replayed { has_own_sender: sender_row.is_some(), ..replayed }
}
