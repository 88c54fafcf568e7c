//! Postfix's lookup tables in memory, and the order in which Postfix tries keys. This module does
//! no I/O.

use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;

use super::address::{UNLISTED_NAME, domain_keys};
use super::networks::NetworkRule;
use super::notes::{Note, Place};
use super::reach::PossibleKeys;

/// A Postfix lookup table, such as `hash:/etc/postfix/transport`.
#[derive(Debug)]
pub(super) struct Table {
    /// The name that notes show for the table, as `type:name`.
    pub(super) name: String,
    pub(super) content: Content,
    /// A problem with the table's files, such as an indexed file that differs from its source.
    pub(super) warning: Option<Note>,
}

#[derive(Debug)]
pub(super) enum Content {
    Entries(HashMap<String, String>),
    /// The table returns this value for every key.
    Static(String),
    Networks(Vec<NetworkRule>),
    /// A lookup returns the values from all these tables, joined with commas (`unionmap`).
    Union(Maps),
    Queried(QueriedTable),
}

/// A table that cannot be listed. A key without an answer counts as absent and is noted in
/// `wanted`, so that the conversion can be repeated with the answer.
#[derive(Debug, Default)]
pub(super) struct QueriedTable {
    /// The table's `type:name`, as it is passed to `postmap`.
    pub(super) specification: String,
    /// Whether the table matches patterns. Postfix looks up only whole addresses and names in such
    /// a table.
    pub(super) has_patterns: bool,
    pub(super) reach: PossibleKeys,
    pub(super) answers: RefCell<HashMap<String, Option<String>>>,
    pub(super) wanted: RefCell<BTreeSet<String>>,
    /// The error message, if the table could not be read or queried.
    pub(super) failure: RefCell<Option<String>>,
}

/// An entry of a table.
#[derive(Debug)]
pub(super) struct TableEntry {
    pub(super) place: Place,
    pub(super) value: String,
}

impl Table {
    pub(super) fn queried(&self) -> Option<&QueriedTable> {
        match &self.content {
            Content::Queried(queried) => Some(queried),
            Content::Entries(_) | Content::Static(_) | Content::Networks(_) | Content::Union(_) => {
                None
            }
        }
    }

    /// Looks up `key`, which must be in lowercase. `is_whole` is true if the key is a complete
    /// address or name, and not a part such as its domain.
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
            // The table matches only some unknown names, so its answer for the placeholder would
            // prove nothing about the others.
            Content::Queried(table)
                if key.contains(UNLISTED_NAME) && table.reach.is_partial(key) =>
            {
                None
            }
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

/// The lookup tables that a Postfix parameter names, in search order.
#[derive(Debug, Clone, Default)]
pub(super) struct Maps(pub(super) Vec<Rc<Table>>);

impl Maps {
    /// Returns the entry for the first of `keys` that any table has. The first key is the whole
    /// address or name, and the others are parts of it.
    pub(super) fn find(&self, keys: &[impl AsRef<str>]) -> Option<TableEntry> {
        keys.iter().enumerate().find_map(|(at, key)| {
            self.0.iter().find_map(|table| {
                let value = table.get(key.as_ref(), at == 0)?;
                Some(TableEntry { place: Place::new(&table.name, key.as_ref()), value })
            })
        })
    }

    /// Returns the tables, with each union replaced by its members.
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

    /// Calls `visit` with the table name, the key and the value for each known key. The value is
    /// empty if it is not known.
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

    /// Returns the name of a table whose patterns match only some of the unknown addresses in
    /// `domain`.
    pub(super) fn partial_table(&self, domain: &str) -> Option<String> {
        let is_partial = |t: &Rc<Table>| t.queried().is_some_and(|q| q.reach.is_partial(domain));
        self.members().into_iter().find(is_partial).map(|table| table.name.clone())
    }

    /// Returns the name of a table that may have unknown addresses in `domain`.
    pub(super) fn table_with_unlisted(&self, domain: &str) -> Option<String> {
        let is_open =
            |table: &Rc<Table>| table.queried().is_some_and(|q| q.reach.may_have_unlisted(domain));
        self.members().into_iter().find(is_open).map(|table| table.name.clone())
    }
}

/// A list such as `relay_domains`. The first item that matches decides.
#[derive(Debug)]
pub(super) struct DomainList {
    /// The items of the list, each with whether it is negated. Consecutive names form one table.
    pub(super) items: Vec<(bool, Maps)>,
    /// Whether a parent domain matches its subdomains, as in [`domain_keys`], or `None` if only the
    /// domain itself is looked up.
    pub(super) parent_matches: Option<bool>,
}

impl DomainList {
    /// Returns the entry that puts `domain` on the list, or `None` if the domain is absent or
    /// negated.
    pub(super) fn find(&self, domain: &str) -> Option<Place> {
        let keys = self.parent_matches.map_or_else(|| vec![domain], |p| domain_keys(domain, p));
        let mut items = self.items.iter();
        let (is_negated, found) = items.find_map(|(not, maps)| Some((*not, maps.find(&keys)?)))?;
        (!is_negated).then_some(found.place)
    }
}
