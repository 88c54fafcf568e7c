//! Evaluates the restrictions of Postfix's SMTP server for mail from an untrusted client. This
//! module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;

use super::address::{AddressRules, domain_keys};
use super::config::{Config, is_yes, split_list, unbraced};
use super::exemptions::{self, Criteria, Criterion};
use super::networks;
use super::notes::Place;
use super::step::{Action, MYNETWORKS, Step, Subject, parse};
use super::table::{Content, Maps, TableEntry};

/// The maximum depth of nested restriction classes. It stops a class that names itself.
const NESTING_MAX: usize = 20;
/// The name of the restriction list that models postscreen's exemptions and DNS lists. It is
/// evaluated before the lists of `smtpd`.
pub(super) const POSTSCREEN: &str = "postscreen_access_list";

/// All restriction lists of Postfix's SMTP server, with their classes and access tables.
#[derive(Debug)]
pub(super) struct Restrictions {
    /// The names of parameters and their restrictions, in the order of their evaluation.
    lists: Vec<(String, Vec<Step>)>,
    classes: BTreeMap<String, Vec<Step>>,
    /// The access tables, by what they look up and by name.
    pub(super) tables: BTreeMap<(Subject, String), Maps>,
    exemptions: BTreeMap<(Subject, String), Criteria>,
    /// Whether `reject` in the access list of postscreen has an effect.
    has_denylist: bool,
    parent_matches: bool,
    addresses: AddressRules,
}

