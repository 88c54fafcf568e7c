//! Postfix's lookup tables and lists of domains.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashSet};

use anyhow::Context as _;

use super::config::split_list;
use super::programs::Programs;

/// A label that is in no table. It stands for the subdomains that a wildcard matches.
pub(super) const ANY_SUBDOMAIN: &str = "anyothername";
/// The maximum depth to which the files of a domain list include other files. It stops a file that
/// includes itself.
const NESTING_MAX: usize = 10;
/// The types of tables in which Postfix looks up only whole addresses and names.
const PATTERN_TYPES: [&str; 5] = ["regexp", "pcre", "tcp", "socketmap", "randmap"];

/// The entries of a table, by their keys in lowercase.
type Entries = BTreeMap<String, String>;

/// A reader of lookup tables, which lists each of them once.
#[derive(Debug)]
pub(super) struct Tables<'a> {
    programs: &'a Programs,
    /// The entries of each table, or why it cannot be listed.
    listed: BTreeMap<String, Result<Entries, String>>,
    /// The keys that `postmap` may have respelled, and that no source file has.
    pub(super) doubtful: HashSet<String>,
}

impl<'a> Tables<'a> {
    pub(super) fn new(programs: &'a Programs) -> Self {
        Self { programs, listed: BTreeMap::new(), doubtful: HashSet::new() }
    }

    /// Returns all entries of `table`, such as `hash:/etc/postfix/transport`, or the error of
    /// `postmap`. Patterns, directories and databases cannot be listed.
    pub(super) fn list(&mut self, table: &str) -> &Result<Entries, String> {
        let table = table.trim_start_matches("proxy:");
        self.listed.entry(table.to_owned()).or_insert_with(|| {
            let entries = self.programs.list(table).map_err(|error| error.to_string())?;
            let (written, mut respelled) = (LazyCell::new(|| written_keys(table)), Entries::new());
            for (key, value) in entries {
                let key = key.to_lowercase();
                // Postfix folds `ß` to `ss` and `ς` to `σ`, but in DNS these are different names.
                if key.contains("ss") || key.contains('σ') {
                    if let Some(spellings) = written.get(&fold(&key)) {
                        respelled.extend(spellings.iter().map(|key| (key.clone(), value.clone())));
                        continue;
                    }
                    self.doubtful.insert(key.trim_start_matches('.').to_owned());
                }
                respelled.insert(key, value);
            }
            Ok(respelled)
        })
    }

    /// Returns the value of the first of `keys` that any of the tables in `maps` has. The first key
    /// is a whole address or name, and the others are parts of it.
    ///
    /// # Errors
    ///
    /// Fails if a table can be neither listed nor queried, because it could change any answer.
    pub(super) fn find(&mut self, maps: &str, keys: &[&str]) -> anyhow::Result<Option<String>> {
        let tables = split_list(maps);
        for (at, key) in keys.iter().enumerate() {
            for table in tables.iter().map(|table| table.trim_start_matches("proxy:")) {
                let kind = table.split(':').next().unwrap_or_default();
                let value = match self.list(table) {
                    Ok(entries) => entries.get(*key).or(entries.get(&fold(key))).cloned(),
                    Err(_) if at > 0 && PATTERN_TYPES.contains(&kind) => None,
                    Err(_) => {
                        let answer = self.programs.query(table, key);
                        answer.with_context(|| format!("cannot read {}", short_name(table)))?
                    }
                };
                if value.is_some() {
                    return Ok(value);
                }
            }
        }
        Ok(None)
    }
}

/// Returns the spellings of the keys in the source of a table, by their folded form. There are
/// none if the source cannot be read.
fn written_keys(table: &str) -> BTreeMap<String, Vec<String>> {
    let text = match table.split_once(':').unwrap_or_default() {
        ("inline", entries) => entries.replace(['{', ',', ' '], "\n").replace('=', "\n#"),
        (_, path) => String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).into_owned(),
    };
    let mut keys = BTreeMap::<_, Vec<_>>::new();
    for key in text.lines().filter_map(|line| line.split([' ', '\t']).next()) {
        keys.entry(fold(key)).or_default().push(key.to_lowercase());
    }
    keys
}

/// Folds the case of a key as Postfix does.
fn fold(key: &str) -> String {
    key.chars().flat_map(char::to_uppercase).flat_map(char::to_lowercase).collect()
}

/// Returns the name of a table without the entries that it may contain, as in `inline:{...}`.
pub(super) fn short_name(table: &str) -> String {
    match table.split_once('{') {
        Some((kind, _)) => format!("{kind}{{...}}"),
        None => table.to_owned(),
    }
}

/// Returns the lookup keys for a domain and its parents. A parent has the form `example.com` if
/// `parent_matches`, and otherwise `.example.com`.
pub(super) fn domain_keys(domain: &str, parent_matches: bool) -> Vec<&str> {
    let parents = domain.match_indices('.').map(|(at, _)| at + usize::from(parent_matches));
    let starts = std::iter::once(0).chain(parents);
    starts.filter_map(|at| domain.get(at..)).filter(|key| !key.is_empty()).collect()
}

/// A list such as `relay_domains`, as pairs of "is negated" and item. The first match decides.
#[derive(Debug, Default)]
pub(super) struct DomainList(pub(super) Vec<(bool, ListItem)>);

#[derive(Debug)]
pub(super) enum ListItem {
    /// Consecutive names, which are combined because a file may have thousands.
    Names(HashSet<String>),
    Table(String),
}

impl DomainList {
    /// Reads the value of a parameter, and the files that it names.
    pub(super) fn read(value: &str) -> anyhow::Result<Self> {
        let mut list = Self::default();
        list.append(value, false, NESTING_MAX)?;
        Ok(list)
    }

    fn append(&mut self, text: &str, is_negated: bool, depth: usize) -> anyhow::Result<()> {
        anyhow::ensure!(depth > 0, "files name each other without end");
        for line in text.lines() {
            for word in split_list(line).into_iter().take_while(|word| !word.starts_with('#')) {
                let item = word.trim_start_matches('!');
                let is_negated = is_negated != ((word.len() - item.len()) % 2 == 1);
                if item.starts_with('/') {
                    let file =
                        std::fs::read(item).with_context(|| format!("cannot read {item}"))?;
                    self.append(&String::from_utf8_lossy(&file), is_negated, depth - 1)?;
                } else if item.contains(':') && !item.starts_with('[') {
                    self.0.push((is_negated, ListItem::Table(item.to_owned())));
                } else if let Some((last_is_negated, ListItem::Names(names))) = self.0.last_mut()
                    && *last_is_negated == is_negated
                {
                    names.insert(item.to_lowercase());
                } else {
                    self.0.push((is_negated, ListItem::Names([item.to_lowercase()].into())));
                }
            }
        }
        Ok(())
    }

    /// Returns whether the list has the domain whose lookup keys are `keys`.
    pub(super) fn matches(&self, tables: &mut Tables<'_>, keys: &[&str]) -> anyhow::Result<bool> {
        for (is_negated, item) in &self.0 {
            let is_found = match item {
                ListItem::Names(names) => keys.iter().any(|key| names.contains(*key)),
                ListItem::Table(table) => tables.find(table, keys)?.is_some(),
            };
            if is_found {
                return Ok(!is_negated);
            }
        }
        Ok(false)
    }
}
