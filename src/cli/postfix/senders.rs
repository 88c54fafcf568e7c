//! Converts access tables to the fleet's rules about senders and clients. Pure.
//!
//! Postfix takes the first entry that matches, and the fleet the most specific rule. So each key is
//! followed through all restrictions, and gets a rule if the result differs from that above it.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use mxfleet_cluster::{SenderRule, sender_pattern};

use super::address::{UNKNOWN, parts};
use super::networks;
use super::notes::{Notes, Place};
use super::restrictions::{Probe, Walk};
use super::site::Site;
use super::step::{Step, Subject};
use super::table::Content;

/// Precedes the name of a client in a pattern.
const CLIENT: &str = "client:";

/// Rules by pattern.
pub(super) type Rules = BTreeMap<String, SenderRule>;

/// The keys of all access tables.
#[derive(Default)]
struct Keys {
    networks: BTreeSet<IpNet>,
    /// Addresses, domains and `*.DOMAIN`.
    names: BTreeSet<(Subject, String)>,
}

pub(super) fn rules(site: &Site, notes: &mut Notes) -> Rules {
    let Keys { networks, names } = keys(site, notes);
    let mut converter = Converter {
        site,
        usual: site.restrictions.walk(Probe::Nobody),
        rules: Rules::new(),
        notes,
    };
    // In order of address and length, so a network follows those that contain it.
    for network in networks {
        let above = std::iter::successors(network.supernet(), IpNet::supernet);
        let above = above.map(|network| network.to_string());
        converter.add(Subject::Client, Probe::Network(network), &network.to_string(), above);
    }
    let mut names = Vec::from_iter(names);
    names.sort_by_key(|(_, name)| {
        (name.contains('@'), parts(name).1.matches('.').count(), !name.starts_with('*'), name.len())
    });
    for (subject, name) in names {
        let (local, domain) = parts(&name);
        let example = domain.replacen('*', UNKNOWN, 1);
        let address = format!("{}@{example}", if local.is_empty() { UNKNOWN } else { local });
        let (probe, kind) = match subject {
            Subject::Client => (Probe::ClientName(&example), CLIENT),
            Subject::Sender => (Probe::Sender(&address), ""),
            Subject::Recipient => (Probe::Recipient(&address), ""),
        };
        let user = site.addresses.user(local).map(|user| format!("{user}@{domain}"));
        let parents = domain.match_indices('.').filter_map(|(at, _)| domain.get(at..));
        let above = user.into_iter().chain([domain.to_owned()]);
        let above = above.chain(parents.map(|parent| format!("*{parent}")));
        converter.add(
            subject,
            probe,
            &format!("{kind}{name}"),
            above.map(|n| format!("{kind}{n}")),
        );
    }
    converter.list_general_differences();
    converter.rules
}

fn keys(site: &Site, notes: &mut Notes) -> Keys {
    let mut keys = Keys::default();
    for ((subject, _), maps) in &site.restrictions.tables {
        for table in maps.members().iter().filter(|_| *subject == Subject::Client) {
            let Content::Networks(rules) = &table.content else { continue };
            let conditions = rules.iter().flat_map(|rule| &rule.conditions);
            keys.networks.extend(conditions.map(|(network, _)| network));
            keys.networks.extend(["0.0.0.0/0", "::/0"].into_iter().filter_map(networks::parse));
        }
        maps.visit(|table, key, value| match (subject, networks::of_key(key), parts(key)) {
            (Subject::Client, Some(network), _) => drop(keys.networks.insert(network)),
            (Subject::Recipient, _, (local, "")) => {
                keys.names.insert((*subject, format!("{local}@*")));
            }
            (_, _, (_, "" | "<>" | "unknown")) if !value.eq_ignore_ascii_case("dunno") => {
                notes.insert(Place::new(table, key).note(NO_PATTERN));
            }
            (_, _, ("", domain)) => {
                let domain = domain.trim_start_matches('.');
                keys.names
                    .extend([domain.to_owned(), format!("*.{domain}")].map(|n| (*subject, n)));
            }
            _ => drop(keys.names.insert((*subject, key.to_owned()))),
        });
    }
    keys
}

const NO_PATTERN: &str = "the fleet has no rules for such a key; the entry is not converted";

struct Converter<'a> {
    site: &'a Site,
    /// The result for mail that no table has an entry for.
    usual: Walk<'a>,
    rules: Rules,
    notes: &'a mut Notes,
}

