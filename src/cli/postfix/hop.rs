//! Converts a transport and its next hops to a route and a TLS policy. Pure.

use std::net::IpAddr;

use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_cluster::{Route, TlsPolicy};

use super::address::UNKNOWN;
use super::config::{Service, is_yes, words};
use super::disposition::Transport;
use super::notes::{MASTER_CF, Note, Place};
use super::site::Site;
use super::table::domain_keys;

const SMTP_PORT: u16 = 25;
/// The transports of a standard `master.cf` that have a program of the same name.
const STANDARD: [&str; 7] = ["smtp", "lmtp", "local", "virtual", "error", "retry", "discard"];

/// Where the fleet sends mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hop {
    pub(super) route: Route,
    pub(super) tls: TlsPolicy,
}

/// One next hop of Postfix's SMTP client.
struct Destination<'a> {
    text: &'a str,
    host: String,
    port: u16,
    /// Whether the MX records of `host` are used.
    is_domain: bool,
}

impl Site {
    /// The hop for recipients in `domain`, or why there is none. `notes` gets what is not exact.
    pub(super) fn hop(
        &self,
        transport: &Transport,
        domain: &str,
        notes: &mut Vec<Note>,
    ) -> Result<Hop, String> {
        let Transport { service: name, next_hop, place, is_own } = transport;
        if let Some(table) = self.transports.failed_table().filter(|_| !is_own) {
            return Err(format!("the next hop may be in {table}, which cannot be read"));
        }
        let service = self.config.transport(name);
        let program = service.map_or(name, |service| &service.program).as_str();
        match program {
            "smtp" => {}
            _ if service.is_none() && !STANDARD.contains(&program) => {
                let reason = "master.cf does not define this transport; it is converted as SMTP";
                if self.config.services.is_some() {
                    notes.push(place.note(format!("{name}: {reason}")));
                } else if name != "relay" {
                    notes.push(Place::new(MASTER_CF, name).note(reason));
                }
            }
            "error" if name == "retry" => return Err("Postfix defers the mail".to_owned()),
            "error" => return Err("Postfix returns the mail to its sender".to_owned()),
            "discard" => return Err("Postfix discards the mail".to_owned()),
            _ => return Err(format!("Postfix delivers with {program}, the fleet only with SMTP")),
        }
        let fallback = words(self.config.of(service, "smtp_fallback_relay"));
        let own = words(next_hop);
        let all = own.iter().chain(&fallback).map(|text| self.destination(service, text));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        // A route has either servers or the MX records of one name.
        let used = all.iter().position(|one| one.is_domain).map_or(all.len(), |at| at.max(1));
        for (at, unused) in all.split_off(used).into_iter().enumerate() {
            let is_own = used + at < own.len();
            let place =
                if is_own { place.clone() } else { Place::parameter("smtp_fallback_relay") };
            notes.push(place.note(format!(
                "{} is left out of routes that would combine MX records with other next hops",
                unused.text
            )));
        }
        let route =
            route(&all, domain).ok_or(format!("{next_hop} cannot be written as a route"))?;
        let mut policies = all.iter().map(|one| self.tls(service, one, notes)).collect::<Vec<_>>();
        policies.dedup();
        let tls = match &policies[..] {
            [only] => only.clone(),
            _ => {
                notes.push(place.note("the next hops differ in TLS; all get the weakest policy"));
                let is_optional = policies.contains(&TlsPolicy::Opportunistic);
                if is_optional { TlsPolicy::Opportunistic } else { TlsPolicy::Encrypt }
            }
        };
        Ok(Hop { route, tls })
    }

