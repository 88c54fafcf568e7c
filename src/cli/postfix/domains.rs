//! Converts the relay domains of Postfix to rows of the fleet's domain table.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use mxfleet_admin::domain_name;
use mxfleet_state::domains::wildcard_parent;

use super::config::{Config, split_list};
use super::hop::{self, Hop};
use super::notes::Notes;
use super::recipients::{RecipientLists, Recipients};
use super::tables::{ANY_SUBDOMAIN, DomainList, ListItem, Tables, domain_keys, short_name};

/// The lists of domains that take precedence over `relay_domains` (see `ADDRESS_CLASS_README`).
const OTHER_CLASSES: [&str; 3] =
    ["mydestination", "virtual_alias_domains", "virtual_mailbox_domains"];

/// The converted domains, by the domain name or wildcard that each has in the fleet.
pub(super) type ImportedDomains = BTreeMap<String, ImportedDomain>;

/// A converted domain or wildcard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ImportedDomain {
    pub(super) hop: Hop,
    pub(super) recipients: Recipients,
    /// The second route, and the local parts that take it.
    pub(super) second: Option<(Hop, BTreeSet<String>)>,
}

/// The parts of a Postfix configuration that decide about the mail of a domain.
pub(super) struct Site<'a> {
    config: &'a Config,
    tables: Tables<'a>,
    relay_domains: DomainList,
    other_classes: Vec<(&'static str, DomainList)>,
    recipients: RecipientLists,
}

impl<'a> Site<'a> {
    pub(super) fn read(
        config: &'a Config,
        mut tables: Tables<'a>,
        notes: &mut Notes,
    ) -> anyhow::Result<Self> {
        let list = |name: &'static str| DomainList::read(config.get(name)).context(name);
        let mut other_classes = Vec::new();
        for name in OTHER_CLASSES {
            other_classes.push((name, list(name)?));
        }
        let recipients = RecipientLists::read(config, &mut tables, notes)?;
        Ok(Self {
            config,
            tables,
            relay_domains: list("relay_domains")?,
            other_classes,
            recipients,
        })
    }

    /// Converts each domain that a table names, and its subdomains. Notes those that are left out.
    pub(super) fn rows(&mut self, notes: &mut Notes) -> anyhow::Result<ImportedDomains> {
        let mut rows = ImportedDomains::new();
        for domain in self.named_domains(notes)? {
            let mut is_relayed = false;
            for name in [domain.clone(), format!("*.{domain}")] {
                let row = self.row(&name, notes)?;
                is_relayed |= row.is_some();
                add(&mut rows, &name, row, notes);
            }
            if is_relayed && self.tables.doubtful.contains(&domain) {
                let cause = "a name may be written with ß or ς, but its table has no source file";
                notes.add(cause, &domain);
            }
            // Every host has these names for itself.
            let is_own = domain == self.config.get("myhostname")
                || domain.split('.').next() == Some("localhost");
            if !is_relayed && !is_own {
                notes.add("the fleet does not serve a domain that a table names", &domain);
            }
        }
        Ok(rows)
    }