impl Converter<'_> {
    /// `above`: the patterns that apply if this one has no rule, in order.
    fn add(
        &mut self,
        subject: Subject,
        probe: Probe<'_>,
        pattern: &str,
        above: impl Iterator<Item = String>,
    ) {
        let walk = self.site.restrictions.walk(probe);
        let is_blocked = walk.rejected_by.is_some();
        let mut above = above.filter_map(|pattern| sender_pattern(&pattern).ok());
        let inherited = above.find_map(|pattern| self.rules.get(&pattern)).copied();
        // What is allowed skips these checks, so `OK` gets a rule only if it skips one, too.
        let is_skipped = |step: &Step| {
            matches!(step, Step::Blocklist(_) | Step::RejectUnknownSenderDomain)
                && !walk.reached.contains_key(step)
        };
        let is_exempt = walk.is_permitted && self.usual.reached.keys().any(is_skipped);
        let rule = match inherited {
            _ if subject == Subject::Recipient => None,
            _ if is_blocked => Some(SenderRule::Block),
            Some(SenderRule::Block) => Some(SenderRule::Allow),
            Some(SenderRule::Allow) | None => is_exempt.then_some(SenderRule::Allow),
        };
        let place = walk.entry.clone().unwrap_or_else(|| Place::new("access tables", pattern));
        if !is_blocked {
            let is_allowed = rule.or(inherited) == Some(SenderRule::Allow);
            let is_domain = subject == Subject::Recipient && !pattern.contains('@');
            let reasons = self.differences(subject, &walk, is_allowed, is_domain);
            self.notes.extend(reasons.into_iter().map(|reason| place.note(reason)));
        }
        match (rule.filter(|_| rule != inherited), sender_pattern(pattern)) {
            (Some(rule), Ok(pattern)) => drop(self.rules.insert(pattern, rule)),
            (Some(_), Err(_)) => drop(self.notes.insert(place.note(NO_PATTERN))),
            (None, _) => {}
        }
    }

    /// An entry may skip restrictions or add others. `is_domain`: it is for all recipients of a
    /// domain, which has its own option for callouts.
    fn differences(
        &self,
        subject: Subject,
        walk: &Walk<'_>,
        is_allowed: bool,
        is_domain: bool,
    ) -> Vec<String> {
        let steps = self.usual.reached.keys().chain(walk.reached.keys());
        let reasons = steps.filter_map(|step| {
            let (is_usual, applies) =
                (self.usual.reached.contains_key(step), walk.reached.contains_key(step));
            let fleet_applies = match step {
                Step::Access(other, _) if *other == subject => applies,
                Step::Access(..) => is_usual,
                Step::RejectUnverified if is_domain => applies,
                Step::RejectUnverified => is_usual,
                Step::Blocklist(_) if is_allowed && subject == Subject::Sender && !applies => {
                    return Some(
                        "DNS lists are skipped only if SPF confirms the sender".to_owned(),
                    );
                }
                Step::Blocklist(_) | Step::RejectUnknownSenderDomain => is_usual && !is_allowed,
                // If it applies to everybody, it is listed as such.
                Step::Other(_) | Step::Allowlist(_) | Step::Reject => applies && is_usual,
                Step::Permit
                | Step::PermitOwnDomains
                | Step::RejectOtherDomains { .. }
                | Step::RejectUnlisted => applies,
            };
            match (applies, fleet_applies) {
                (true, false) => Some(format!("Postfix applies {step} here, the fleet does not")),
                (false, true) => Some(format!("Postfix skips {step} here, the fleet does not")),
                (true, true) | (false, false) => None,
            }
        });
        reasons.collect()
    }

    fn list_general_differences(&mut self) {
        let is_name = |pattern: &str| pattern.starts_with(CLIENT);
        let is_network = |pattern: &str| networks::parse(pattern).is_some();
        let has = |rule, is_kind: &dyn Fn(&str) -> bool| {
            self.rules.iter().any(|(pattern, found)| *found == rule && is_kind(pattern))
        };
        if has(SenderRule::Block, &|pattern| !is_name(pattern) && !is_network(pattern)) {
            self.notes.insert(Place::new("check_sender_access", "(blocked senders)").note(
                "the fleet also rejects them in the From field, and accepts their mail to \
                 postmaster",
            ));
        }
        let (block, allow) = (SenderRule::Block, SenderRule::Allow);
        let differ = |(name, network)| has(name, &is_name) && has(network, &is_network);
        if [(block, allow), (allow, block)].into_iter().any(differ) {
            self.notes.insert(Place::new("check_client_access", "(names and networks)").note(
                "if several rules match a client, the fleet prefers that for its address, then \
                 that for its name, then that for its network",
            ));
        }
    }
}
