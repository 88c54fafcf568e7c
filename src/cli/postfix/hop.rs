//! Converts a Postfix transport and its next hops to the route and the options of a domain. This
//! module does no I/O.

use std::net::IpAddr;

use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_cluster::{Extension, Extensions, Route, TlsPolicy};
use serde_json::{Value, json};

use super::address::{UNLISTED_NAME, domain_keys};
use super::config::{Service, is_yes, split_list};
use super::disposition::Transport;
use super::notes::{Note, Place, Risk};
use super::site::Site;

const SMTP_PORT: u16 = 25;
/// The transports of a standard `master.cf` that have a program of the same name.
const STANDARD_TRANSPORTS: [&str; 7] =
    ["smtp", "lmtp", "local", "virtual", "error", "retry", "discard"];

/// The route and the delivery options with which the fleet sends a domain's mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hop {
    pub(super) route: Route,
    /// The domain options that differ from their defaults, as pairs of name and value.
    pub(super) options: Vec<(&'static str, Value)>,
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
    /// Converts `transport` to the hop for recipients in `domain`, or returns the reason why that
    /// is impossible. Adds a note to `notes` for each inexact part.
    pub(super) fn hop(
        &self,
        transport: &Transport,
        domain: &str,
        notes: &mut Vec<Note>,
    ) -> Result<Hop, String> {
        let Transport { service: name, next_hop, place, .. } = transport;
        let service = self.config.transport(name);
        let program = service.map_or(name, |service| &service.program).as_str();
        match program {
            "smtp" => {}
            "relay" if self.config.services.is_none() => {}
            _ if service.is_none() && !STANDARD_TRANSPORTS.contains(&program) => {
                return Err(format!("master.cf does not define the transport {name}"));
            }
            "error" if name == "retry" => return Err("Postfix defers the mail".to_owned()),
            "error" => return Err("Postfix returns the mail to its sender".to_owned()),
            "discard" => return Err("Postfix discards the mail".to_owned()),
            _ => return Err(format!("Postfix delivers with {program}, the fleet only with SMTP")),
        }
        let fallback = split_list(self.config.get_for_service(service, "smtp_fallback_relay"));
        let own = split_list(next_hop);
        let all = own.iter().chain(&fallback).map(|text| self.parse_destination(service, text));
        let mut all = all.collect::<Result<Vec<_>, _>>()?;
        // A route has either servers or the MX records of one name.
        let used = all.iter().position(|one| one.is_domain).map_or(all.len(), |at| at.max(1));
        for (at, unused) in all.split_off(used).into_iter().enumerate() {
            let is_own = used + at < own.len();
            let place =
                if is_own { place.clone() } else { Place::parameter("smtp_fallback_relay") };
            let cause = "a next hop is left out, since a route cannot combine it with MX records";
            notes.push(place.note(Risk::Mail, cause).with_detail(unused.text));
        }
        let route =
            route(&all, domain).ok_or(format!("{next_hop} cannot be written as a route"))?;
        let mut policies =
            all.iter().map(|one| self.tls_policy(service, one, notes)).collect::<Vec<_>>();
        policies.dedup();
        let tls = match &policies[..] {
            [only] => only.clone(),
            _ => {
                notes.push(place.note(
                    Risk::Other,
                    "the next hops differ in TLS, so all get the weakest policy",
                ));
                let is_optional = policies.contains(&TlsPolicy::Opportunistic);
                if is_optional { TlsPolicy::Opportunistic } else { TlsPolicy::Encrypt }
            }
        };
        Ok(Hop { route, options: self.options(name, service, &tls) })
    }

    /// Returns the domain options that correspond to the SMTP client parameters of the transport
    /// `name`.
    fn options(
        &self,
        name: &str,
        service: Option<&Service>,
        tls: &TlsPolicy,
    ) -> Vec<(&'static str, Value)> {
        let get = |name| self.config.get_for_service(service, name);
        let limit = |kind: &str, most: u32| {
            let (own, all) = (format!("{name}_{kind}"), format!("default_{kind}"));
            let value = [&own, &all].map(|name| self.config.get(name));
            let value = value.into_iter().find(|value| !value.is_empty())?;
            let is_default = self.config.defaults.get(&all).is_some_and(|usual| usual == value);
            value.parse().ok().filter(|count: &u32| !is_default && (1..=most).contains(count))
        };
        let keywords = split_list(get("smtp_discard_ehlo_keywords")).into_iter();
        let mut without =
            keywords.flat_map(str::parse).fold(Extensions::default(), Extensions::union);
        if is_yes(get("smtp_never_send_ehlo")) {
            without = without.with(Extension::Ehlo);
        }
        let certificates = ["smtp_tls_chain_files", "smtp_tls_cert_file", "smtp_tls_eccert_file"];
        let has_certificate = certificates.into_iter().any(|name| !get(name).is_empty());
        let options = [
            ("tls", json!((*tls != TlsPolicy::Opportunistic).then(|| tls.to_string()))),
            ("implicit_tls", json!(is_yes(get("smtp_tls_wrappermode")).then_some(true))),
            ("client_certificate", json!(has_certificate.then_some(true))),
            ("without", json!((!without.is_empty()).then(|| without.to_string()))),
            ("recipients_max", json!(limit("destination_recipient_limit", u32::MAX))),
            ("connections_max", json!(limit("destination_concurrency_limit", 1000))),
        ];
        options.into_iter().filter(|(_, value)| !value.is_null()).collect()
    }

    /// Parses a next hop of the form `domain:port` or `[host]:port`. The port may be a service
    /// name, or absent.
    fn parse_destination<'a>(
        &self,
        service: Option<&Service>,
        text: &'a str,
    ) -> Result<Destination<'a>, String> {
        let invalid = || format!("{text} is not a valid next hop");
        let (host, port) = match text.strip_prefix('[') {
            Some(rest) => rest.split_once(']').ok_or_else(invalid)?,
            None => text.split_at(text.find(':').unwrap_or(text.len())),
        };
        let port =
            port.strip_prefix(':').unwrap_or(self.config.get_for_service(service, "smtp_tcp_port"));
        let port = port.parse().ok().or(self.ports.get(port).copied()).ok_or_else(invalid)?;
        let host = host.to_lowercase();
        let host = host.trim_start_matches("ipv6:").trim_end_matches('.');
        if host.parse::<IpAddr>().is_ok() {
            return Ok(Destination { text, host: host.to_owned(), port, is_domain: false });
        }
        let uses_dns = match self.config.get_for_service(service, "smtp_dns_support_level") {
            "" => !is_yes(self.config.get_for_service(service, "disable_dns_lookups")),
            level => level != "disabled",
        };
        let host = domain_to_ascii(host).map_or_else(|_| host.to_owned(), String::from);
        Ok(Destination { text, host, port, is_domain: uses_dns && !text.starts_with('[') })
    }

    /// Returns the fleet's TLS policy that is closest to Postfix's for the next hop `to`. The keys
    /// of `smtp_tls_policy_maps` are next hops, exactly as they are written.
    fn tls_policy(
        &self,
        service: Option<&Service>,
        to: &Destination<'_>,
        notes: &mut Vec<Note>,
    ) -> TlsPolicy {
        let get = |name| self.config.get_for_service(service, name);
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
        let policy = split_list(&policy);
        let (level, attributes) = policy.split_first().unwrap_or((&"may", &[]));
        let mut inexact = |policy: TlsPolicy, what: &str| {
            let note = place.note(Risk::Other, "the fleet has no such TLS policy");
            notes.push(note.with_detail(format!("{what}; it uses tls = {policy}")));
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
                    names = split_list(get(default[usize::from(verify)]));
                }
                tls_policy_for_names(&names, to).unwrap_or_else(|| {
                    inexact(TlsPolicy::Encrypt, "patterns for the names in certificates")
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

/// Returns the TLS policy that requires one of `names` in the server's certificate, or `None` if
/// the fleet cannot express that.
fn tls_policy_for_names(names: &[&str], to: &Destination<'_>) -> Option<TlsPolicy> {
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
    // If the route contains the placeholder `UNLISTED_NAME`, each subdomain of a wildcard has a
    // different next hop, which one route cannot express.
    text.parse().ok().filter(|_| !text.contains(UNLISTED_NAME))
}
