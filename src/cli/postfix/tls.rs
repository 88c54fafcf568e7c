//! Converts the TLS security levels of Postfix (see its `TLS_README`) to the fleet's policies.

use mxfleet_state::TlsPolicy;

use super::config::{Config, Service, split_list};
use super::next_hop::NextHop;
use super::notes::Notes;
use super::tables::{ANY_SUBDOMAIN, Tables, domain_keys};

/// Returns the policy of a route: that of its next hops, or the weakest one if they differ.
pub(super) fn policy(
    config: &Config,
    tables: &mut Tables<'_>,
    service: Option<&Service>,
    next_hops: &[NextHop<'_>],
    notes: &mut Notes,
) -> anyhow::Result<TlsPolicy> {
    let mut policies = Vec::new();
    for to in next_hops {
        let text = to.text.to_lowercase();
        let keys = if text.contains(['[', ':']) { vec![&*text] } else { domain_keys(&text, false) };
        let get = |name| config.get_for_service(service, name);
        let level = match (
            tables.find(get("smtp_tls_policy_maps"), &keys)?,
            get("smtp_tls_security_level"),
        ) {
            (Some(entry), _) => entry.to_lowercase(),
            (None, "" | "none") => "may".to_owned(),
            (None, level) => level.to_lowercase(),
        };
        let (policy, is_exact) = closest_policy(config, service, &level, to);
        if !is_exact {
            let cause = format!("the fleet has no such TLS policy, and uses {policy}");
            notes.add(&cause, &format!("{} ({level})", to.text).replace(ANY_SUBDOMAIN, "*"));
        }
        policies.push(policy);
    }
    policies.dedup();
    if let [only] = &policies[..] {
        return Ok(only.clone());
    }
    for to in next_hops {
        notes
            .add("the next hops of a domain differ in TLS, so all get the weakest policy", to.text);
    }
    let is_optional = policies.contains(&TlsPolicy::Opportunistic);
    Ok(if is_optional { TlsPolicy::Opportunistic } else { TlsPolicy::Encrypt })
}

/// Returns the strongest policy that is no stricter than `entry`, a level with its attributes, and
/// whether the two are the same.
fn closest_policy(
    config: &Config,
    service: Option<&Service>,
    entry: &str,
    to: &NextHop<'_>,
) -> (TlsPolicy, bool) {
    let words = split_list(entry);
    let (level, attributes) = words.split_first().unwrap_or((&"may", &[]));
    let is_exact = attributes.iter().all(|attribute| attribute.starts_with("match="));
    match *level {
        "may" => (TlsPolicy::Opportunistic, is_exact),
        "encrypt" => (TlsPolicy::Encrypt, is_exact),
        "verify" | "secure" => {
            let names = attributes.iter().filter_map(|attribute| attribute.strip_prefix("match="));
            let mut names: Vec<&str> = names.flat_map(|names| names.split(':')).collect();
            if names.is_empty() {
                let default = format!("smtp_tls_{level}_cert_match");
                names = split_list(config.get_for_service(service, &default));
            }
            match policy_for_names(&names, to) {
                Some(policy) => (policy, is_exact),
                None => (TlsPolicy::Encrypt, false),
            }
        }
        "none" | "dane" => (TlsPolicy::Opportunistic, false),
        _ => (TlsPolicy::Encrypt, false),
    }
}

/// Returns the policy that requires one of `names` in the server's certificate, or `None` if the
/// fleet cannot express that.
fn policy_for_names(names: &[&str], to: &NextHop<'_>) -> Option<TlsPolicy> {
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
