//! Decides about many envelopes at once, without sending anything, for `mxfleet compare`.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use mxfleet_base::smtp::{Address, canned, command};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{State, UnixTime, domain_of};
use mxfleet_delivery::route::{RouteFailure, ServerAt};
use mxfleet_inbound::filter::blocked_by_rules;
use mxfleet_inbound::policy::Decision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::protocol::ApiError;
use super::{Admin, Answer};

/// Envelopes in one call. They take a few milliseconds, so that SMTP sessions do not wait.
pub const ENVELOPES_MAX: usize = 1000;
/// Routes that are looked up at the same time.
const LOOKUPS_MAX: usize = 100;
/// Time for the routes of one call, which must end before the call does.
const LOOKUPS_TIMEOUT: Duration = Duration::from_secs(30);

/// Mail to one recipient, as far as it is known.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, JsonSchema)]
pub struct Envelope {
    /// The address in RCPT TO.
    pub recipient: String,
    /// The address in MAIL FROM.
    pub sender: Option<String>,
    /// The address of the sending server.
    pub client: Option<IpAddr>,
    /// Its name, if DNS has confirmed that.
    pub client_name: Option<String>,
    /// The size of the message.
    pub bytes: Option<u64>,
}

/// What the fleet would do with an envelope.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replayed {
    /// Why it would not be accepted.
    pub rejection: Option<Rejection>,
    /// The recipient at the customer's server.
    pub recipient: Option<String>,
    /// The route to that server.
    pub route: Option<String>,
    /// The servers that the route leads to today, as this host would use them.
    pub servers: Vec<Server>,
    /// Whether that server would be asked first.
    pub needs_callout: bool,
    /// Whether the sender is in a customer's domain.
    pub has_own_sender: bool,
}

/// A server of a route.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Server {
    /// Its name or address; empty if the route leads to no server.
    pub name: String,
    /// The addresses to which this host would connect.
    pub addresses: Vec<SocketAddr>,
    /// Why there are none.
    pub problem: Option<String>,
}

/// A check that has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rejection {
    /// Its name, as in `explain rcpt`.
    pub check: String,
    /// The reply that a client would receive.
    pub reply: String,
}

/// An answer for each envelope, in order.
pub(super) async fn replay(admin: &Admin, envelopes: &[Envelope]) -> Answer<Vec<Replayed>> {
    if envelopes.len() > ENVELOPES_MAX {
        return Err(ApiError::invalid(format!("a call has at most {ENVELOPES_MAX} envelopes")));
    }
    let (state, now) = (admin.view(), wall_time());
    let mut answers: Vec<Replayed> =
        envelopes.iter().map(|envelope| one(admin, &state, envelope, now)).collect();
    let domain = |answer: &Replayed| Some(domain_of(answer.recipient.as_ref()?).to_lowercase());
    let until = Instant::now() + LOOKUPS_TIMEOUT;
    let look_up = |domain: String| async move { (servers(admin, &domain, until).await, domain) };
    let lookups = stream::iter(BTreeSet::from_iter(answers.iter().filter_map(domain))).map(look_up);
    let found: HashMap<_, _> =
        lookups.buffer_unordered(LOOKUPS_MAX).map(|(servers, of)| (of, servers)).collect().await;
    for answer in &mut answers {
        answer.servers = domain(answer).and_then(|of| found.get(&of).cloned()).unwrap_or_default();
    }
    Ok(answers)
}

async fn servers(admin: &Admin, domain: &str, until: Instant) -> Vec<Server> {
    let server = |ServerAt { name, addresses }| {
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

fn one(admin: &Admin, state: &State, envelope: &Envelope, now: UnixTime) -> Replayed {
    let rejected = |check: &str, reply: String| Replayed {
        rejection: Some(Rejection { check: check.to_owned(), reply }),
        ..Replayed::default()
    };
    let sender = match command::sender(envelope.sender.as_deref().unwrap_or_default()) {
        Ok(sender) => sender,
        Err(reply) => return rejected("sender_address", reply.to_string()),
    };
    let address = match command::recipient(&envelope.recipient, true) {
        Ok(Some(address)) => address,
        // `<Postmaster>` is always accepted, for the operators.
        Ok(None) => return Replayed::default(),
        Err(reply) => return rejected("recipient_address", reply.to_string()),
    };
    let found = admin.policy.explain(&sender, address, now);
    let client = envelope.client.map(|ip| (ip, envelope.client_name.as_deref()));
    let blocked = || blocked_by_rules(state, found.recipient.given(), &sender, client);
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
                route: found.row().map(|row| row.route.to_string()),
                needs_callout: found.decision == Decision::Callout,
                ..Replayed::default()
            },
        },
    };
    let sender_row = sender.as_ref().map(Address::domain).and_then(|domain| state.row_of(domain));
    Replayed { has_own_sender: sender_row.is_some(), ..replayed }
}
