//! The restrictions of Postfix's SMTP server, and their result for a stranger's mail. Pure.

use std::collections::BTreeMap;

use ipnet::IpNet;

use super::address::Addresses;
use super::config::{Config, is_yes, unbraced, words};
use super::networks;
use super::notes::Place;
use super::step::{Step, Subject, parse};
use super::table::{Content, Maps, TableEntry, domain_keys};

/// Classes that name further classes, so that one that names itself ends.
const NESTING_MAX: usize = 20;

/// All lists of restrictions.
#[derive(Debug)]
pub(super) struct Restrictions {
    /// The names of parameters and their restrictions, in the order of their evaluation.
    lists: Vec<(String, Vec<Step>)>,
    classes: BTreeMap<String, Vec<Step>>,
    /// The access tables.
    pub(super) tables: BTreeMap<(Subject, String), Maps>,
    parent_matches: bool,
    addresses: Addresses,
}

/// The part of a transaction that is known. No access table has an entry for the other parts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Probe<'a> {
    Nobody,
    /// A recipient in a domain that Postfix has no class for.
    Foreign(&'a str),
    Recipient(&'a str),
    Sender(&'a str),
    ClientName(&'a str),
    /// The addresses of a network that no smaller entry contains.
    Network(IpNet),
}

/// The result of all lists.
#[derive(Debug, Default)]
pub(super) struct Walk<'a> {
    /// What rejects the mail permanently.
    pub(super) rejected_by: Option<Place>,
    /// The first entry of an access table that applies.
    pub(super) entry: Option<Place>,
    /// Whether such an entry ends a list with success.
    pub(super) is_permitted: bool,
    /// The restrictions that were evaluated, each with the name of its list.
    pub(super) reached: BTreeMap<Step, &'a str>,
}

/// What ends a list.
enum End {
    Permit,
    /// Only certain clients or senders may write. That is listed, and not converted.
    Exclusive,
    Reject(Place),
}

impl Restrictions {
    /// `load` reads a table.
    pub(super) fn new(config: &Config, mut load: impl FnMut(&str) -> Maps) -> Self {
        let mut names = ["client", "helo", "sender", "recipient", "relay", "data", "end_of_data"];
        if is_yes(config.of_server("smtpd_relay_before_recipient_restrictions")) {
            names.swap(3, 4);
        }
        let steps = |name: &str, implied| parse(&words(config.of_server(name)), implied);
        let list = |name: &str| {
            let parameter = format!("smtpd_{name}_restrictions");
            let steps = steps(&parameter, Subject::named(name));
            (parameter, steps)
        };
        let lists: Vec<_> = names.into_iter().map(list).collect();
        let classes = words(config.of_server("smtpd_restriction_classes")).into_iter();
        let classes: BTreeMap<_, _> =
            classes.map(|name| (name.to_owned(), steps(name, None))).collect();
        let mut tables = BTreeMap::new();
        for step in lists.iter().map(|(_, steps)| steps).chain(classes.values()).flatten() {
            if let Step::Access(subject, table) = step {
                tables.insert((*subject, table.clone()), load(unbraced(table)));
            }
        }
        let parent_matches = config.matches_subdomains("smtpd_access_maps");
        Self { lists, classes, tables, parent_matches, addresses: Addresses::new(config) }
    }

    pub(super) fn walk(&self, probe: Probe<'_>) -> Walk<'_> {
        let mut walk = Walk::default();
        for (name, steps) in &self.lists {
            if let Some(End::Reject(place)) = self.run(name, steps, probe, &mut walk, NESTING_MAX) {
                walk.rejected_by = Some(place);
                break;
            }
        }
        walk
    }

    fn run<'a>(
        &'a self,
        list: &'a str,
        steps: &[Step],
        probe: Probe<'_>,
        walk: &mut Walk<'a>,
        depth: usize,
    ) -> Option<End> {
        let depth = depth.checked_sub(1)?;
        let is_foreign = matches!(probe, Probe::Foreign(_));
        let is_recipient = is_foreign || matches!(probe, Probe::Recipient(_));
        // Whether the list has permitted other recipients, so that `reject` concerns recipients.
        let mut selects_recipients = false;
        for step in steps {
            let is_selecting = matches!(step, Step::Access(Subject::Recipient, _));
            selects_recipients |= is_selecting || *step == Step::PermitOwnDomains;
            let reject = || Some(End::Reject(Place::new(list, &step.to_string())));
            let end = match step {
                Step::Permit => return Some(End::Permit),
                Step::Reject if selects_recipients || is_foreign => {
                    return if is_recipient { reject() } else { None };
                }
                Step::Reject if walk.entry.is_some() && steps.len() == 1 => reject(),
                Step::Reject => Some(End::Exclusive),
                Step::PermitOwnDomains if !is_foreign => Some(End::Permit),
                Step::RejectOtherDomains { .. } if is_foreign => reject(),
                Step::Access(subject, table) => self
                    .find(*subject, table, probe)
                    .and_then(|found| self.act(list, found, probe, walk, depth)),
                Step::Other(name) => match self.classes.get_key_value(name) {
                    Some((name, steps)) => match self.run(name, steps, probe, walk, depth) {
                        None => continue,
                        end => return end,
                    },
                    None => None,
                },
                Step::PermitOwnDomains
                | Step::RejectOtherDomains { .. }
                | Step::RejectUnlisted
                | Step::RejectUnverified
                | Step::RejectUnknownSenderDomain
                | Step::Blocklist(_)
                | Step::Allowlist(_) => None,
            };
            walk.reached.entry(step.clone()).or_insert(list);
            if end.is_some() {
                return end;
            }
        }
        None
    }

    /// The action of an entry (access(5)).
    fn act<'a>(
        &'a self,
        list: &'a str,
        TableEntry { place, value }: TableEntry,
        probe: Probe<'_>,
        walk: &mut Walk<'a>,
        depth: usize,
    ) -> Option<End> {
        walk.entry.get_or_insert_with(|| place.clone());
        let words = words(&value);
        let action = words.first()?.to_ascii_uppercase();
        let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
        let end = match action.as_str() {
            "OK" | "RELAY" => Some(End::Permit),
            _ if is_number(&value) => Some(End::Permit),
            "REJECT" => Some(End::Reject(place)),
            code if is_number(code) && code.starts_with('5') => Some(End::Reject(place)),
            "DUNNO" | "WARN" | "INFO" => None,
            other if is_number(other) || ACTIONS.contains(&other) => {
                walk.reached.insert(Step::Other(format!("the action {other}")), list);
                None
            }
            _ => self.run(list, &parse(&words, None), probe, walk, depth),
        };
        walk.is_permitted |= matches!(end, Some(End::Permit));
        end
    }

    fn find(&self, subject: Subject, table: &str, probe: Probe<'_>) -> Option<TableEntry> {
        let maps = self.tables.get(&(subject, table.to_owned()))?;
        match (subject, probe) {
            (Subject::Recipient, Probe::Recipient(address) | Probe::Foreign(address))
            | (Subject::Sender, Probe::Sender(address)) => {
                maps.find(&self.addresses.access_keys(address, self.parent_matches))
            }
            (Subject::Client, Probe::ClientName(name)) => {
                maps.find(&domain_keys(name, self.parent_matches))
            }
            (Subject::Client, Probe::Network(network)) => {
                let in_cidr = maps.members().into_iter().find_map(|table| {
                    let Content::Networks(rules) = &table.content else { return None };
                    let rule = rules.iter().find(|rule| rule.matches(network))?;
                    let place = Place::new(&table.name, &rule.key);
                    Some(TableEntry { place, value: rule.value.clone() })
                });
                in_cidr.or_else(|| maps.find(&networks::keys(network)))
            }
            _ => None,
        }
    }
}

/// The actions that the fleet does not have.
const ACTIONS: [&str; 9] = [
    "BCC",
    "DEFER",
    "DEFER_IF_PERMIT",
    "DEFER_IF_REJECT",
    "DISCARD",
    "FILTER",
    "HOLD",
    "PREPEND",
    "REDIRECT",
];
