//! Decides about many envelopes at once, from the tables alone, for `mxfleet compare`.

use std::net::IpAddr;

use mxfleet_base::smtp::{Address, command};
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{State, UnixTime};
use mxfleet_inbound::filter::blocked_by_rules;
use mxfleet_inbound::policy::Decision;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::protocol::ApiError;
use super::{Admin, Answer};

/// Envelopes in one call. They take a few milliseconds, so that SMTP sessions do not wait.
pub const ENVELOPES_MAX: usize = 1000;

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
    /// Whether that server would be asked first.
    pub needs_callout: bool,
    /// Whether the sender is in a customer's domain.
    pub has_own_sender: bool,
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
pub(super) fn replay(admin: &Admin, envelopes: &[Envelope]) -> Answer<Vec<Replayed>> {
    if envelopes.len() > ENVELOPES_MAX {
        return Err(ApiError::invalid(format!("a call has at most {ENVELOPES_MAX} envelopes")));
    }
    let (state, now) = (admin.view(), wall_time());
    Ok(envelopes.iter().map(|envelope| one(admin, &state, envelope, now)).collect())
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
    let replayed = match &found.decision {
        Decision::Reject { reply, check } => rejected(check, reply.to_string()),
        Decision::Operators | Decision::OnlyBounces => Replayed::default(),
        Decision::Accept | Decision::Callout => match blocked() {
            Some(refusal) => rejected(refusal.check.into(), refusal.reply.to_string()),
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
