//! What Postfix does with a stranger's mail to an address. Pure.
//!
//! The steps are those of its daemons: `smtpd` accepts the recipient, `cleanup` rewrites it, and
//! `trivial-rewrite` selects the transport.

use std::collections::BTreeSet;

use super::address::parts;
use super::config::{is_yes, words};
use super::notes::Place;
use super::restrictions::Probe;
use super::site::{Class, Rewriting, Site};
use super::step::Step;
use super::table::{Maps, TableEntry};

/// Lookups for one address. Aliases that need more are mailing lists or loops.
const REWRITES_MAX: usize = 100;

/// The disposition of mail to an address.
#[derive(Debug)]
pub(super) enum Disposition {
    /// It is rejected, because no table has the recipient or its domain.
    Unknown,
    /// It is rejected because of this entry.
    Rejected(Place),
    Accepted(Rewritten),
}

/// The recipients that an address becomes.
#[derive(Debug)]
pub(super) struct Rewritten {
    pub(super) recipients: Vec<String>,
    /// The first entry that has changed it.
    pub(super) by: Option<Place>,
    /// The domains whose entries were consulted after that.
    pub(super) through: BTreeSet<String>,
}

/// The result of transport(5).
#[derive(Debug, Clone)]
pub(super) struct Transport {
    /// A service of `master.cf`.
    pub(super) service: String,
    pub(super) next_hop: String,
    /// The entry or parameter that decides.
    pub(super) place: Place,
    /// Whether that is an entry for this address or domain, and not a default.
    pub(super) is_own: bool,
}

impl Site {
    /// The class of a domain, and the entry that puts it there.
    pub(super) fn class(&self, domain: &str) -> Option<(&Class, Place)> {
        self.classes.iter().find_map(|class| Some((class, class.domains.find(domain)?)))
    }

    /// Whether keys without a domain apply to this domain.
    pub(super) fn is_local(&self, domain: &str) -> bool {
        let local = self.classes.first();
        domain == self.origin || local.is_some_and(|class| class.domains.find(domain).is_some())
    }

    /// `address` is in lower case.
    pub(super) fn disposition(&self, address: &str) -> Disposition {
        let class = self.class(parts(address).1).map(|(class, _)| class);
        let probe =
            if class.is_some() { Probe::Recipient(address) } else { Probe::Foreign(address) };
        let walk = self.restrictions.walk(probe);
        match (class, walk.rejected_by) {
            // An access table can make Postfix relay for a domain.
            (None, rejected_by) if rejected_by.is_some() || !walk.is_permitted => {
                return Disposition::Unknown;
            }
            (_, Some(place)) => return Disposition::Rejected(place),
            (_, None) => {}
        }
        let is_checked = is_yes(self.config.of_server("smtpd_reject_unlisted_recipient"))
            || walk.reached.contains_key(&Step::RejectUnlisted);
        let is_alias =
            self.rewritings.iter().any(|table| self.find(&table.maps, address).is_some());
        if is_checked && !is_alias {
            let transport = self.transport(address);
            if class.is_some_and(|class| class.transport.is_none()) {
                return Disposition::Unknown;
            } else if transport.service == "error" {
                return Disposition::Rejected(transport.place);
            }
            let is_missing = |class: &Class| {
                !class.recipients.0.is_empty()
                    && self.find(&class.recipients_in_files, address).is_none()
            };
            if class.is_some_and(is_missing) {
                return Disposition::Unknown;
            }
        }
        Disposition::Accepted(self.rewrite(address))
    }

    pub(super) fn transport(&self, address: &str) -> Transport {
        let (_, domain) = parts(address);
        let error = |place| Transport {
            service: "error".to_owned(),
            next_hop: String::new(),
            place,
            is_own: true,
        };
        let parameter = match self.class(domain) {
            Some((Class { transport: None, .. }, place)) => return error(place),
            Some((Class { transport: Some(parameter), .. }, _)) => parameter,
            None => "default_transport",
        };
        if let Some(found) = self.find(&self.relocated, address) {
            return error(found.place);
        }
        let is_remote = ["relay_transport", "default_transport"].contains(&parameter);
        let relayhost = if is_remote { self.config.get("relayhost") } else { "" };
        let (mut service, next_hop) = halves(self.config.get(parameter));
        let mut next_hop = [next_hop, relayhost].into_iter().find(|hop| !hop.is_empty());
        let parent_matches = self.config.matches_subdomains("transport_maps");
        let own = self.transports.find(&self.addresses.transport_keys(address, parent_matches));
        let is_own = own.is_some();
        let found = own.or_else(|| self.transports.find(&["*"]));
        match found.as_ref().map(|found| halves(&found.value)) {
            None | Some(("", "")) => {}
            Some(("", other)) => next_hop = Some(other),
            // An entry with a transport also overrides `relayhost`.
            Some((other, hop)) => {
                (service, next_hop) = (other, Some(hop).filter(|hop| !hop.is_empty()));
            }
        }
        let (service, next_hop) = (service.to_owned(), next_hop.unwrap_or(domain).to_owned());
        let place = found.map_or_else(|| Place::parameter(parameter), |found| found.place);
        Transport { service, next_hop, place, is_own }
    }

    fn find(&self, maps: &Maps, address: &str) -> Option<TableEntry> {
        if maps.0.is_empty() {
            return None;
        }
        maps.find(&self.addresses.map_keys(address, self.is_local(parts(address).1)))
    }

    fn rewrite(&self, address: &str) -> Rewritten {
        let recipients = vec![address.to_owned()];
        let mut rewritten = Rewritten { recipients, by: None, through: BTreeSet::new() };
        for table in self.rewritings.iter().filter(|table| table.changes_envelope) {
            let mut waiting = std::mem::take(&mut rewritten.recipients);
            let mut seen = BTreeSet::new();
            while let Some(address) = waiting.pop() {
                // An address that is among its own results is final.
                let is_new = seen.len() < REWRITES_MAX && seen.insert(address.clone());
                match self.find(&table.maps, &address).filter(|_| is_new) {
                    Some(found) => {
                        let results = self.results(table, &address, &found);
                        rewritten.through.extend(results.iter().map(|to| parts(to).1.to_owned()));
                        waiting.extend(results);
                        rewritten.by.get_or_insert(found.place);
                    }
                    None if rewritten.recipients.contains(&address) => {}
                    None => rewritten.recipients.push(address),
                }
            }
        }
        rewritten
    }

    /// The addresses that an entry makes of an address.
    fn results(&self, table: &Rewriting, address: &str, found: &TableEntry) -> Vec<String> {
        let (local, _) = parts(address);
        let key = &found.place.key;
        let matched = key.rsplit_once('@').map_or(key.as_str(), |(user, _)| user);
        let user = self.addresses.user(local).filter(|user| *user == matched).unwrap_or(local);
        let extension = local.strip_prefix(user).filter(|_| table.keeps_extension).unwrap_or("");
        let value = found.value.to_lowercase();
        let results = words(&value).into_iter().map(|result| {
            let result = result.trim_matches(['<', '>']);
            let (name, domain) = result.rsplit_once('@').unwrap_or((result, &self.origin));
            let name = if name.is_empty() { user } else { name };
            format!("{name}{extension}@{}", domain.trim_end_matches('.'))
        });
        results.collect()
    }
}

/// The parts of `transport:nexthop`.
fn halves(value: &str) -> (&str, &str) {
    let (service, next_hop) = value.split_once(':').unwrap_or((value, ""));
    (service.trim(), next_hop.trim())
}
