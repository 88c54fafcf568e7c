//! Converts the transports of single addresses to the second route of their domain.

use std::collections::{BTreeMap, BTreeSet};

use mxfleet_admin::domain_name;
use mxfleet_inbound::policy::list::parse_entry;
use mxfleet_state::Route;
use mxfleet_state::recipients::split_extension;

use super::config::{Config, split_list};
use super::domains::{ImportedDomain, ImportedDomains};
use super::hop::{self, Hop};
use super::notes::Notes;
use super::recipients::Recipients;
use super::tables::Tables;

/// Gives each domain a second route whose single addresses all name the same other server. Notes the
/// other transports of addresses.
pub(super) fn convert(
    config: &Config,
    tables: &mut Tables<'_>,
    rows: &mut ImportedDomains,
    notes: &mut Notes,
) -> anyhow::Result<()> {
    let mut domains = BTreeMap::<String, BTreeSet<String>>::new();
    for table in split_list(config.get("transport_maps")) {
        for key in tables.list(table).iter().flat_map(BTreeMap::keys) {
            if let Some((_, domain)) = key.rsplit_once('@') {
                let name = domain_name(domain).unwrap_or_default();
                domains.entry(name).or_default().insert(key.clone());
            }
        }
    }
    for (name, addresses) in domains {
        let left_out = match rows.get_mut(&name) {
            Some(row) => convert_domain(config, tables, (&name, row), addresses, notes)?,
            None => addresses,
        };
        for address in left_out {
            notes.add("the transport of a single address is left out", &address);
        }
    }
    Ok(())
}

/// Converts the transports of `addresses` in one domain, and returns those that are left out.
fn convert_domain(
    config: &Config,
    tables: &mut Tables<'_>,
    (name, row): (&str, &mut ImportedDomain),
    addresses: BTreeSet<String>,
    notes: &mut Notes,
) -> anyhow::Result<BTreeSet<String>> {
    let (mut hops, mut moved, mut left_out) = (Vec::<Hop>::new(), BTreeMap::new(), BTreeSet::new());
    let mut staying = Vec::new();
    for address in addresses {
        let hop = hop::convert_address(config, tables, &address, notes)?;
        // Postfix knows no patterns here.
        let entry = parse_entry(name, &address).ok().filter(|entry| !entry.contains('*'));
        match (hop, entry) {
            (Some(hop), _) if hop == row.hop => staying.push(address),
            (Some(hop), Some(entry)) if can_be_second(&hop, row, &entry) => {
                hops.extend((!hops.contains(&hop)).then_some(hop));
                moved.insert(entry, address);
            }
            (Some(_) | None, _) => _ = left_out.insert(address),
        }
    }
    let Ok([hop]) = <[Hop; 1]>::try_from(hops) else {
        return Ok(left_out.into_iter().chain(moved.into_values()).collect());
    };
    // An extension follows its mailbox, so it cannot stay behind.
    let delimiters = config.get_for_smtpd("recipient_delimiter");
    let follows = |address: &String| {
        let local = address.rsplit_once('@').map_or("", |(local, _)| local);
        split_extension(local, delimiters).is_some_and(|(mailbox, _)| moved.contains_key(mailbox))
    };
    left_out.extend(staying.into_iter().filter(follows));
    row.second = Some((hop, moved.into_keys().collect()));
    Ok(left_out)
}

/// Returns whether the fleet would treat `entry` on a second route as Postfix does with `hop`.
fn can_be_second(hop: &Hop, row: &ImportedDomain, entry: &str) -> bool {
    // The fleet accepts mail for each recipient of a second route, also if it is on no other list.
    let is_valid = match &row.recipients {
        Recipients::Listed(list) => list.contains(entry),
        Recipients::All | Recipients::Unknown => true,
    };
    let is_port_465 =
        matches!(&hop.route, Route::Servers(all) if all.iter().all(|server| server.port == 465));
    is_valid
        && hop.route != Route::Mx
        && (!hop.has_implicit_tls || is_port_465)
        && hop.has_client_certificate == row.hop.has_client_certificate
}
