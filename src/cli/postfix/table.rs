//! Lookup tables in memory, and the orders in which Postfix tries keys. Pure.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use super::address::{UNKNOWN, domain_keys};
use super::networks::NetworkRule;
use super::notes::{Note, Place};
use super::reach::Reach;

/// A lookup table.
#[derive(Debug)]
pub(super) struct Table {
    /// `type:name`, for people.
    pub(super) name: String,
    pub(super) content: Content,
    /// What is wrong with its files.
    pub(super) warning: Option<Note>,
}

#[derive(Debug)]
pub(super) enum Content {
    Entries(HashMap<String, String>),
    /// One value for all keys.
    Static(String),
    Networks(Vec<NetworkRule>),
    /// The values of all these tables, joined.
    Union(Maps),
    Queried(Queried),
}

/// A table that cannot be listed. A key without an answer counts as absent and is noted in
/// `wanted`, so that the conversion can be repeated with the answer.
#[derive(Debug, Default)]
pub(super) struct Queried {
    /// The argument for `postmap`.
    pub(super) specification: String,
    /// Tables of patterns get only whole addresses and names.
    pub(super) has_patterns: bool,
    pub(super) reach: Reach,
    pub(super) answers: RefCell<HashMap<String, Option<String>>>,
    pub(super) wanted: RefCell<BTreeSet<String>>,
    /// Why it gives no answers.
    pub(super) failure: RefCell<Option<String>>,
}

/// An entry of a table.
#[derive(Debug)]
pub(super) struct TableEntry {
    pub(super) place: Place,
    pub(super) value: String,
}

impl Table {
    pub(super) fn queried(&self) -> Option<&Queried> {
        match &self.content {
            Content::Queried(queried) => Some(queried),
            Content::Entries(_) | Content::Static(_) | Content::Networks(_) | Content::Union(_) => {
                None
            }
        }
    }

    /// `key` is in lower case. `is_whole`: it is what Postfix looks for, and not a part of that.
    fn get(&self, key: &str, is_whole: bool) -> Option<String> {
        match &self.content {
            Content::Entries(entries) => entries.get(key).cloned(),
            Content::Static(value) => Some(value.clone()),
            Content::Networks(_) => None,
            Content::Union(Maps(tables)) => {
                let values: Vec<_> = tables.iter().filter_map(|t| t.get(key, is_whole)).collect();
                (!values.is_empty()).then(|| values.join(","))
            }
            Content::Queried(table) if table.has_patterns && !is_whole => None,
            // The answer for one unknown name would show nothing about the others.
            Content::Queried(table) if key.contains(UNKNOWN) && table.reach.is_partial(key) => None,
            Content::Queried(table) => {
                table.answers.borrow().get(key).cloned().unwrap_or_else(|| {
                    if table.failure.borrow().is_none() {
                        table.wanted.borrow_mut().insert(key.to_owned());
                    }
                    None
                })
            }
        }
    }
}

/// The tables of a parameter, in order.
#[derive(Debug, Clone, Default)]
pub(super) struct Maps(pub(super) Vec<Rc<Table>>);

impl Maps {
    /// The entry for the first of these keys that has one. Only the first key is whole.
    pub(super) fn find(&self, keys: &[impl AsRef<str>]) -> Option<TableEntry> {
        keys.iter().enumerate().find_map(|(at, key)| {
            self.0.iter().find_map(|table| {
                let value = table.get(key.as_ref(), at == 0)?;
                Some(TableEntry { place: Place::new(&table.name, key.as_ref()), value })
            })
        })
    }

    /// The tables, with the members of unions in place of these.
    pub(super) fn members(&self) -> Vec<Rc<Table>> {
        let members = self.0.iter().flat_map(|table| match &table.content {
            Content::Union(maps) => maps.members(),
            Content::Entries(_)
            | Content::Static(_)
            | Content::Networks(_)
            | Content::Queried(_) => {
                vec![Rc::clone(table)]
            }
        });
        members.collect()
    }

    /// Visit each key that is known, with the name of its table and its value if that is known.
    pub(super) fn visit(&self, mut visit: impl FnMut(&str, &str, &str)) {
        for table in self.members() {
            match &table.content {
                Content::Entries(entries) => {
                    entries.iter().for_each(|(key, value)| visit(&table.name, key, value));
                }
                Content::Queried(queried) => {
                    queried.reach.keys.iter().for_each(|key| visit(&table.name, key, ""));
                }
                Content::Static(_) | Content::Networks(_) | Content::Union(_) => {}
            }
        }
    }

    /// The name of a table whose patterns match only some of the unknown addresses in this domain.
    pub(super) fn partial_table(&self, domain: &str) -> Option<String> {
        let is_partial = |t: &Rc<Table>| t.queried().is_some_and(|q| q.reach.is_partial(domain));
        self.members().into_iter().find(is_partial).map(|table| table.name.clone())
    }

    /// The name of a table that may have unknown addresses in this domain.
    pub(super) fn open_table(&self, domain: &str) -> Option<String> {
        let is_open = |table: &Rc<Table>| table.queried().is_some_and(|q| q.reach.is_open(domain));
        self.members().into_iter().find(is_open).map(|table| table.name.clone())
    }
}

/// A list such as `relay_domains`. The first item that matches decides.
#[derive(Debug)]
pub(super) struct DomainList {
    /// Each with whether it is negated. A run of names is one table.
    pub(super) items: Vec<(bool, Maps)>,
    /// As for [`domain_keys`]; `None` if only the domain itself is looked up.
    pub(super) parent_matches: Option<bool>,
}

impl DomainList {
    /// The entry that puts a domain on the list.
    pub(super) fn find(&self, domain: &str) -> Option<Place> {
        let keys = self.parent_matches.map_or_else(|| vec![domain], |p| domain_keys(domain, p));
        let mut items = self.items.iter();
        let (is_negated, found) = items.find_map(|(not, maps)| Some((*not, maps.find(&keys)?)))?;
        (!is_negated).then_some(found.place)
    }
}
