//! Models what Postfix does with mail from an untrusted client to a given address. This module does
//! no I/O.
//!
//! The steps follow Postfix's daemons: `smtpd` accepts the recipient, `cleanup` rewrites it, and
//! `trivial-rewrite` selects the transport.

use std::collections::BTreeSet;

use super::address::split_address;
use super::config::{is_yes, split_list};
use super::notes::Place;
use super::restrictions::Probe;
use super::site::{AddressClass, Rewriting, Site};
use super::step::Step;
use super::table::{Maps, TableEntry};

/// The maximum number of alias lookups for one address. Aliases that need more are mailing lists or
/// loops.
const REWRITES_MAX: usize = 100;

/// Whether Postfix rejects or accepts mail to an address.
#[derive(Debug)]
pub(super) enum Disposition {
    /// The mail is rejected, because no table has the recipient or its domain.
    Unknown,
    /// The mail is rejected because of the table entry or parameter at this place.
    Rejected(Place),
    Accepted(Rewritten),
}

/// The recipients that an address expands to after Postfix's address rewriting.
#[derive(Debug)]
pub(super) struct Rewritten {
    pub(super) recipients: Vec<String>,
    /// The first table entry that rewrote the address, or `None` if the address is unchanged.
    pub(super) by: Option<Place>,
    /// The domains of all intermediate and final addresses that the rewriting produced.
    pub(super) through: BTreeSet<String>,
}

/// The transport and next hop that Postfix selects for an address; see transport(5).
#[derive(Debug, Clone)]
pub(super) struct Transport {
    /// The name of the `master.cf` service that delivers the mail.
    pub(super) service: String,
    pub(super) next_hop: String,
    /// The table entry or parameter that selected this transport.
    pub(super) place: Place,
    /// Whether the transport comes from an entry for this address or domain, rather than from a
    /// default.
    pub(super) is_own: bool,
}

impl Site {
    /// Returns Postfix's address class for `domain`, and the entry that puts the domain in that
    /// class.
    pub(super) fn class(&self, domain: &str) -> Option<(&AddressClass, Place)> {
        self.classes.iter().find_map(|class| Some((class, class.domains.find(domain)?)))
    }

    /// Returns whether `domain` is local to Postfix, so that lookup keys without a domain apply to
    /// its addresses.
    pub(super) fn is_local(&self, domain: &str) -> bool {
        let local = self.classes.first();
        domain == self.origin || local.is_some_and(|class| class.domains.find(domain).is_some())
    }

    /// Returns what Postfix does with mail from an untrusted client to `address`, which must be in
    /// lowercase.
    pub(super) fn disposition(&self, address: &str) -> Disposition {
        let class = self.class(split_address(address).1).map(|(class, _)| class);
        let probe =
            if class.is_some() { Probe::Recipient(address) } else { Probe::Foreign(address) };
        let walk = self.restrictions.evaluate(probe);
        match (class, walk.rejected_by) {
            // A domain outside all address classes is rejected, unless an access table permits
            // relaying to it.
            (None, rejected_by) if rejected_by.is_some() || !walk.is_permitted => {
                return Disposition::Unknown;
            }
            (_, Some(place)) => return Disposition::Rejected(place),
            (_, None) => {}
        }
        let is_checked = is_yes(self.config.get_for_smtpd("smtpd_reject_unlisted_recipient"))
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
            let is_missing = |class: &AddressClass| {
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
        let (_, domain) = split_address(address);
        let error = |place| Transport {
            service: "error".to_owned(),
            next_hop: String::new(),
            place,
            is_own: true,
        };
        let parameter = match self.class(domain) {
            Some((AddressClass { transport: None, .. }, place)) => return error(place),
            Some((AddressClass { transport: Some(parameter), .. }, _)) => parameter,
            None => "default_transport",
        };
        if let Some(found) = self.find(&self.relocated, address) {
            return error(found.place);
        }
        let is_remote = ["relay_transport", "default_transport"].contains(&parameter);
        let relayhost = if is_remote { self.config.get("relayhost") } else { "" };
        let (mut service, next_hop) = split_transport(self.config.get(parameter));
        let mut next_hop = [next_hop, relayhost].into_iter().find(|hop| !hop.is_empty());
        let parent_matches = self.config.matches_subdomains("transport_maps");
        let own = self.transports.find(&self.addresses.transport_keys(address, parent_matches));
        let is_own = own.is_some();
        let found = own.or_else(|| self.transports.find(&["*"]));
        match found.as_ref().map(|found| split_transport(&found.value)) {
            None | Some(("", "")) => {}
            Some(("", other)) => next_hop = Some(other),
            // A `transport_maps` entry that names a transport also overrides `relayhost`.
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
        maps.find(&self.addresses.map_keys(address, self.is_local(split_address(address).1)))
    }

    fn rewrite(&self, address: &str) -> Rewritten {
        let recipients = vec![address.to_owned()];
        let mut rewritten = Rewritten { recipients, by: None, through: BTreeSet::new() };
        for table in self.rewritings.iter().filter(|table| table.changes_envelope) {
            let mut waiting = std::mem::take(&mut rewritten.recipients);
            let mut seen = BTreeSet::new();
            while let Some(address) = waiting.pop() {
                // An address that expands to itself is final, and is not looked up again.
                let is_new = seen.len() < REWRITES_MAX && seen.insert(address.clone());
                match self.find(&table.maps, &address).filter(|_| is_new) {
                    Some(found) => {
                        let results = self.expand_entry(table, &address, &found);
                        rewritten
                            .through
                            .extend(results.iter().map(|to| split_address(to).1.to_owned()));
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

    /// Returns the addresses that the table entry `found` rewrites `address` to.
    fn expand_entry(&self, table: &Rewriting, address: &str, found: &TableEntry) -> Vec<String> {
        let (local, _) = split_address(address);
        let key = &found.place.key;
        let matched = key.rsplit_once('@').map_or(key.as_str(), |(user, _)| user);
        let user =
            self.addresses.strip_extension(local).filter(|user| *user == matched).unwrap_or(local);
        let extension = local.strip_prefix(user).filter(|_| table.keeps_extension).unwrap_or("");
        let value = found.value.to_lowercase();
        let results = split_list(&value).into_iter().map(|result| {
            let result = result.trim_matches(['<', '>']);
            let (name, domain) = result.rsplit_once('@').unwrap_or((result, &self.origin));
            let name = if name.is_empty() { user } else { name };
            format!("{name}{extension}@{}", domain.trim_end_matches('.'))
        });
        results.collect()
    }
}

/// Splits a value of the form `transport:nexthop` into its two parts.
fn split_transport(value: &str) -> (&str, &str) {
    let (service, next_hop) = value.split_once(':').unwrap_or((value, ""));
    (service.trim(), next_hop.trim())
}