/// The one part of an SMTP transaction for which the restrictions are evaluated. Access tables are
/// assumed to have no entry for the other parts.
#[derive(Debug, Clone, Copy)]
pub(super) enum Probe<'a> {
    Nobody,
    /// The recipient is in a domain that belongs to none of Postfix's address classes.
    Foreign(&'a str),
    Recipient(&'a str),
    Sender(&'a str),
    ClientName(&'a str),
    /// The client is in this network, but in no smaller network that has its own entry.
    Network(IpNet),
}

/// The result of evaluating all restriction lists for one transaction.
#[derive(Debug, Default)]
pub(super) struct Evaluation<'a> {
    /// The restriction or table entry that rejects the mail, if any.
    pub(super) rejected_by: Option<Place>,
    /// The first entry of an access table that applies.
    pub(super) entry: Option<Place>,
    /// Whether an entry of an access table has ended a restriction list by permitting the mail.
    pub(super) is_permitted: bool,
    /// The restrictions that were evaluated, each with the name of its list.
    pub(super) reached: BTreeMap<Step, &'a str>,
    /// The checks that were passed over, because the fleet lacks some of their exemptions.
    pub(super) unconverted: BTreeSet<Place>,
    /// The entries that send the mail, or a copy, to another recipient or server.
    pub(super) diverted: BTreeSet<Place>,
    /// The criteria by which earlier restrictions in the current list may have permitted mail.
    exemptions: Criteria,
}

/// The decision that ends the evaluation of a restriction list.
enum Decision {
    Permit,
    /// Only certain clients or senders may send mail. The import reports this, and does not convert
    /// it.
    Exclusive,
    Reject(Place),
}

impl Restrictions {
    /// Parses the restriction lists in `config`, calling `load` to read each access table.
    pub(super) fn new(config: &Config, mut load: impl FnMut(&str) -> Maps) -> Self {
        let mut names = ["client", "helo", "sender", "recipient", "relay", "data", "end_of_data"];
        if is_yes(config.get_for_smtpd("smtpd_relay_before_recipient_restrictions")) {
            names.swap(3, 4);
        }
        let steps = |name: &str, implied| parse(&split_list(config.get_for_smtpd(name)), implied);
        let list = |name: &str| {
            let parameter = format!("smtpd_{name}_restrictions");
            let steps = steps(&parameter, Subject::from_name(name));
            (parameter, steps)
        };
        let lists: Vec<_> = [postscreen(config)].into_iter().chain(names.map(list)).collect();
        let classes = split_list(config.get_for_smtpd("smtpd_restriction_classes")).into_iter();
        let classes: BTreeMap<_, _> =
            classes.map(|name| (name.to_owned(), steps(name, None))).collect();
        let mut tables = BTreeMap::new();
        for step in lists.iter().map(|(_, steps)| steps).chain(classes.values()).flatten() {
            if let Step::Access(subject, table) = step {
                let name =
                    if table == MYNETWORKS { mynetworks(config) } else { Some(table.clone()) };
                tables.extend(name.map(|name| ((*subject, table.clone()), load(unbraced(&name)))));
            }
        }
        let permits = |value: &str| match Action::parse(value) {
            Action::Permit => true,
            Action::Reject | Action::Dunno | Action::Divert | Action::Unsupported => false,
            Action::Restrictions => {
                let of_classes =
                    split_list(value).into_iter().map(|class| config.get_for_smtpd(class));
                of_classes.chain([value]).any(exemptions::may_permit)
            }
        };
        let of_table = |(name, maps): (&(Subject, String), _)| {
            (name.clone(), exemptions::criteria_of_table(name.0, maps, permits))
        };
        Self {
            exemptions: tables.iter().map(of_table).collect(),
            has_denylist: is_enforced(config, "postscreen_denylist_action"),
            parent_matches: config.matches_subdomains("smtpd_access_maps"),
            addresses: AddressRules::new(config),
            lists,
            classes,
            tables,
        }
    }

    pub(super) fn evaluate(&self, probe: Probe<'_>) -> Evaluation<'_> {
        let mut walk = Evaluation::default();
        for (name, steps) in &self.lists {
            walk.exemptions.clear();
            if let Some(Decision::Reject(place)) =
                self.evaluate_list(name, steps, probe, &mut walk, NESTING_MAX)
            {
                walk.rejected_by = Some(place);
                break;
            }
        }
        walk
    }

    fn evaluate_list<'a>(
        &'a self,
        list: &'a str,
        steps: &[Step],
        probe: Probe<'_>,
        walk: &mut Evaluation<'a>,
        depth: usize,
    ) -> Option<Decision> {
        let depth = depth.checked_sub(1)?;
        let is_foreign = matches!(probe, Probe::Foreign(_));
        let is_recipient = is_foreign || matches!(probe, Probe::Recipient(_));
        // If the list permits other recipients and nobody else, `reject` concerns recipients.
        let mut selects_recipients = false;
        for step in steps {
            if exemptions::supported_for(step).is_some_and(|kept| !walk.exempts_only_by(kept)) {
                walk.unconverted.insert(Place::new(list, &step.to_string()));
                continue;
            }
            let is_selecting = matches!(step, Step::Access(Subject::Recipient, _));
            selects_recipients |= is_selecting || *step == Step::PermitOwnDomains;
            let reject = || Some(Decision::Reject(Place::new(list, &step.to_string())));
            let end = match step {
                Step::Permit => return Some(Decision::Permit),
                Step::Reject
                    if is_foreign
                        || selects_recipients && walk.exempts_only_by(&[Criterion::Recipient]) =>
                {
                    return if is_recipient { reject() } else { None };
                }
                Step::Reject if walk.entry.is_some() && steps.len() == 1 => reject(),
                Step::Reject => Some(Decision::Exclusive),
                Step::PermitOwnDomains if !is_foreign => Some(Decision::Permit),
                Step::RejectOtherDomains { .. } if is_foreign => reject(),
                Step::Access(subject, table) => {
                    self.check_access(list, (*subject, table), probe, walk, depth)
                }
                Step::Other(name) => match self.classes.get_key_value(name) {
                    Some((name, steps)) => {
                        match self.evaluate_list(name, steps, probe, walk, depth) {
                            None => continue,
                            end => return end,
                        }
                    }
                    None => {
                        let is_exempting = exemptions::may_permit(name);
                        walk.exemptions.extend(is_exempting.then_some(Criterion::Unknown));
                        None
                    }
                },
                Step::Allowlist(_) => {
                    walk.exemptions.insert(Criterion::DnsList);
                    None
                }
                Step::PermitOwnDomains
                | Step::RejectOtherDomains { .. }
                | Step::RejectUnlisted
                | Step::RejectUnverified
                | Step::RejectUnknownSenderDomain
                | Step::Blocklist(_) => None,
            };
            walk.reached.entry(step.clone()).or_insert(list);
            if end.is_some() {
                return end;
            }
        }
        None
    }

    /// Looks up `probe` in an access table and applies the action found. Returns the decision if
    /// the action ends the list.
    fn check_access<'a>(
        &'a self,
        list: &'a str,
        (subject, table): (Subject, &str),
        probe: Probe<'_>,
        walk: &mut Evaluation<'a>,
        depth: usize,
    ) -> Option<Decision> {
        let found = self.find(subject, table, probe);
        // Within a table, a client's name is looked up before its address.
        let is_first = |one: &&Criterion| **one != Criterion::Network;
        let unknown = Criteria::from([Criterion::Unknown]);
        let own = self.exemptions.get(&(subject, table.to_owned())).unwrap_or(&unknown);
        walk.exemptions.extend(own.iter().filter(is_first));
        let is_kept = |found: &TableEntry| {
            walk.exempts_only_by(&[Criterion::of_key(subject, &found.place.key)])
        };
        let is_kept = found.as_ref().is_some_and(is_kept);
        walk.exemptions.extend(own);
        let TableEntry { place, value } = found?;
        walk.entry.get_or_insert_with(|| place.clone());
        let end = match Action::parse(&value) {
            Action::Permit => Some(Decision::Permit),
            Action::Reject if list == POSTSCREEN && !self.has_denylist => None,
            Action::Reject if is_kept => Some(Decision::Reject(place)),
            Action::Reject => {
                walk.unconverted.insert(Place::new(list, table));
                None
            }
            Action::Dunno => None,
            Action::Divert => {
                walk.diverted.insert(place);
                None
            }
            Action::Unsupported => {
                let action = split_list(&value).first()?.to_ascii_uppercase();
                walk.reached.insert(Step::Other(format!("the action {action}")), list);
                None
            }
            Action::Restrictions => {
                self.evaluate_list(list, &parse(&split_list(&value), None), probe, walk, depth)
            }
        };
        walk.is_permitted |= matches!(end, Some(Decision::Permit));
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
                // Patterns are matched only against whole addresses.
                let is_address = network.prefix_len() == network.max_prefix_len();
                let mut tables = maps.members();
                tables
                    .retain(|table| is_address || !table.queried().is_some_and(|q| q.has_patterns));
                in_cidr.or_else(|| Maps(tables).find(&networks::access_keys(network)))
            }
            _ => None,
        }
    }
}

