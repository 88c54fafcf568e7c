//! Finds the domain row that treats the addresses of a domain as Postfix does, and lists the
//! exceptions. This module does no I/O.
//!
//! No table is translated. Instead, each address that occurs in any table, and one that occurs in
//! none, is followed through all of them. So the order of lookups is implemented only once.

use std::collections::BTreeSet;

use mxfleet_inbound::policy::list;

use super::address::{UNLISTED_NAME, split_address};
use super::disposition::{Disposition, Rewritten};
use super::hop::Hop;
use super::notes::{Note, Notes, Place, Risk};
use super::restrictions::Probe;
use super::site::{Names, Site};
use super::step::Step;

/// The routing of a converted domain: its next hop, and its target if it is an alias.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Routing {
    /// The domain to which recipients are rewritten, as Postfix spells it.
    pub(super) alias_of: Option<String>,
    pub(super) hop: Hop,
}

/// A converted domain, which becomes a row of the fleet's domain table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) way: Routing,
    /// The valid local parts, or `None` if the domain accepts all recipients.
    pub(super) recipients: Option<BTreeSet<String>>,
    pub(super) has_callouts: bool,
}

/// What Postfix does with one local part.
struct RecipientCase {
    local: String,
    disposition: Disposition,
    /// The Postfix entry that routes the mail, with the converted routing or the reason why there
    /// is none. `None` if Postfix does not accept the mail.
    way: Option<(Place, Result<Routing, String>)>,
    /// Notes on where the converted routing in `way` differs from Postfix.
    notes: Vec<Note>,
}

/// Postfix's handling of each recipient in one domain, or in all subdomains that no table names.
pub(super) struct Survey<'a> {
    site: &'a Site,
    /// The domain that is looked up in the tables. For a wildcard, it is a made-up subdomain.
    domain: String,
    /// The name that notes show: the domain, or `*.PARENT`.
    name: String,
    /// The result for a local part that occurs in no table, which stands for all such local parts.
    others: RecipientCase,
    named: Vec<RecipientCase>,
}

impl<'a> Survey<'a> {
    /// Creates the survey of `name`, which is a domain or `*.PARENT`.
    pub(super) fn new(site: &'a Site, names: &Names, name: &str) -> Self {
        let domain = name.replacen('*', UNLISTED_NAME, 1);
        let others = RecipientCase::new(site, UNLISTED_NAME, &domain);
        let mut domains = BTreeSet::from([&domain]);
        if let Disposition::Accepted(Rewritten { through, .. }) = &others.disposition {
            domains.extend(through);
        }
        let mut locals: BTreeSet<&String> = names.everywhere.iter().collect();
        for domain in domains {
            locals.extend(names.domains.get(domain).into_iter().flatten());
            locals.extend(site.is_local(domain).then_some(&names.local).into_iter().flatten());
        }
        let named =
            locals.into_iter().map(|local| RecipientCase::new(site, local, &domain)).collect();
        Self { site, domain, name: name.to_owned(), others, named }
    }