    /// Returns the tables that have been read, for further conversions.
    pub(super) fn into_tables(self) -> Tables<'a> {
        self.tables
    }

    /// Returns the domains that occur in any list or table, each after its parents.
    fn named_domains(&mut self, notes: &mut Notes) -> anyhow::Result<Vec<String>> {
        let mut keys: Vec<String> = self.recipients.domains.iter().cloned().collect();
        let mut tables = split_list(self.config.get("transport_maps"));
        let lists = self.other_classes.iter().map(|(_, list)| list).chain([&self.relay_domains]);
        for (_, item) in lists.flat_map(|list| &list.0) {
            match item {
                ListItem::Names(names) => keys.extend(names.iter().cloned()),
                ListItem::Table(table) => tables.push(table),
            }
        }
        for table in tables {
            let Ok(entries) = self.tables.list(table) else {
                let cause = "a table cannot be listed, so only the domains that other tables name \
                             are looked up in it";
                notes.add(cause, &short_name(table));
                continue;
            };
            keys.extend(entries.keys().filter(|key| !key.contains('@')).cloned());
        }
        keys.extend(self.domains_with_tls_policy()?);
        let domains = keys.iter().map(|key| key.trim_start_matches('.').to_owned());
        let mut domains = Vec::from_iter(domains.collect::<BTreeSet<_>>());
        domains.retain(|domain| domain != "*"); // the default transport
        domains.sort_by_key(|domain| domain.matches('.').count());
        Ok(domains)
    }

    /// Returns the keys of the TLS policy tables that are relay domains. A subdomain that is its own
    /// next hop may have another policy than its wildcard.
    fn domains_with_tls_policy(&mut self) -> anyhow::Result<Vec<String>> {
        let mut keys = Vec::new();
        for service in self.config.all_services().map(Some).chain([None]) {
            for table in split_list(self.config.get_for_service(service, "smtp_tls_policy_maps")) {
                keys.extend(self.tables.list(table).iter().flat_map(BTreeMap::keys).cloned());
            }
        }
        let mut domains = Vec::new();
        for key in BTreeSet::from_iter(keys) {
            if !key.contains(['[', ':']) && self.is_relay_domain(key.trim_start_matches('.'))? {
                domains.push(key);
            }
        }
        Ok(domains)
    }

    fn is_relay_domain(&mut self, domain: &str) -> anyhow::Result<bool> {
        let keys = domain_keys(domain, self.config.matches_subdomains("relay_domains"));
        self.relay_domains.matches(&mut self.tables, &keys)
    }

    /// Converts a domain or wildcard. Returns `None` unless Postfix relays its mail with SMTP.
    fn row(&mut self, name: &str, notes: &mut Notes) -> anyhow::Result<Option<ImportedDomain>> {
        let domain = name.replacen('*', ANY_SUBDOMAIN, 1);
        if !self.is_relay_domain(&domain)? {
            return Ok(None);
        }
        for (parameter, list) in &self.other_classes {
            if list.matches(&mut self.tables, &[&domain])? {
                notes.add(
                    &format!("a relay domain is left out, because it is in {parameter}"),
                    name,
                );
                return Ok(None);
            }
        }
        let Some(fleet_name) = fleet_name(name) else {
            notes.add("a relay domain is left out, because the fleet cannot have its name", name);
            return Ok(None);
        };
        let Some(hop) = hop::convert(self.config, &mut self.tables, name, notes)? else {
            return Ok(None);
        };
        Ok(Some(ImportedDomain { hop, recipients: self.recipients.of(&fleet_name), second: None }))
    }
}

/// Adds the row of a domain or wildcard, unless the fleet treats its mail alike without it.
fn add(rows: &mut ImportedDomains, name: &str, row: Option<ImportedDomain>, notes: &mut Notes) {
    let Some(name) = fleet_name(name) else { return };
    let nobody = Recipients::Listed(BTreeSet::new());
    let parent = wildcard_parent(&name);
    let domain = parent.unwrap_or(&name);
    let cover =
        domain.match_indices('.').find_map(|(at, _)| rows.get(&format!("*{}", domain.get(at..)?)));
    let Some(row) = row else {
        // The wildcard above this name must not take its mail, so a row rejects all recipients.
        if let Some(cover) = cover.filter(|cover| cover.recipients != nobody) {
            let rejecting =
                ImportedDomain { hop: cover.hop.clone(), recipients: nobody, second: None };
            rows.entry(name).or_insert(rejecting);
        }
        return;
    };
    let is_redundant = cover.map_or(row.recipients == nobody, |cover| *cover == row);
    if parent.is_some() && is_redundant {
        return;
    }
    if rows.get(&name).is_some_and(|other| *other != row) {
        notes.add("both spellings of an international domain get the same route", &name);
    }
    rows.insert(name, row);
}

/// Returns the name that a domain or wildcard has in the fleet, or `None` if the name is invalid or
/// is the wildcard of a top-level domain.
fn fleet_name(name: &str) -> Option<String> {
    domain_name(name).ok().filter(|name| wildcard_parent(name).is_none_or(|p| p.contains('.')))
}
