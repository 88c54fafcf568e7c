//! Converts `relay_recipient_maps` to recipient lists.
//!
//! **Invariant:** a list is complete or absent. With an incomplete list, the fleet would reject
//! mail that Postfix accepts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context as _;
use mxfleet_admin::domain_name;
use mxfleet_inbound::policy::list::parse_entry;

use super::config::{Config, is_yes, split_list};
use super::notes::Notes;
use super::parameters;
use super::tables::{Tables, short_name};

/// The parameters that rewrite addresses. Postfix accepts the keys of their tables as recipients.
const REWRITING: [&str; 3] = ["virtual_alias_maps", "canonical_maps", "recipient_canonical_maps"];

/// The recipients that the fleet accepts in a domain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Recipients {
    /// Postfix accepts all recipients.
    All,
    /// Postfix accepts only these local parts.
    Listed(BTreeSet<String>),
    /// Postfix checks the recipients, but their list is not known.
    Unknown,
}

/// The recipients of all relay domains.
#[derive(Debug)]
pub(super) struct RecipientLists {
    /// The domains in the tables, as these spell them.
    pub(super) domains: BTreeSet<String>,
    /// The recipients of each domain that the tables name, by the domain's name in the fleet.
    named: BTreeMap<String, Recipients>,
    /// The recipients of all other domains.
    others: Recipients,
}

impl RecipientLists {
    /// Reads the recipient tables, or notes why there will be no lists.
    pub(super) fn read(
        config: &Config,
        tables: &mut Tables<'_>,
        notes: &mut Notes,
    ) -> anyhow::Result<Self> {
        let without_lists =
            |others| Self { domains: BTreeSet::new(), named: BTreeMap::new(), others };
        let maps = split_list(config.get("relay_recipient_maps"));
        if maps.is_empty() {
            return Ok(without_lists(Recipients::All));
        }
        let (mut keys, mut obstacles) = (Vec::new(), obstacles(config));
        for table in maps {
            match tables.list(table) {
                Ok(entries) => keys.extend(entries.keys().cloned()),
                Err(why) => {
                    let obstacle = format!("{table} cannot be listed: {why}");
                    obstacles.push(obstacle.replace(table, &short_name(table)));
                }
            }
        }
        if !obstacles.is_empty() {
            let cause = "no recipient list is written, because it could reject valid mail";
            obstacles.iter().for_each(|obstacle| notes.add(cause, obstacle));
            return Ok(without_lists(Recipients::Unknown));
        }
        let mut lists = without_lists(Recipients::Listed(BTreeSet::new()));
        let origin = origin(config)?;
        for key in &keys {
            // A key without a domain is a recipient in `$myorigin` (see virtual(5)).
            let (local, domain) = key.rsplit_once('@').unwrap_or((key, &origin));
            lists.add(local, domain, notes);
        }
        Ok(lists)
    }

    fn add(&mut self, local: &str, domain: &str, notes: &mut Notes) {
        self.domains.insert(domain.to_lowercase());
        // The fleet serves no domain with an invalid name, so it needs no list for one.
        let Ok(domain) = domain_name(domain) else { return };
        let recipients = self.named.entry(domain.clone()).or_insert_with(|| self.others.clone());
        let Recipients::Listed(list) = recipients else { return };
        if local.is_empty() {
            *recipients = Recipients::All;
        } else if let Ok(entry) = parse_entry(&domain, local) {
            list.insert(entry);
        } else {
            let cause = "a domain gets no recipient list, because an entry is not a valid address";
            notes.add(cause, &format!("{local}@{domain}"));
            *recipients = Recipients::Unknown;
        }
    }

    /// Returns the recipients of the domain or wildcard that has this name in the fleet.
    pub(super) fn of(&self, name: &str) -> Recipients {
        self.named.get(name).unwrap_or(&self.others).clone()
    }
}

/// Returns the reasons why Postfix does not permanently reject all recipients that its recipient
/// tables lack.
fn obstacles(config: &Config) -> Vec<String> {
    let get = |name| config.get_for_smtpd(name);
    let mut obstacles = Vec::new();
    for name in REWRITING.into_iter().filter(|name| !get(name).is_empty()) {
        obstacles.push(format!("Postfix rewrites addresses with {name}"));
    }
    if !is_yes(get("smtpd_reject_unlisted_recipient"))
        || get("receive_override_options").contains("no_unknown_recipient_checks")
    {
        obstacles.push("Postfix may accept recipients that are not listed".to_owned());
    }
    if is_yes(get("soft_bounce")) || !get("unknown_relay_recipient_reject_code").starts_with('5') {
        obstacles.push("Postfix only defers recipients that are not listed".to_owned());
    }
    if parameters::delimiter(config).is_none() {
        obstacles.push("the fleet cannot use this recipient_delimiter".to_owned());
    }
    for service in config.all_services().filter(|service| service.program == "smtpd") {
        for name in ["relay_recipient_maps", "recipient_delimiter"] {
            if service.overrides.contains_key(name) {
                obstacles.push(format!("{} in master.cf has its own {name}", service.name));
            }
        }
    }
    obstacles
}

/// Returns the domain that `myorigin` stands for. On Debian, its value may be the path of a file
/// that contains the domain.
fn origin(config: &Config) -> anyhow::Result<String> {
    let value = config.get("myorigin");
    if !value.starts_with('/') {
        return Ok(value.to_owned());
    }
    let text = std::fs::read_to_string(value);
    Ok(text.with_context(|| format!("myorigin: cannot read {value}"))?.trim().to_owned())
}
