//! Reads lookup tables and lists of domains from their files.

use std::collections::{BTreeMap, HashMap};
use std::rc::Rc;

use anyhow::Context as _;

use super::config::{logical_lines, split_list, unbraced};
use super::networks;
use super::notes::{Note, Place, Risk};
use super::programs::Programs;
use super::reach::PossibleKeys;
use super::table::{Content, DomainList, Maps, QueriedTable, Table};

/// The maximum depth to which the files of a domain list include other files. It stops a file that
/// includes itself.
const NESTING_MAX: usize = 10;
/// The size of the index at the start of a `cdb` file.
const CDB_HEADER_BYTES: usize = 2048;

/// A reader of Postfix lookup tables, which caches them so that each is read once.
#[derive(Debug)]
pub(super) struct Loader<'a> {
    programs: &'a Programs,
    tables: BTreeMap<String, Rc<Table>>,
}

impl<'a> Loader<'a> {
    pub(super) fn new(programs: &'a Programs) -> Self {
        Self { programs, tables: BTreeMap::new() }
    }

    /// Returns all tables that have been read so far.
    pub(super) fn tables(&self) -> Vec<Rc<Table>> {
        self.tables.values().cloned().collect()
    }

    /// Loads the lookup tables that the value of a Postfix parameter names.
    pub(super) fn maps(&mut self, value: &str) -> Maps {
        Maps(split_list(value).into_iter().map(|word| self.table(word)).collect())
    }

    /// Loads the domain list in `value`, the value of the parameter `name`, with the files and
    /// tables that it names.
    pub(super) fn domain_list(
        &mut self,
        name: &str,
        value: &str,
        parent_matches: Option<bool>,
    ) -> anyhow::Result<DomainList> {
        let mut all = Vec::new();
        expand(value, false, NESTING_MAX, &mut all).with_context(|| name.to_owned())?;
        let is_table = |item: &str| item.contains(':') && !item.starts_with('[');
        let mut items = Vec::new();
        // Consecutive names are combined into one table, because a file may have thousands.
        for run in all.chunk_by(|a, b| a.0 == b.0 && !is_table(&a.1) && !is_table(&b.1)) {
            let Some((is_negated, first)) = run.first() else { continue };
            let table = if is_table(first) {
                self.table(first)
            } else {
                let names = run.iter().map(|(_, name)| (name.to_lowercase(), String::new()));
                let content = Content::Entries(names.collect());
                Rc::new(Table { name: name.to_owned(), content, warning: None })
            };
            items.push((*is_negated, Maps(vec![table])));
        }
        Ok(DomainList { items, parent_matches })
    }

    /// Queries the tables that cannot be listed for the keys that lookups have missed so far.
    /// Returns whether there were any such keys.
    pub(super) fn answer_queries(&self) -> bool {
        let mut has_asked = false;
        for table in self.tables.values().filter_map(|table| table.queried()) {
            let wanted = table.wanted.take();
            if wanted.is_empty() {
                continue;
            }
            has_asked = true;
            let keys: String = wanted.iter().flat_map(|key| [key, "\n"]).collect();
            let mut answers = table.answers.borrow_mut();
            answers.extend(wanted.into_iter().map(|key| (key, None)));
            match self.programs.query(&table.specification, &keys) {
                Ok(found) => answers.extend(found.into_iter().map(|(k, value)| (k, Some(value)))),
                Err(error) => *table.failure.borrow_mut() = Some(format!("{error:#}")),
            }
        }
        has_asked
    }

    fn table(&mut self, specification: &str) -> Rc<Table> {
        let specification = specification.trim_start_matches("proxy:");
        if let Some(table) = self.tables.get(specification) {
            return Rc::clone(table);
        }
        let (kind, argument) = specification.split_once(':').unwrap_or((specification, ""));
        let name = match argument.starts_with('{') {
            true => format!("{kind}:{{...}}"),
            false => specification.to_owned(),
        };
        let mut warning = None;
        let content = self.content(kind, argument, &mut warning).unwrap_or_else(|error| {
            let failure = Some(format!("{error:#}")).into();
            Content::Queried(QueriedTable {
                reach: PossibleKeys::everything(),
                failure,
                ..QueriedTable::default()
            })
        });
        let table = Rc::new(Table { name, content, warning });
        self.tables.insert(specification.to_owned(), Rc::clone(&table));
        table
    }

    fn content(
        &mut self,
        kind: &str,
        argument: &str,
        warning: &mut Option<Note>,
    ) -> anyhow::Result<Content> {
        let specification = format!("{kind}:{argument}");
        let (has_patterns, reach) = match kind {
            "hash" | "btree" | "lmdb" | "cdb" | "dbm" | "sdbm" => {
                return self.indexed_entries(kind, argument, warning).map(Content::Entries);
            }
            "texthash" | "inline" => return self.entries(&specification).map(Content::Entries),
            "static" => return Ok(Content::Static(unbraced(argument).to_owned())),
            "cidr" => return Ok(Content::Networks(networks::parse_rules(&lines(argument)?))),
            "unionmap" => return Ok(Content::Union(self.maps(unbraced(argument)))),
            "regexp" | "pcre" => (true, PossibleKeys::of_patterns(&lines(argument)?)),
            "ldap" | "mysql" | "pgsql" | "sqlite" => (false, reach_of_database(argument)),
            "tcp" | "socketmap" | "randmap" => (true, PossibleKeys::everything()),
            _ => (false, PossibleKeys::everything()),
        };
        Ok(Content::Queried(QueriedTable {
            specification,
            has_patterns,
            reach,
            ..QueriedTable::default()
        }))
    }