    /// Reads `domain:port` or `[host]:port`. The port may be a name, or absent.
    fn destination<'a>(
        &self,
        service: Option<&Service>,
        text: &'a str,
    ) -> Result<Destination<'a>, String> {
        let invalid = || format!("{text} is not a valid next hop");
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => rest.split_once(']').ok_or_else(invalid)?,
            None => text.split_at(text.find(':').unwrap_or(text.len())),
        };
        let port = port.strip_prefix(':').unwrap_or(self.config.of(service, "smtp_tcp_port"));
        let port = port.parse().ok().or(self.ports.get(port).copied()).ok_or_else(invalid)?;
        let host = host.to_lowercase();
        let host = host.trim_start_matches("ipv6:").trim_end_matches('.');
        if host.parse::<IpAddr>().is_ok() {
            return Ok(Destination { text, host: host.to_owned(), port, is_domain: false });
        }
        let uses_dns = match self.config.of(service, "smtp_dns_support_level") {
            "" => !is_yes(self.config.of(service, "disable_dns_lookups")),
            level => level != "disabled",
        };
        let host = domain_to_ascii(host).map_or_else(|_| host.to_owned(), String::from);
        Ok(Destination { text, host, port, is_domain: uses_dns && !text.starts_with('[') })
    }

    /// The policy table has next hops as keys, exactly as they are written.
    fn tls(
        &self,
        service: Option<&Service>,
        to: &Destination<'_>,
        notes: &mut Vec<Note>,
    ) -> TlsPolicy {
        let get = |name| self.config.of(service, name);
        let text = to.text.to_lowercase();
        let keys = if text.contains(['[', ':']) { vec![&*text] } else { domain_keys(&text, false) };
        let found = self.tls_policies.get(get("smtp_tls_policy_maps")).and_then(|m| m.find(&keys));
        let (place, policy) = match (found, get("smtp_tls_security_level")) {
            (Some(found), _) => (found.place, found.value.to_lowercase()),
            (None, "") if is_yes(get("smtp_enforce_tls")) => {
                let checks_name = is_yes(get("smtp_tls_enforce_peername"));
                let level = if checks_name { "verify" } else { "encrypt" };
                (Place::parameter("smtp_enforce_tls"), level.to_owned())
            }
            (None, "" | "none") => return TlsPolicy::Opportunistic,
            (None, level) => (Place::parameter("smtp_tls_security_level"), level.to_lowercase()),
        };
        let policy = words(&policy);
        let (level, attributes) = policy.split_first().unwrap_or((&"may", &[]));
        let mut inexact = |policy: TlsPolicy, what: &str| {
            notes.push(place.note(format!("the fleet has no {what}; it uses tls = {policy}")));
            policy
        };
        let names = attributes.iter().filter_map(|attribute| attribute.strip_prefix("match="));
        let mut names: Vec<&str> = names.flat_map(|names| names.split(':')).collect();
        let policy = match *level {
            "may" => TlsPolicy::Opportunistic,
            "encrypt" => TlsPolicy::Encrypt,
            "verify" | "secure" => {
                if names.is_empty() {
                    let verify = *level == "verify";
                    let default = ["smtp_tls_secure_cert_match", "smtp_tls_verify_cert_match"];
                    names = words(get(default[usize::from(verify)]));
                }
                certificate_names(&names, to).unwrap_or_else(|| {
                    inexact(TlsPolicy::Require, "patterns for the names in certificates")
                })
            }
            "none" | "dane" => inexact(TlsPolicy::Opportunistic, &format!("level {level}")),
            _ => inexact(TlsPolicy::Encrypt, &format!("level {level}")),
        };
        match attributes.iter().find(|attribute| !attribute.starts_with("match=")) {
            Some(attribute) => inexact(policy, &format!("attribute {attribute}")),
            None => policy,
        }
    }
}

/// The policy that demands one of these names; `None` if the fleet cannot express it.
fn certificate_names(names: &[&str], to: &Destination<'_>) -> Option<TlsPolicy> {
    let is_server = |name: &&str| {
        *name == "hostname" || !to.is_domain && ["nexthop", "dot-nexthop"].contains(name)
    };
    if names.iter().all(is_server) {
        return Some(TlsPolicy::Require);
    }
    let is_pattern = |name: &&str| ["hostname", "dot-nexthop"].contains(name);
    let plain = names.iter().map(|name| if *name == "nexthop" { &to.host } else { *name });
    let pinned = format!("pinned:{}", plain.collect::<Vec<_>>().join(","));
    pinned.parse().ok().filter(|_| !names.iter().any(is_pattern))
}

fn route(destinations: &[Destination<'_>], domain: &str) -> Option<Route> {
    let text = match destinations {
        [Destination { host, port: SMTP_PORT, is_domain: true, .. }]
            if domain_to_ascii(domain).is_ok_and(|domain| *domain == **host) =>
        {
            "mx".to_owned()
        }
        [Destination { host, port: SMTP_PORT, is_domain: true, .. }] => format!("mx:{host}"),
        [Destination { host, port, is_domain: true, .. }] => format!("mx:{host}:{port}"),
        servers => {
            let servers = servers.iter().map(|one| format!("[{}]:{}", one.host, one.port));
            servers.collect::<Vec<_>>().join(",")
        }
    };
    // Then each subdomain of a wildcard has another next hop.
    text.parse().ok().filter(|_| !text.contains(UNKNOWN))
}
