//! Assigns each imported domain to a customer from a CSV file, or makes the domain its own
//! customer. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, bail};
use mxfleet_admin::domain_name;
use mxfleet_base::smtp::Address;
use mxfleet_state::domains::wildcard_parent;
use unicode_normalization::UnicodeNormalization as _;

use super::domains::ImportedDomains;
use super::notes::Notes;

/// The maximum length of a customer ID. If two IDs collide, the last `ID_SUFFIX_BYTES` are used for
/// a numeric suffix.
const ID_BYTES_MAX: usize = 64;
const ID_SUFFIX_BYTES: usize = 7;
const NAME_BYTES_MAX: usize = 200;
const CONTACTS_MAX: usize = 20;
/// The characters with which spreadsheets separate columns.
const DELIMITERS: [char; 3] = [',', ';', '\t'];

/// The content of the `--customers` CSV file, which maps domains to customers and their contacts.
#[derive(Debug, Default)]
pub(super) struct CustomerFile {
    /// Whether the operator has given a file.
    is_given: bool,
    /// The customer's name for each domain, as the file spells it.
    domains: BTreeMap<String, String>,
    contacts: BTreeMap<String, Vec<String>>,
    /// The first spelling of each customer's name, by its lowercase form.
    spellings: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct Customer {
    pub(super) name: String,
    pub(super) contacts: Vec<String>,
}

/// The imported customers by ID, and the customer ID of each domain.
#[derive(Debug, Default)]
pub(super) struct Customers {
    pub(super) all: BTreeMap<String, Customer>,
    pub(super) of_row: BTreeMap<String, String>,
}

impl CustomerFile {
    /// Parses the CSV file. Each line has a domain, a customer and any number of contacts. A title
    /// and a header may precede them.
    pub(super) fn parse(file: &str, text: &str) -> anyhow::Result<Self> {
        // macOS may store `ä` as two characters, which would give a customer another ID.
        let text = &String::from_iter(text.nfc());
        let has_name = |text: &str| text.split(DELIMITERS).any(is_dotted_name);
        let first = text.lines().find(|line| !line.starts_with('#') && has_name(line));
        let first = first.with_context(|| format!("{file} has no line with a domain"))?;
        let delimiter = first.bytes().find(|byte| DELIMITERS.contains(&char::from(*byte)));
        let mut reader = csv::ReaderBuilder::new();
        reader.has_headers(false).flexible(true).trim(csv::Trim::All).comment(Some(b'#'));
        reader.delimiter(delimiter.unwrap_or(b','));
        let mut billing = Self { is_given: true, ..Self::default() };
        let (mut errors, mut has_begun) = (Vec::new(), false);
        for record in reader.from_reader(text.as_bytes()).records() {
            let record = record?;
            let fields: Vec<&str> = record.iter().collect();
            has_begun |= fields.iter().any(|field| is_dotted_name(field));
            if !has_begun || fields.concat().is_empty() {
                continue;
            }
            if let Err(why) = billing.add(&fields) {
                let line = record.position().map_or(0, csv::Position::line);
                errors.push(format!("{file}, line {line}: {why}"));
            }
        }
        if !errors.is_empty() {
            bail!("{}", errors.join("\n"));
        }
        Ok(billing)
    }

