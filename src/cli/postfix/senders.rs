//! Converts Postfix's access tables to the fleet's rules about senders and clients. This module
//! does no I/O.
//!
//! Postfix takes the first entry that matches, and the fleet the most specific rule. So each key is
//! followed through all restrictions, and gets a rule if its result differs from that of the next
//! broader pattern.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use mxfleet_cluster::{SenderRule, sender_pattern};

use super::address::{UNLISTED_NAME, split_address};
use super::networks;
use super::notes::{Note, Notes, Place, Risk};
use super::restrictions::{Evaluation, Probe};
use super::site::Site;
use super::step::{Step, Subject};
use super::table::Content;

/// The prefix of a pattern that matches the hostname of a client.
const CLIENT_PREFIX: &str = "client:";

/// The converted sender rules, by the pattern that each matches.
pub(super) type Rules = BTreeMap<String, SenderRule>;

/// The keys of all access tables.
#[derive(Default)]
struct Keys {
    networks: BTreeSet<IpNet>,
    /// The keys that are not networks: addresses, domains and `*.DOMAIN`.
    names: BTreeSet<(Subject, String)>,
}

pub(super) fn rules(site: &Site, notes: &mut Notes) -> Rules {
    let Keys { networks, names } = keys(site, notes);
    let mut converter = Converter {
        site,
        usual: site.restrictions.evaluate(Probe::Nobody),
        rules: Rules::new(),
        notes,
    };
    // The networks are sorted by address and prefix length, so each follows the networks that
    // contain it.
    for network in networks {
        let above = std::iter::successors(network.supernet(), IpNet::supernet);
        let above = above.map(|network| network.to_string());
        converter.add(Subject::Client, Probe::Network(network), &network.to_string(), above);
    }
    let mut names = Vec::from_iter(names);
    names.sort_by_key(|(_, name)| {
        (
            name.contains('@'),
            split_address(name).1.matches('.').count(),
            !name.starts_with('*'),
            name.len(),
        )
    });
    for (subject, name) in names {
        let (local, domain) = split_address(&name);
        let example = domain.replacen('*', UNLISTED_NAME, 1);
        let address = format!("{}@{example}", if local.is_empty() { UNLISTED_NAME } else { local });
        let (probe, kind) = match subject {
            Subject::Client => (Probe::ClientName(&example), CLIENT_PREFIX),
            Subject::Sender => (Probe::Sender(&address), ""),
            Subject::Recipient => (Probe::Recipient(&address), ""),
        };
        let user = site.addresses.strip_extension(local).map(|user| format!("{user}@{domain}"));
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
    converter.notes.extend(unconverted_notes(&converter.usual));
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
        maps.visit(|table, key, value| {
            match (subject, networks::from_access_key(key), split_address(key)) {
                (Subject::Client, Some(network), _) => drop(keys.networks.insert(network)),
                (Subject::Recipient, _, (local, "")) => {
                    keys.names.insert((*subject, format!("{local}@*")));
                }
                (_, _, (_, "" | "<>" | "unknown")) if !value.eq_ignore_ascii_case("dunno") => {
                    notes.insert(Place::new(table, key).note(Risk::Other, CAUSE_NO_PATTERN));
                }
                (_, _, ("", domain)) => {
                    let domain = domain.trim_start_matches('.');
                    keys.names
                        .extend([domain.to_owned(), format!("*.{domain}")].map(|n| (*subject, n)));
                }
                _ => drop(keys.names.insert((*subject, key.to_owned()))),
            }
        });
    }
    keys
}

const CAUSE_NO_PATTERN: &str = "the fleet has no rules for such a key";
const CAUSE_EXEMPTED: &str =
    "a check is left out, because the fleet lacks some exemptions before it";
const CAUSE_DIVERTED: &str = "the fleet has no actions FILTER, REDIRECT and BCC";

struct Converter<'a> {
    site: &'a Site,
    /// The result of the restrictions for mail that matches no entry of any access table.
    usual: Evaluation<'a>,
    rules: Rules,
    notes: &'a mut Notes,
}

impl Converter<'_> {
    /// Adds a rule for `pattern` if Postfix's result for `probe` differs from the inherited rule.
    /// `above` has the broader patterns that `pattern` inherits from, most specific first.
    fn add(
        &mut self,
        subject: Subject,
        probe: Probe<'_>,
        pattern: &str,
        above: impl Iterator<Item = String>,
    ) {
        let walk = self.site.restrictions.evaluate(probe);
        let is_blocked = walk.rejected_by.is_some();
        self.notes.extend(unconverted_notes(&walk));
        let mut above = above.filter_map(|pattern| sender_pattern(&pattern).ok());
        let inherited = above.find_map(|pattern| self.rules.get(&pattern)).copied();
        // An allow rule skips DNS blocklists and the check of the sender domain, so `OK` gets such
        // a rule only if it also skips one of these checks.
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
            let skipped = self.skipped_restrictions(&walk, is_allowed, is_domain);
            let note = place.note(Risk::Other, "Postfix applies more checks here than the fleet");
            self.notes.extend(skipped.into_iter().map(|step| note.clone().with_detail(step)));
        }
        match (rule.filter(|_| rule != inherited), sender_pattern(pattern)) {
            (Some(rule), Ok(pattern)) => drop(self.rules.insert(pattern, rule)),
            (Some(_), Err(_)) => drop(self.notes.insert(place.note(Risk::Other, CAUSE_NO_PATTERN))),
            (None, _) => {}
        }
    }

    /// Returns the restrictions that Postfix applies after an entry, and the fleet does not.
    /// `is_domain` is true if the entry covers all recipients of a domain, which has its own option
    /// for callouts.
    fn skipped_restrictions(
        &self,
        walk: &Evaluation<'_>,
        is_allowed: bool,
        is_domain: bool,
    ) -> Vec<String> {
        let is_skipped = |step: &&Step| {
            let is_usual = self.usual.reached.contains_key(step);
            match step {
                Step::RejectUnverified => !is_usual && !is_domain,
                Step::Blocklist(_) | Step::RejectUnknownSenderDomain => !is_usual || is_allowed,
                // A restriction that applies to all mail is reported once, and not for each entry.
                Step::Access(..) | Step::Other(_) | Step::Allowlist(_) | Step::Reject => !is_usual,
                Step::Permit
                | Step::PermitOwnDomains
                | Step::RejectOtherDomains { .. }
                | Step::RejectUnlisted => false,
            }
        };
        walk.reached.keys().filter(is_skipped).map(Step::to_string).collect()
    }
}

fn unconverted_notes(walk: &Evaluation<'_>) -> impl Iterator<Item = Note> {
    let diverted = walk.diverted.iter().map(|place| place.note(Risk::Mail, CAUSE_DIVERTED));
    diverted.chain(walk.unconverted.iter().map(|place| place.note(Risk::Other, CAUSE_EXEMPTED)))
}