impl Evaluation<'_> {
    /// Returns whether all exemptions so far in the current list are of the kinds in `kept`.
    fn exempts_only_by(&self, kept: &[Criterion]) -> bool {
        self.exemptions.iter().all(|criterion| kept.contains(criterion))
    }
}

/// Returns whether postscreen runs and its parameter `action` is `enforce` or `drop`.
pub(super) fn is_enforced(config: &Config, action: &str) -> bool {
    let screen = config.listener().filter(|service| service.program == "postscreen");
    screen.is_some() && ["enforce", "drop"].contains(&config.get_for_service(screen, action))
}

fn postscreen(config: &Config) -> (String, Vec<Step>) {
    let screen = config.listener().filter(|service| service.program == "postscreen");
    let get = |name| {
        if screen.is_some() { split_list(config.get_for_service(screen, name)) } else { Vec::new() }
    };
    let mut steps = parse(&get(POSTSCREEN), Some(Subject::Client));
    if is_enforced(config, "postscreen_dnsbl_action") {
        steps.extend(get("postscreen_dnsbl_sites").into_iter().map(|l| Step::Blocklist(l.into())));
    }
    (POSTSCREEN.to_owned(), steps)
}

/// Returns `mynetworks` as an inline `cidr` table, or `None` if it names files, tables or hosts.
/// Loopback networks are not permitted, because the host itself sends no mail through the fleet.
fn mynetworks(config: &Config) -> Option<String> {
    let written = config.written.get(MYNETWORKS).map_or("", String::as_str);
    let line = |word: &str| {
        let network = networks::parse(word.trim_start_matches('!'))?;
        let is_trusted = !word.starts_with('!') && !network.addr().to_canonical().is_loopback();
        Some(format!("{{{network} {}}}", if is_trusted { "OK" } else { "DUNNO" }))
    };
    let lines: Option<Vec<String>> = split_list(written).into_iter().map(line).collect();
    Some(format!("cidr:{{{}}}", lines?.join(",")))
}