    fn add(&mut self, fields: &[&str]) -> Result<(), String> {
        let (domain, customer, contacts) = match fields {
            [domain, customer, contacts @ ..] if domain.contains('.') && !customer.is_empty() => {
                (domain, customer, contacts)
            }
            _ => return Err("expected DOMAIN,CUSTOMER and any number of contacts".to_owned()),
        };
        let wildcard = if domain.starts_with('.') { "*" } else { "" };
        let domain =
            domain_name(&format!("{wildcard}{domain}")).map_err(|error| error.to_string())?;
        let spellings = self.spellings.entry(customer.to_lowercase());
        let customer = &*spellings.or_insert_with(|| (*customer).to_owned());
        let owner = self.domains.entry(domain.clone()).or_insert_with(|| customer.clone());
        if owner != customer {
            return Err(format!("{domain} already belongs to {owner}"));
        }
        let known = self.contacts.entry(customer.clone()).or_default();
        let contacts = contacts.iter().flat_map(|field| field.split([' ', ';', ',']));
        for contact in contacts.filter(|contact| !contact.is_empty()) {
            Address::parse(contact, true).map_err(|why| format!("contact {contact}: {why}"))?;
            if !known.iter().any(|other| other.eq_ignore_ascii_case(contact)) {
                known.push(contact.to_owned());
            }
        }
        match known.len() > CONTACTS_MAX {
            true => Err(format!("a customer has at most {CONTACTS_MAX} contacts")),
            false => Ok(()),
        }
    }

    /// Returns the customer that the file gives for the domain `row`, or else for its nearest
    /// parent domain.
    fn owner(&self, row: &str) -> Option<&String> {
        let parents = row.match_indices('.').filter_map(|(at, _)| row.get(at + 1..));
        std::iter::once(row).chain(parents).find_map(|name| self.domains.get(name))
    }

    pub(super) fn customers(&self, rows: &ImportedDomains, notes: &mut Notes) -> Customers {
        let mut owners: BTreeMap<&String, &str> = BTreeMap::new();
        for name in rows.keys() {
            let (domain, owner) = (wildcard_parent(name).unwrap_or(name), self.owner(name));
            if owner.is_none() && self.is_given {
                notes.add("a domain that the CSV file lacks is its own customer", domain);
            }
            owners.insert(name, owner.map_or(domain, String::as_str));
        }
        // Assign IDs first to the names that are already valid IDs, so that those names get no
        // suffix.
        let mut names = Vec::from_iter(owners.values().copied().collect::<BTreeSet<_>>());
        names.sort_by_key(|name| customer_id_from_name(name) != *name);
        let (mut customers, mut ids) = (Customers::default(), BTreeMap::new());
        for name in names {
            let wanted = customer_id_from_name(name);
            let start = &wanted[..wanted.len().min(ID_BYTES_MAX - ID_SUFFIX_BYTES)];
            let (mut id, mut number) = (wanted.clone(), 1);
            while customers.all.contains_key(&id) {
                number += 1;
                id = format!("{start}-{number}");
            }
            let contacts = self.contacts.get(name).cloned().unwrap_or_default();
            let shown =
                name[..name.floor_char_boundary(NAME_BYTES_MAX)].replace(char::is_control, " ");
            customers.all.insert(id.clone(), Customer { name: shown, contacts });
            ids.insert(name, id);
        }
        let of_row =
            owners.into_iter().filter_map(|(row, n)| Some((row.clone(), ids.get(n)?.clone())));
        Customers { of_row: of_row.collect(), ..customers }
    }
}

/// Returns whether a field looks like a domain or an address, unlike the words and dates of a title.
fn is_dotted_name(field: &str) -> bool {
    let last = field.trim().trim_end_matches(['"', '.']).rsplit_once('.');
    last.is_some_and(|(_, last)| last.starts_with(char::is_alphabetic) && !last.contains(' '))
}

fn customer_id_from_name(name: &str) -> String {
    let id = name.to_ascii_lowercase().replace(|c: char| !c.is_ascii_alphanumeric(), "-");
    match id.trim_start_matches('-') {
        "" => "customer".to_owned(),
        id => id.chars().take(ID_BYTES_MAX).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_has_one_spelling_and_a_file_needs_a_domain() {
        let file = CustomerFile::parse("f", "a.test,Bäcker\nb.test,Ba\u{308}cker\n").unwrap();
        assert_eq!(Vec::from_iter(file.contacts.keys()), ["Bäcker"]);
        assert!(CustomerFile::parse("f", "Domain,Customer\n").is_err());
    }
}