    /// Returns the fleet's row for the domain, or `None` if the domain needs no row or cannot have
    /// one.
    pub(super) fn row(&self, notes: &mut Notes) -> Option<Row> {
        let (site, domain) = (self.site, self.domain.as_str());
        let class = site.class(domain);
        let open = class.as_ref().and_then(|(class, _)| {
            let mut aliases = site.rewritings.iter().map(|rewriting| &rewriting.maps);
            let open = class.recipients.table_with_unlisted(domain);
            open.or_else(|| aliases.find_map(|maps| maps.table_with_unlisted(domain)))
        });
        let open = open.filter(|_| matches!(self.others.disposition, Disposition::Unknown));
        let accepts_any = open.is_some() || self.cases().any(|case| case.way.is_some());
        let is_named =
            class.is_some_and(|(class, place)| class.transport.is_some() && place.key == self.name);
        let has_empty_list = is_named && matches!(self.others.disposition, Disposition::Unknown);
        if !accepts_any && !has_empty_list {
            return None;
        }
        let way = self.choose_routing(open.is_none(), notes)?;
        let recipients = match (&self.others.way, &open) {
            (None, None) => Some(self.recipient_list(notes)),
            _ => None,
        };
        let anybody = format!("{UNLISTED_NAME}@{domain}");
        let walk = site.restrictions.evaluate(Probe::Recipient(&anybody));
        let verifier = walk.reached.get(&Step::RejectUnverified);
        if let Some(list) = verifier.filter(|_| recipients.is_some() || way.alias_of.is_some()) {
            notes.insert(Place::new(list, &Step::RejectUnverified.to_string()).note(
                Risk::Other,
                "domains with a recipient list, and aliases, get no callouts of their own",
            ));
        }
        if let Some(table) = &open {
            let cause = "the recipients cannot be listed, so the domain gets callouts instead";
            notes.insert(
                Place::new(table, &self.name).note(Risk::Other, cause).affecting(&self.name),
            );
        }
        if let Some(table) = site.transports.partial_table(domain) {
            let cause = "a pattern may give some addresses another transport than their domain";
            notes
                .insert(Place::new("tables", &table).note(Risk::Mail, cause).affecting(&self.name));
        }
        let has_callouts = recipients.is_none() && (open.is_some() || verifier.is_some());
        let row = Row { way, recipients, has_callouts };
        notes.extend(self.cases().flat_map(|case| self.differences(case, &row)));
        Some(row)
    }

    fn cases(&self) -> impl Iterator<Item = &RecipientCase> {
        std::iter::once(&self.others).chain(&self.named)
    }

    /// Chooses the routing of the domain. The first choice is the routing of recipients that no
    /// table names, then the one that all named recipients share if there are no others
    /// (`are_all`), then the domain's transport.
    fn choose_routing(&self, are_all: bool, notes: &mut Notes) -> Option<Routing> {
        let is_possible = |way: &&Routing| way.alias_of.is_none() || self.name == self.domain;
        let transport = self.site.transport(&format!("{UNLISTED_NAME}@{}", self.domain));
        let mut inexact = Vec::new();
        let own = self.site.hop(&transport, &self.domain, &mut inexact);
        let own = own.map(|hop| Routing { alias_of: None, hop });
        let is_used = |case: &RecipientCase| {
            case.way.as_ref().is_some_and(|(place, _)| *place == transport.place)
        };
        // The routing of a few named recipients must not capture the mail of a catch-all, mail for
        // LMTP, or mail that other addresses send to the domain's own server.
        let may_follow_names = match own {
            Ok(_) => self.cases().all(|case| case.way.is_some() == case.routing().is_some()),
            Err(_) => !self.cases().any(is_used),
        };
        let mut ways = self.named.iter().filter_map(RecipientCase::routing);
        let only = ways
            .next()
            .filter(|first| are_all && may_follow_names && ways.all(|way| way == *first));
        if let Some(way) = self.others.routing().or(only).filter(is_possible) {
            return Some(way.clone());
        }
        notes.extend(inexact.into_iter().map(|note| note.affecting(&self.name)));
        let why = match own {
            Ok(way) => return Some(way),
            Err(why) => why,
        };
        let mut failures = self.cases().filter_map(|case| {
            let (place, way) = case.way.as_ref()?;
            Some((place, way.as_ref().err()?))
        });
        let first = failures.next().filter(|_| transport.service == "error");
        let (place, why) = first.unwrap_or((&transport.place, &why));
        let cause = "the domain is left out, so the fleet rejects all its mail";
        notes.insert(place.note(Risk::Mail, cause).with_detail(why).affecting(&self.name));
        None
    }

