//! Parses the TOML file of `apply` into rows. This module reports all errors of syntax and type
//! with their line numbers; the node validates the values.

use std::collections::HashSet;
use std::path::Path;

use mxfleet_admin::desired::{DesiredRow, Key, Table, canonical_key};
use mxfleet_admin::domains::DomainValues;
use mxfleet_base::config::suggest_option;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use toml_edit::{Item, TableLike};

use super::super::input;
use super::super::output::error_text;
use super::pieces::parse_in_pieces;
use super::{SENDER_LISTS, fields, section};

const TABLES: [Table; 4] = [Table::Setting, Table::Sender, Table::Customer, Table::Domain];
const RECIPIENTS: &str = "recipients";
const RECIPIENTS_FILE: &str = "recipients_file";

/// A row of the desired state, with its location in the file.
pub(super) struct LocatedRow {
    pub(super) row: DesiredRow,
    /// The line number of the row's name, starting at 1; 0 for a row that is not in the file.
    pub(super) line: usize,
    /// The name and line number of each field of the row.
    pub(super) fields: Vec<(String, usize)>,
}

/// Why a file, or a row of it, is refused.
#[derive(Debug, Serialize)]
pub(super) struct Refusal {
    /// The line number of the error, starting at 1; 0 if no particular line is at fault.
    pub(super) line: usize,
    pub(super) text: String,
    /// The row that `--keep-going` can skip to avoid this error; `None` if the error cannot be tied
    /// to a row.
    #[serde(flatten)]
    pub(super) row: Option<Key>,
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.line {
            0 => f.write_str(&self.text),
            line => write!(f, "line {line}: {}", self.text),
        }
    }
}

/// A parsed `apply` file: its rows, in an order in which they can be applied, and its errors. A
/// field with an error is left out of its row.
#[derive(Default)]
pub(super) struct ParsedFile {
    pub(super) rows: Vec<LocatedRow>,
    pub(super) problems: Vec<Refusal>,
    /// Whether the file has a `[senders]` section. Without one, the fleet's sender rules are left
    /// unchanged.
    pub(super) has_senders: bool,
}

struct Reader<'a> {
    /// The folder against which `recipients_file` paths are resolved. If `None`, no other file may
    /// be read.
    folder: Option<&'a Path>,
    line_ends: Vec<usize>,
    /// The byte offset in the file of the piece that is being parsed.
    offset: usize,
    /// The sections that have been seen so far. The TOML parser detects a repeated section only
    /// within one piece of the file.
    sections: HashSet<(Table, String)>,
    read: ParsedFile,
}

pub(super) fn read(text: &str, folder: Option<&Path>) -> ParsedFile {
    let line_ends = memchr::memchr_iter(b'\n', text.as_bytes()).collect();
    let (sections, read) = Default::default();
    let mut reader = Reader { folder, line_ends, offset: 0, sections, read };
    for (offset, piece) in parse_in_pieces(text) {
        reader.offset = offset;
        match piece {
            Ok(document) => reader.document(document.as_table()),
            Err(error) => {
                // Discard the rows of earlier pieces, because they may depend on rows that cannot
                // be parsed.
                reader.read = ParsedFile::default();
                let line = reader.line(error.span());
                reader.problem(line, format!("not valid TOML: {}", error.message()));
            }
        }
    }
    reader.read.rows.sort_by_cached_key(|placed| placed.row.key().table);
    reader.read
}

