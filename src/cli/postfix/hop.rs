//! Converts the transport of a domain and its next hops to a route and TLS options.

use mxfleet_base::smtp::address::domain_to_ascii;
use mxfleet_state::{Route, TlsPolicy};

use super::config::{Config, is_yes, split_list};
use super::next_hop::{self, NextHop, SMTP_PORT};
use super::notes::Notes;
use super::tables::{ANY_SUBDOMAIN, Tables, domain_keys};
use super::tls;

/// The parameters that give Postfix's SMTP client a certificate.
const CERTIFICATES: [&str; 3] =
    ["smtp_tls_chain_files", "smtp_tls_cert_file", "smtp_tls_eccert_file"];

/// The route and the TLS options with which the fleet sends a domain's mail.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Hop {
    pub(super) route: Route,
    pub(super) tls: TlsPolicy,
    pub(super) has_implicit_tls: bool,
    pub(super) has_client_certificate: bool,
}

/// Converts the transport of the relay domain or wildcard `name`. Returns `None`, and notes why, if
/// the fleet cannot send its mail where Postfix does.
pub(super) fn convert(
    config: &Config,
    tables: &mut Tables<'_>,
    name: &str,
    notes: &mut Notes,
) -> anyhow::Result<Option<Hop>> {
    let domain = name.replacen('*', ANY_SUBDOMAIN, 1);
    match hop(config, tables, (ANY_SUBDOMAIN, &domain), notes)? {
        Ok(hop) => return Ok(Some(hop)),
        Err(Obstacle::Transport(transport)) => {
            notes
                .add(&format!("a relay domain is left out, because {transport} is not SMTP"), name);
        }
        Err(Obstacle::NextHops(next_hops)) => {
            let cause = "a relay domain is left out, because no route can express its next hops";
            notes.add(cause, &format!("{name} ({next_hops})"));
        }
    }
    Ok(None)
}

/// Converts the transport of one address in a relay domain, if the fleet can express it.
pub(super) fn convert_address(
    config: &Config,
    tables: &mut Tables<'_>,
    address: &str,
    notes: &mut Notes,
) -> anyhow::Result<Option<Hop>> {
    let Some(parts) = address.rsplit_once('@') else { return Ok(None) };
    Ok(hop(config, tables, parts, notes)?.ok())
}

/// What keeps a transport from becoming a route.
enum Obstacle {
    /// The transport with this name is not SMTP.
    Transport(String),
    NextHops(String),
}

fn hop(
    config: &Config,
    tables: &mut Tables<'_>,
    (local, domain): (&str, &str),
    notes: &mut Notes,
) -> anyhow::Result<Result<Hop, Obstacle>> {
    let (transport, next_hops) = select_transport(config, tables, local, domain)?;
    let service = config.transport(&transport);
    let is_smtp = match service {
        Some(service) => service.program == "smtp",
        None => config.services.is_none() && ["smtp", "relay"].contains(&transport.as_str()),
    };
    if !is_smtp {
        return Ok(Err(Obstacle::Transport(transport)));
    }
    let parsed =
        split_list(&next_hops).into_iter().map(|text| next_hop::parse(config, service, text));
    let parsed = parsed.collect::<Option<Vec<_>>>().unwrap_or_default();
    let Some(route) = route(&parsed, domain) else { return Ok(Err(Obstacle::NextHops(next_hops))) };
    let get = |name| config.get_for_service(service, name);
    Ok(Ok(Hop {
        route,
        tls: tls::policy(config, tables, service, &parsed, notes)?,
        has_implicit_tls: is_yes(get("smtp_tls_wrappermode")),
        has_client_certificate: CERTIFICATES.into_iter().any(|name| !get(name).is_empty()),
    }))
}

/// Returns the name of the transport and the next hops of an address; see transport(5).
fn select_transport(
    config: &Config,
    tables: &mut Tables<'_>,
    local: &str,
    domain: &str,
) -> anyhow::Result<(String, String)> {
    let (maps, address) = (config.get("transport_maps"), format!("{local}@{domain}"));
    let mut keys = vec![address.as_str()];
    keys.extend(domain_keys(domain, config.matches_subdomains("transport_maps")));
    let entry = match tables.find(maps, &keys)? {
        Some(entry) => entry,
        None => tables.find(maps, &["*"])?.unwrap_or_default(),
    };
    let (default, default_hops) = split_transport(config.get("relay_transport"));
    let (transport, choices) = match split_transport(&entry) {
        ("", hops) => (default, vec![hops, default_hops, config.get("relayhost")]),
        // An entry that names a transport also overrides `relayhost`.
        (transport, hops) => (transport, vec![hops]),
    };
    let next_hops = choices.into_iter().find(|hops| !hops.is_empty()).unwrap_or(domain);
    Ok((transport.to_owned(), next_hops.to_owned()))
}

/// Splits a value of the form `transport:nexthop` into its two parts.
fn split_transport(value: &str) -> (&str, &str) {
    let (transport, next_hop) = value.split_once(':').unwrap_or((value, ""));
    (transport.trim(), next_hop.trim())
}

/// Returns the route of `domain`, which has either servers or the MX records of one name.
fn route(next_hops: &[NextHop<'_>], domain: &str) -> Option<Route> {
    let text = match next_hops {
        [NextHop { host, port: SMTP_PORT, is_domain: true, .. }]
            if domain_to_ascii(domain).is_ok_and(|domain| *domain == **host) =>
        {
            "mx".to_owned()
        }
        [NextHop { host, port: SMTP_PORT, is_domain: true, .. }] => format!("mx:{host}"),
        [NextHop { host, port, is_domain: true, .. }] => format!("mx:{host}:{port}"),
        mixed if mixed.iter().any(|one| one.is_domain) => return None,
        servers => {
            let servers = servers.iter().map(|one| format!("[{}]:{}", one.host, one.port));
            servers.collect::<Vec<_>>().join(",")
        }
    };
    // With the placeholder in it, each subdomain of a wildcard would have another next hop.
    text.parse().ok().filter(|_| !text.contains(ANY_SUBDOMAIN))
}
