//! Converts all domains of a Postfix site to rows of the fleet's domain table, so that wildcards
//! and aliases fit together. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use mxfleet_admin::domain_name;
use mxfleet_cluster::{Route, wildcard_parent};

use super::address::UNLISTED_NAME;
use super::notes::{Notes, Place, Risk};
use super::site::{Names, Site};
use super::survey::{Routing, Row, Survey};

/// The converted domains, by the domain name or wildcard that each has in the fleet.
pub(super) type Rows = BTreeMap<String, Row>;

pub(super) fn rows(site: &Site, names: &Names, notes: &mut Notes) -> Rows {
    let mut domains: Vec<&String> = names.domains.keys().collect();
    // The `localhost` domains are skipped, because every host has these names for itself.
    domains.retain(|domain| domain.split('.').next() != Some("localhost"));
    // Parent domains come first, so that each wildcard is converted before the names below it.
    domains.sort_by_key(|domain| domain.matches('.').count());
    let (mut rows, mut refused) = (Rows::new(), Vec::new());
    for name in domains.into_iter().flat_map(|domain| [domain.clone(), format!("*.{domain}")]) {
        let row = Survey::new(site, names, &name).row(notes);
        let Some(key) = row_name(&name) else {
            if row.is_some() {
                notes.insert(
                    accepting_entry(site, &name)
                        .note(Risk::Mail, "the fleet has no such domains")
                        .affecting(&name),
                );
            }
            continue;
        };
        let cover = covering_wildcard(&rows, &key);
        match (row, cover) {
            (Some(row), Some(cover)) if row == *cover && wildcard_parent(&key).is_some() => {}
            (Some(row), _) => add(site, &mut rows, (&name, key), row, notes),
            (None, None) => {}
            // Without a row that rejects all recipients, the wildcard above this name would accept
            // its mail.
            (None, Some(cover)) => {
                let row = rejecting_row(cover.way.clone());
                if row != *cover && !rows.contains_key(&key) {
                    refused.push(key.clone());
                    rows.insert(key, row);
                }
            }
        }
    }
    link_aliases(site, &mut rows, &refused, notes);
    list_general_differences(site, &rows, notes);
    rows
}

/// Returns the name that a domain or wildcard has in the fleet, or `None` if the name is invalid or
/// is the wildcard of a top-level domain.
fn row_name(name: &str) -> Option<String> {
    domain_name(name).ok().filter(|name| wildcard_parent(name).is_none_or(|p| p.contains('.')))
}

/// Returns a row with an empty recipient list, which rejects all recipients.
fn rejecting_row(way: Routing) -> Row {
    Row { way, recipients: Some(BTreeSet::new()), has_callouts: false }
}

/// Returns the row of the most specific wildcard above `name`.
fn covering_wildcard<'a>(rows: &'a Rows, name: &str) -> Option<&'a Row> {
    let domain = wildcard_parent(name).unwrap_or(name);
    domain.match_indices('.').find_map(|(at, _)| rows.get(&format!("*{}", domain.get(at..)?)))
}

/// Returns the configuration entry that makes Postfix accept mail for a domain or wildcard.
fn accepting_entry(site: &Site, name: &str) -> Place {
    let class = site.class(&name.replacen('*', UNLISTED_NAME, 1));
    class.map_or_else(|| Place::parameter("smtpd_recipient_restrictions"), |(_, place)| place)
}

/// Adds a row under `key`. Postfix treats the Unicode and ASCII spellings of an international
/// domain as different domains, so their recipient lists are merged here.
fn add(site: &Site, rows: &mut Rows, (name, key): (&str, String), row: Row, notes: &mut Notes) {
    if key.contains("xn--") {
        let cause = "the fleet treats both spellings of an international domain as one";
        notes.insert(accepting_entry(site, name).note(Risk::Other, cause));
    }
    let is_itself = |row: &Row| {
        row.way.alias_of.as_ref().is_some_and(|to| row_name(to).is_some_and(|to| to == key))
    };
    let mut row = row;
    if is_itself(&row) {
        row.way.alias_of = None;
    }
    if let Some(other) = rows.remove(&key) {
        let both = other.recipients.zip(row.recipients);
        row.recipients = both.map(|(first, second)| &first | &second);
    }
    rows.insert(key, row);
}

/// Points each alias domain to a target row, and notes where the result differs from Postfix. A
/// missing target is created, with the values of the wildcard above it or else the hop of the
/// alias.
fn link_aliases(site: &Site, rows: &mut Rows, refused: &[String], notes: &mut Notes) {
    let aliases = rows.iter().filter_map(|(name, row)| {
        Some((name.clone(), row.way.alias_of.clone()?, row.way.hop.clone(), row.has_callouts))
    });
    for (name, spelled, hop, has_callouts) in aliases.collect::<Vec<_>>() {
        let way = Routing { alias_of: None, hop };
        let target = row_name(&spelled).filter(|target| {
            // Postfix may know the target only as a next hop, or only by a wildcard.
            if !rows.contains_key(target) || refused.contains(target) {
                let inherited =
                    covering_wildcard(rows, target).filter(|_| !refused.contains(target)).cloned();
                rows.insert(
                    target.clone(),
                    inherited.unwrap_or_else(|| rejecting_row(way.clone())),
                );
            }
            rows.get(target).is_some_and(|row| row.way.alias_of.is_none())
        });
        let found = target.as_ref().and_then(|target| rows.get(target));
        let difference = match found {
            None => {
                Some((Risk::Mail, "an alias of an alias gets its mail at the original address"))
            }
            Some(row) if row.way != way => {
                Some((Risk::Mail, "an alias gets the route of its target"))
            }
            Some(row) if has_callouts && !row.has_callouts => Some((
                Risk::Other,
                "an alias accepts all recipients, since its target has no callouts",
            )),
            Some(_) => None,
        };
        notes.extend(
            difference
                .map(|(risk, why)| accepting_entry(site, &name).note(risk, why).affecting(&name)),
        );
        rows.entry(name).and_modify(|row| row.way.alias_of = target);
    }
}

fn list_general_differences(site: &Site, rows: &Rows, notes: &mut Notes) {
    let lacks_postmaster =
        |row: &Row| row.recipients.as_ref().is_some_and(|list| !list.contains("postmaster"));
    if rows.values().any(lacks_postmaster) {
        notes.insert(
            Place::new("relay_recipient_maps", "postmaster@")
                .note(Risk::Other, "the fleet accepts postmaster in every domain (RFC 5321)"),
        );
    }
    let own_name = site.config.get("myhostname");
    for row in rows.values() {
        let Route::Servers(servers) = &row.way.hop.route else { continue };
        for host in servers.iter().map(|server| server.host.as_str()) {
            let is_loopback = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
            if is_loopback || host == "localhost" || host == own_name {
                let cause = "a route to the host itself needs delivery.allow_loopback_routes";
                notes.insert(Place::new("next hops", host).note(Risk::Setup, cause));
            }
        }
    }
}