impl Reader<'_> {
    fn line(&self, span: Option<std::ops::Range<usize>>) -> usize {
        span.map_or(0, |span| {
            1 + self.line_ends.partition_point(|end| *end < self.offset + span.start)
        })
    }

    fn problem(&mut self, line: usize, text: String) {
        self.read.problems.push(Refusal { line, text, row: None });
    }

    /// Returns the keys of a TOML table, each with its line number and value.
    fn entries<'t>(&self, table: &'t dyn TableLike) -> Vec<(&'t str, usize, &'t Item)> {
        let line = |name: &str| self.line(table.key(name).and_then(toml_edit::Key::span));
        table.iter().map(|(name, item)| (name, line(name), item)).collect()
    }

    fn document(&mut self, root: &dyn TableLike) {
        for (name, line, item) in self.entries(root) {
            let known = TABLES.into_iter().find(|table| section(*table) == name);
            match (known, item.as_table_like()) {
                (Some(Table::Setting), Some(table)) => self.settings("", table),
                (Some(Table::Sender), Some(table)) => self.senders(table),
                (Some(kind), Some(table)) => self.rows(kind, table),
                (Some(_), None) => self.problem(line, format!("{name} must be a section [{name}]")),
                (None, _) => {
                    let hint = suggest_option(name, &TABLES.map(section));
                    self.problem(line, format!("there is no section {name}; {hint}"));
                }
            }
        }
    }

    /// Reads the `[settings]` section. TOML parses an unquoted name with dots as nested tables, so
    /// these are joined again with `prefix`.
    fn settings(&mut self, prefix: &str, table: &dyn TableLike) {
        for (name, line, item) in self.entries(table) {
            let name = format!("{prefix}{name}");
            let value = match (item.as_table_like(), toml_to_json(item)) {
                (Some(table), _) => {
                    self.settings(&format!("{name}."), table);
                    continue;
                }
                (None, Some(Value::String(text))) => text,
                (None, Some(Value::Number(number))) => number.to_string(),
                (None, _) => {
                    self.problem(line, format!("the value of {name} must be a string in quotes"));
                    continue;
                }
            };
            let row = DesiredRow::Setting { name, value };
            self.read.rows.push(LocatedRow { row, line, fields: Vec::new() });
        }
    }

    fn senders(&mut self, table: &dyn TableLike) {
        self.read.has_senders = true;
        for (name, line, item) in self.entries(table) {
            let list = SENDER_LISTS.into_iter().find(|(known, _)| *known == name);
            let entries = item.as_array().filter(|all| all.iter().all(toml_edit::Value::is_str));
            let (Some((_, is_allowed)), Some(entries)) = (list, entries) else {
                self.problem(line, "senders has two lists of strings: allowed and blocked".into());
                continue;
            };
            for entry in entries {
                let pattern = entry.as_str().unwrap_or_default().to_owned();
                let (row, line) =
                    (DesiredRow::Sender { pattern, is_allowed }, self.line(entry.span()));
                self.read.rows.push(LocatedRow { row, line, fields: Vec::new() });
            }
        }
    }

    fn rows(&mut self, kind: Table, table: &dyn TableLike) {
        for (name, line, item) in self.entries(table) {
            let section = section(kind);
            match item.as_table_like() {
                _ if !self.sections.insert((kind, name.to_owned())) => {
                    self.problem(line, format!("the section [{section}.\"{name}\"] is repeated"));
                }
                None => self.problem(line, format!("this must be a section [{section}.\"NAME\"]")),
                Some(row) if row.iter().any(|(_, item)| item.is_table_like()) => {
                    let example = format!("[{section}.\"{name}.example\"]");
                    self.problem(line, format!("a name with dots needs quotes, as in {example}"));
                }
                Some(row) => self.row(kind, name.to_owned(), line, row),
            }
        }
    }

    fn row(&mut self, kind: Table, name: String, line: usize, table: &dyn TableLike) {
        let (mut values, mut places, mut lines) = (Map::new(), Vec::new(), None);
        let earlier = self.read.problems.len();
        for (field, line, item) in self.entries(table) {
            let value = match (kind, field, toml_to_json(item)) {
                (Table::Domain, RECIPIENTS_FILE, _) => {
                    match self.read_recipients_file(item, table.contains_key(RECIPIENTS)) {
                        Ok(found) => lines = Some(found),
                        Err(why) => self.problem(line, format!("{name}: {field}: {why}")),
                    }
                    places.push((RECIPIENTS.to_owned(), line));
                    continue;
                }
                // TOML has no `null`, so `recipients = false` means that the domain has no
                // recipient list.
                (Table::Domain, RECIPIENTS, Some(Value::Bool(false))) => Ok(Value::Null),
                (_, _, _) if !fields(kind).contains(&field) => Err(format!(
                    "there is no option {field}; {}",
                    suggest_option(field, fields(kind))
                )),
                (_, _, value) => {
                    value.ok_or_else(|| format!("{field} cannot be a {}", item.type_name()))
                }
            };
            match value {
                Ok(value) => {
                    values.insert(field.to_owned(), value);
                    places.push((field.to_owned(), line));
                }
                Err(why) => self.problem(line, format!("{name}: {why}")),
            }
        }
        let row = match kind {
            Table::Domain => {
                let values =
                    Box::<DomainValues>::new(self.deserialize_fields(&name, values, &places));
                DesiredRow::Domain { name, values, lines }
            }
            _ => DesiredRow::Customer {
                values: self.deserialize_fields(&name, values, &places),
                id: name,
            },
        };
        for problem in self.read.problems.iter_mut().skip(earlier) {
            problem.row = Some(canonical_key(&row));
        }
        self.read.rows.push(LocatedRow { row, line, fields: places });
    }

    /// Deserializes the fields of a row. A field of the wrong type is reported as a problem and
    /// left out.
    fn deserialize_fields<T: DeserializeOwned + Default>(
        &mut self,
        name: &str,
        mut values: Map<String, Value>,
        places: &[(String, usize)],
    ) -> T {
        if let Ok(typed) = T::deserialize(&values) {
            return typed;
        }
        for (field, line) in places {
            let Some(value) = values.get(field) else { continue };
            if let Err(error) = T::deserialize(&Map::from_iter([(field.clone(), value.clone())])) {
                let why = error.to_string().replace("u32", "a number").replace("u64", "a number");
                self.problem(
                    *line,
                    format!("{name}: {field}: {}", why.replace("sequence", "list")),
                );
                values.remove(field);
            }
        }
        // This should succeed, because each remaining field has been deserialized on its own.
        T::deserialize(&values).unwrap_or_default()
    }

    fn read_recipients_file(&self, item: &Item, has_list: bool) -> Result<Vec<String>, String> {
        if has_list {
            return Err(format!("a domain has either this or {RECIPIENTS}"));
        }
        let name = item.as_str().ok_or("the name of a file is a string in quotes")?;
        let folder = self.folder.ok_or("--restricted reads no other file")?;
        let text = input::read(&folder.join(name)).map_err(|error| error_text(&error))?;
        Ok(text.lines().map(str::to_owned).collect())
    }
}

fn toml_to_json(item: &Item) -> Option<Value> {
    fn convert(value: &toml_edit::Value) -> Option<Value> {
        match value {
            toml_edit::Value::String(text) => Some(text.value().as_str().into()),
            toml_edit::Value::Integer(number) => Some((*number.value()).into()),
            toml_edit::Value::Float(number) => {
                serde_json::Number::from_f64(*number.value()).map(Value::Number)
            }
            toml_edit::Value::Boolean(is_true) => Some((*is_true.value()).into()),
            toml_edit::Value::Array(entries) => entries.iter().map(convert).collect(),
            toml_edit::Value::Datetime(_) | toml_edit::Value::InlineTable(_) => None,
        }
    }
    convert(item.as_value()?)
}