    fn recipient_list(&self, notes: &mut Notes) -> BTreeSet<String> {
        let mut entries = BTreeSet::new();
        for case in &self.named {
            let Some((place, _)) = &case.way else { continue };
            match exact_entry(&case.local) {
                Some(entry) => drop(entries.insert(entry)),
                None => {
                    let note = place.note(Risk::Mail, "a recipient list cannot have this address");
                    notes.insert(note.affecting(&format!("{}@{}", case.local, self.name)));
                }
            }
        }
        entries
    }

    fn differences(&self, case: &RecipientCase, row: &Row) -> Vec<Note> {
        let local = if case.local == UNLISTED_NAME { "" } else { &case.local };
        let address = format!("{local}@{}", self.name);
        let cause =
            "the fleet delivers this address like the rest of its domain, and Postfix does not";
        let note = match (&case.disposition, &case.way) {
            (_, Some((_, Ok(way)))) if *way == row.way => {
                return case.notes.iter().map(|note| note.clone().affecting(&self.name)).collect();
            }
            (_, Some((place, Ok(Routing { alias_of, hop })))) => {
                let to = alias_of.as_ref().map(|to| format!(" to {to}")).unwrap_or_default();
                place
                    .note(Risk::Mail, cause)
                    .with_detail(format!("Postfix delivers{to} by {}", hop.route))
            }
            (_, Some((place, Err(why)))) => place.note(Risk::Mail, cause).with_detail(why),
            (Disposition::Rejected(place), None) => {
                let user = self.site.addresses.strip_extension(local).and_then(exact_entry);
                let has_user = |list: &BTreeSet<_>| user.is_some_and(|user| list.contains(&user));
                if !row.recipients.as_ref().is_none_or(has_user) {
                    return Vec::new();
                }
                place.note(Risk::Other, "Postfix rejects this address, and the fleet accepts it")
            }
            // These cases differ from the row only with tables of patterns, or tables that cannot
            // be listed.
            (Disposition::Unknown | Disposition::Accepted(_), None) => return Vec::new(),
        };
        vec![note.affecting(&address)]
    }
}

/// Returns the recipient list entry that matches only `local`, or `None` if a list cannot express
/// it.
fn exact_entry(local: &str) -> Option<String> {
    let entry = list::parse_line("any.example", &format!("{local}@any.example"))?.ok()?;
    (!entry.contains('*')).then_some(entry)
}

impl RecipientCase {
    fn new(site: &Site, local: &str, domain: &str) -> Self {
        let (disposition, mut notes) = (site.disposition(&format!("{local}@{domain}")), Vec::new());
        let way = match &disposition {
            Disposition::Accepted(rewritten) => {
                Some(recipient_routing(site, local, domain, rewritten, &mut notes))
            }
            Disposition::Unknown | Disposition::Rejected(_) => None,
        };
        Self { local: local.to_owned(), disposition, way, notes }
    }

    fn routing(&self) -> Option<&Routing> {
        self.way.as_ref()?.1.as_ref().ok()
    }
}

fn recipient_routing(
    site: &Site,
    local: &str,
    domain: &str,
    Rewritten { recipients, by, .. }: &Rewritten,
    notes: &mut Vec<Note>,
) -> (Place, Result<Routing, String>) {
    let first = recipients.first().map_or("", String::as_str);
    let (transport, (user, target)) = (site.transport(first), split_address(first));
    let is_alias = target != domain;
    // An alias must not make the fleet responsible for a stranger's domain.
    let is_ours = || transport.is_own || site.class(target).is_some();
    let is_convertible = recipients.len() == 1 && user == local && (!is_alias || is_ours());
    let way = match is_convertible {
        true => site
            .hop(&transport, target, notes)
            .map(|hop| Routing { alias_of: is_alias.then(|| target.to_owned()), hop }),
        false => {
            let all = recipients.iter().rev().map(String::as_str).collect::<Vec<_>>();
            Err(format!(
                "Postfix forwards to {}",
                mxfleet_cluster::abbreviated_list(&all).replace(UNLISTED_NAME, "")
            ))
        }
    };
    (by.clone().filter(|_| is_alias || !is_convertible).unwrap_or(transport.place), way)
}