    fn entries(&self, specification: &str) -> anyhow::Result<HashMap<String, String>> {
        Ok(self.programs.list(specification)?.into_iter().collect())
    }

    /// Returns the entries of a table's indexed file, which Postfix uses, or of its source file if
    /// the indexed file cannot be read.
    fn indexed_entries(
        &self,
        kind: &str,
        path: &str,
        warning: &mut Option<Note>,
    ) -> anyhow::Result<HashMap<String, String>> {
        let specification = format!("{kind}:{path}");
        let indexed = match kind {
            "cdb" => cdb_entries(&format!("{path}.cdb")),
            _ => self.entries(&specification),
        };
        let source = self.entries(&format!("texthash:{path}"));
        match (indexed, source) {
            (Ok(indexed), Ok(source)) => {
                let keys = indexed.keys().chain(source.keys());
                if let Some(key) = keys.filter(|key| indexed.get(*key) != source.get(*key)).min() {
                    *warning = Some(Place::new(&specification, key).note(
                        Risk::Other,
                        "the source differs from the indexed file, which Postfix and the import use",
                    ));
                }
                Ok(indexed)
            }
            // Programs may write the indexed file without a source.
            (Ok(indexed), Err(_)) => Ok(indexed),
            (Err(error), Ok(source)) => {
                let cause = "the source is used, because the indexed file cannot be read";
                let note = Place::new("tables", &specification).note(Risk::Other, cause);
                *warning = Some(note.with_detail(format!("{error:#}")));
                Ok(source)
            }
            (Err(error), Err(_)) => Err(error),
        }
    }
}

fn read(path: &str) -> anyhow::Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the logical lines of a file, or of an inline table of the form `{ {line}, {line} }`.
fn lines(argument: &str) -> anyhow::Result<Vec<String>> {
    Ok(match argument.starts_with('{') {
        true => {
            split_list(unbraced(argument)).into_iter().map(|l| unbraced(l).to_owned()).collect()
        }
        false => logical_lines(&read(argument)?),
    })
}

/// Appends the items of the domain list `text` to `items`, replacing each file name with the items
/// in that file.
fn expand(
    text: &str,
    is_negated: bool,
    depth: usize,
    items: &mut Vec<(bool, String)>,
) -> anyhow::Result<()> {
    anyhow::ensure!(depth > 0, "files name each other without end");
    for line in text.lines() {
        for word in split_list(line).into_iter().take_while(|word| !word.starts_with('#')) {
            let item = word.trim_start_matches('!');
            let is_negated = is_negated != ((word.len() - item.len()) % 2 == 1);
            match item.starts_with('/') {
                true => expand(&read(item)?, is_negated, depth - 1, items)?,
                false => items.push((is_negated, item.to_owned())),
            }
        }
    }
    Ok(())
}

/// Returns the keys that an LDAP or SQL table may have, from the `domain` option in its
/// configuration file. That file is often unreadable because it contains a password; the table may
/// then have any key.
fn reach_of_database(path: &str) -> PossibleKeys {
    let lines = lines(path).unwrap_or_default();
    let options = lines.iter().filter_map(|line| line.split_once('='));
    let domains = options.rev().find(|(name, _)| name.trim() == "domain");
    match domains.map(|(_, value)| value).filter(|value| !value.contains([':', '/', '!'])) {
        Some(domains) if !domains.trim().is_empty() => {
            PossibleKeys::of_domains(&split_list(domains))
        }
        _ => PossibleKeys::everything(),
    }
}

/// Reads all entries of a `cdb` file, which `postmap` cannot list. After the header, each record
/// has the length of its key, the length of its value, the key and the value. The first number in
/// the header is the offset at which the records end.
fn cdb_entries(path: &str) -> anyhow::Result<HashMap<String, String>> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {path}"))?;
    let number = |bytes: &mut &[u8]| {
        usize::try_from(u32::from_le_bytes(bytes.split_off(..4)?.try_into().ok()?)).ok()
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end_matches('\0').to_owned();
    let parse = || {
        let mut rest = bytes.get(CDB_HEADER_BYTES..number(&mut bytes.as_slice())?)?;
        let mut entries = HashMap::new();
        while !rest.is_empty() {
            let (key, value) = (number(&mut rest)?, number(&mut rest)?);
            let (key, value) = (text(rest.split_off(..key)?), text(rest.split_off(..value)?));
            entries.entry(key).or_insert(value);
        }
        Some(entries)
    };
    parse().with_context(|| format!("{path} is damaged"))
}
