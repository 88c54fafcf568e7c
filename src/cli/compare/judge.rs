//! Compares what Postfix did with a message to what the fleet would do. This module does no I/O.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use mxfleet_admin::replay::{Replayed, Server};
use mxfleet_base::smtp::Address;

use super::filters::Delivery;

/// The cause of a difference in the next hop. Unlike the causes of rejections, this cause and the
/// next three are not names of policy checks.
pub(super) const CAUSE_ROUTE: &str = "route";
pub(super) const CAUSE_UNUSABLE_ROUTE: &str = "unusable_route";
pub(super) const CAUSE_RECIPIENT: &str = "recipient";
pub(super) const CAUSE_OUTGOING: &str = "outgoing";

/// The result of comparing one of Postfix's deliveries with what the fleet would do.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Judgment {
    Same,
    /// The fleet would deliver the mail as Postfix did, if the customer's server accepts the
    /// recipient in a callout.
    SameByCallout,
    /// The fleet would reject the mail. The fields are the name of the check and its SMTP reply.
    Rejected(String, String),
    Differs(&'static str, String),
}

/// Compares a `delivery` by Postfix with the fleet's replay of it. `trusted` holds the networks
/// from `--mynetworks`, for which Postfix relays outgoing mail.
pub(super) fn judge(delivery: &Delivery, fleet: &Replayed, trusted: &[IpNet]) -> Judgment {
    let client = delivery.envelope.client;
    if let Some(rejection) = &fleet.rejection {
        let is_outgoing = match client.filter(|_| !trusted.is_empty()) {
            Some(ip) => trusted.iter().any(|network| network.contains(&ip)),
            None => fleet.has_own_sender && !delivery.is_relay_domain,
        };
        if is_outgoing && rejection.check == "served_domain" {
            let client = client.map_or("an unknown client".to_owned(), |ip| ip.to_string());
            return Judgment::Differs(CAUSE_OUTGOING, format!("from {client}"));
        }
        return Judgment::Rejected(rejection.check.clone(), rejection.reply.clone());
    }
    // An accepted recipient without a route is a role address, whose mail goes to the operators.
    let (Some(recipient), Some(route)) = (&fleet.recipient, &fleet.route) else {
        return Judgment::Same;
    };
    let relay = &delivery.relay;
    if !is_same_address(recipient, &delivery.to) {
        let detail =
            format!("Postfix delivered to {}, the fleet would to {recipient}", delivery.to);
        return Judgment::Differs(CAUSE_RECIPIENT, detail);
    }
    let route_differs = || {
        Judgment::Differs(CAUSE_ROUTE, format!("Postfix used {relay}, the fleet would use {route}"))
    };
    let Some((name, address, port)) = next_hop(relay) else { return route_differs() };
    let is_used = |server: &&Server| {
        let is_named = server.name.eq_ignore_ascii_case(name);
        let is_same = |at: &SocketAddr| at.port() == port && (is_named || at.ip() == address);
        server.addresses.iter().any(is_same)
    };
    let is_unusable = fleet.servers.iter().all(|server| server.addresses.is_empty());
    let mut named =
        fleet.servers.iter().filter(|s| is_unusable || s.name.eq_ignore_ascii_case(name));
    match (fleet.servers.iter().find(is_used), named.find_map(|server| server.problem.clone())) {
        (Some(_), _) if fleet.needs_callout => Judgment::SameByCallout,
        (Some(_), _) => Judgment::Same,
        (None, Some(problem)) => Judgment::Differs(CAUSE_UNUSABLE_ROUTE, problem),
        (None, None) => route_differs(),
    }
}

fn is_same_address(one: &str, other: &str) -> bool {
    let canonical = |text| Address::parse(text, true).map(|address| address.canonical());
    one.eq_ignore_ascii_case(other) || canonical(one).is_ok_and(|one| canonical(other) == Ok(one))
}

/// Parses a relay of the form `name[address]:port`. Returns `None` for LMTP and other transports
/// that are not SMTP.
fn next_hop(relay: &str) -> Option<(&str, IpAddr, u16)> {
    let (name, rest) = relay.split_once('[').filter(|_| !relay.starts_with("lmtp:"))?;
    let (address, port) = rest.split_once("]:")?;
    Some((name.trim_end_matches('.'), address.parse().ok()?, port.parse().ok()?))
}

/// Returns what the `cause` of a difference means, and what the operator can do about it.
pub(super) fn explanation(cause: &str) -> (&'static str, &'static str) {
    match cause {
        "served_domain" => (
            "the fleet does not serve the domain",
            "Add the domain, or *.DOMAIN for subdomains. If this is outgoing mail, name its \
             clients with --mynetworks.",
        ),
        "recipient_list" => (
            "the recipient is not on the domain's list",
            "Add the recipients to the list, and check recipient.delimiter if they have \
             extensions. Mailboxes that were deleted since then need nothing.",
        ),
        "blacklist" => (
            "the recipient is blacklisted",
            "If the mailbox exists, run `mxfleet blacklist remove ADDRESS`.",
        ),
        "callout" => (
            "the customer's server has rejected the recipient in a callout",
            "If the mailbox exists, test the server with `mxfleet probe DOMAIN`.",
        ),
        "customer_active" => ("the customer is suspended", "Run `mxfleet customer resume ID`."),
        "blocked_sender" | "fleet_blocked_sender" | "fleet_blocked_client" => (
            "a rule blocks the sender or the client",
            "Review the rules of the fleet and of the domain in `mxfleet export`.",
        ),
        "role_address" => ("nobody reads this role address", "Set service.operators."),
        CAUSE_RECIPIENT => (
            "the envelope recipient differs",
            "Create these aliases on the customer's server, or set alias_of for a whole domain.",
        ),
        CAUSE_ROUTE => (
            "the next hop differs",
            "Correct the domain's route, unless you have changed it on purpose. Single addresses \
             can take one second route. The fleet delivers only with SMTP.",
        ),
        CAUSE_UNUSABLE_ROUTE => (
            "the mail would wait, because this host cannot use the server",
            "List private networks in delivery.allowed_networks on each host, or correct the route.",
        ),
        "message_size" => (
            "the message is too large",
            "Raise the domain's message_size_max, or the setting smtp.message_size_max.",
        ),
        CAUSE_OUTGOING => (
            "Postfix has relayed it from your own clients to strangers",
            "The fleet relays no outgoing mail. Keep a server for these clients. If one of these \
             domains is a customer's, add it.",
        ),
        _ => (
            "the fleet does not accept the address",
            "See `mxfleet explain rcpt ADDRESS --from SENDER`.",
        ),
    }
}
