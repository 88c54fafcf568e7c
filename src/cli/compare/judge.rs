//! Compares what Postfix did with what the fleet would do. Pure.

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use mxfleet_admin::replay::{Replayed, Server};
use mxfleet_base::smtp::Address;

use super::filters::Delivery;

/// The causes that are not the name of a check.
pub(super) const ROUTE: &str = "route";
pub(super) const UNREACHABLE: &str = "unusable_route";
pub(super) const RECIPIENT: &str = "recipient";
pub(super) const OUTGOING: &str = "outgoing";

/// The result for one delivery.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Judgment {
    Same,
    /// The same, if the customer's server still accepts the recipient.
    SameByCallout,
    /// A cause, and what differs.
    Rejected(String, String),
    Differs(&'static str, String),
}

/// `trusted`: the clients whose mail to strangers Postfix has relayed, if the operator named them.
pub(super) fn judge(delivery: &Delivery, fleet: &Replayed, trusted: &[IpNet]) -> Judgment {
    let client = delivery.envelope.client;
    if let Some(rejection) = &fleet.rejection {
        let is_outgoing = match client.filter(|_| !trusted.is_empty()) {
            Some(ip) => trusted.iter().any(|network| network.contains(&ip)),
            None => fleet.has_own_sender && !delivery.is_relay_domain,
        };
        if is_outgoing && rejection.check == "served_domain" {
            let client = client.map_or("an unknown client".to_owned(), |ip| ip.to_string());
            return Judgment::Differs(OUTGOING, format!("from {client}"));
        }
        return Judgment::Rejected(rejection.check.clone(), rejection.reply.clone());
    }
    // Mail to role addresses goes to the operators.
    let (Some(recipient), Some(route)) = (&fleet.recipient, &fleet.route) else {
        return Judgment::Same;
    };
    let relay = &delivery.relay;
    if !is_same_address(recipient, &delivery.to) {
        let detail =
            format!("Postfix delivered to {}, the fleet would to {recipient}", delivery.to);
        return Judgment::Differs(RECIPIENT, detail);
    }
    let route_differs =
        || Judgment::Differs(ROUTE, format!("Postfix used {relay}, the fleet would use {route}"));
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
        (None, Some(problem)) => Judgment::Differs(UNREACHABLE, problem),
        (None, None) => route_differs(),
    }
}

fn is_same_address(one: &str, other: &str) -> bool {
    let canonical = |text| Address::parse(text, true).map(|address| address.canonical());
    one.eq_ignore_ascii_case(other) || canonical(one).is_ok_and(|one| canonical(other) == Ok(one))
}

/// The parts of `name[address]:port`.
fn next_hop(relay: &str) -> Option<(&str, IpAddr, u16)> {
    let (name, rest) = relay.split_once('[').filter(|_| !relay.starts_with("lmtp:"))?;
    let (address, port) = rest.split_once("]:")?;
    Some((name.trim_end_matches('.'), address.parse().ok()?, port.parse().ok()?))
}

/// What a cause means, and what to do.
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
        RECIPIENT => (
            "the envelope recipient differs",
            "Create these aliases on the customer's server, or set alias_of for a whole domain.",
        ),
        ROUTE => (
            "the next hop differs",
            "Correct the domain's route, unless you have changed it on purpose. The fleet has no \
             routes for single addresses, and delivers only with SMTP.",
        ),
        UNREACHABLE => (
            "the mail would wait, because this host cannot use the server",
            "List private networks in delivery.allowed_networks on each host, or correct the route.",
        ),
        "message_size" => (
            "the message is too large",
            "Raise the domain's message_size_max, or the setting smtp.message_size_max.",
        ),
        OUTGOING => (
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
