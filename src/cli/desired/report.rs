//! Formats the differences that `apply` finds, as text and as JSON.

use std::collections::{BTreeMap, HashSet};
use std::fmt::Write as _;

use mxfleet_admin::desired::{Difference, Key, Table};
use mxfleet_admin::protocol::serialized_name;
use serde::Serialize;
use serde_json::Value;

use super::fields;

/// The maximum number of entries of a list that are printed. The remaining entries are counted.
const ENTRIES_SHOWN: usize = 10;

/// The change that `apply` makes to a row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    Add,
    Change,
    Remove,
}

/// A row that differs from the fleet's state. The difference is stored as rendered text, in which a
/// list takes a quarter of the memory.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) action: Action,
    pub(super) table: Table,
    /// Whether the change deletes the row or any of its sender rules.
    pub(super) deletes: bool,
    /// The difference as text: one line for the row, and one for each changed field.
    pub(super) text: String,
    pub(super) json: Box<str>,
}

impl Item {
    pub(super) fn new(key: Key, difference: Difference) -> serde_json::Result<Self> {
        let details = Details::new(key, difference);
        let (deletes, text, json) =
            (details.deletes(), details.text(), serde_json::to_string(&details)?);
        Ok(Self { action: details.action, table: details.table, deletes, text, json: json.into() })
    }
}

impl Serialize for Item {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value: Value = serde_json::from_str(&self.json).map_err(serde::ser::Error::custom)?;
        value.serialize(serializer)
    }
}

/// The field-by-field difference between a row in the file and in the fleet's state.
#[derive(Debug, Serialize)]
struct Details {
    action: Action,
    table: Table,
    name: String,
    fields: BTreeMap<&'static str, Change>,
}

/// The change of one field: its old and new value, or the entries that a list gains and loses.
#[derive(Debug, Serialize)]
#[serde(untagged)]
enum Change {
    Value { from: Value, to: Value },
    List { added: Vec<Value>, removed: Vec<Value> },
}

impl Details {
    fn new(Key { table, name }: Key, Difference { before, after, .. }: Difference) -> Self {
        let action = match (&before, &after) {
            (None, _) => Action::Add,
            (Some(_), Some(_)) => Action::Change,
            (Some(_), None) => Action::Remove,
        };
        let (mut before, mut after) = (before.unwrap_or_default(), after.unwrap_or_default());
        let changes = fields(table).iter().filter_map(|field| {
            let to = after.remove(*field)?;
            let is_empty = table == Table::Customer && to.as_array().is_some_and(Vec::is_empty);
            let from = before.remove(*field).unwrap_or_default();
            (action != Action::Add || !is_empty).then(|| (*field, Change::new(from, to)))
        });
        Self { action, table, name, fields: changes.collect() }
    }

    fn deletes(&self) -> bool {
        let loses = |(field, change): (&&str, &Change)| {
            field.ends_with("_senders")
                && matches!(change, Change::List { removed, .. } if !removed.is_empty())
        };
        self.action == Action::Remove || self.fields.iter().any(loses)
    }

    fn text(&self) -> String {
        let sign = match self.action {
            Action::Add => '+',
            Action::Change => '~',
            Action::Remove => '-',
        };
        let mut text = format!("{sign} {} {}", serialized_name(self.table), self.name);
        for field in fields(self.table) {
            let change = match self.fields.get(field) {
                None => continue,
                Some(Change::Value { to, .. }) if self.action == Action::Add => {
                    display_value(field, to)
                }
                Some(Change::Value { from, to }) => {
                    format!("{} -> {}", display_value(field, from), display_value(field, to))
                }
                Some(Change::List { added, removed }) => {
                    let parts = [("add", added), ("remove", removed)];
                    let parts = parts.iter().filter(|(_, entries)| !entries.is_empty());
                    let parts =
                        parts.map(|(verb, entries)| format!("{verb} {}", display_list(entries)));
                    parts.collect::<Vec<_>>().join("; ")
                }
            };
            // Writing to a string does not fail.
            _ = match *field {
                "value" => write!(text, ": {change}"),
                field => write!(text, "\n    {field}: {change}"),
            };
        }
        text
    }
}

impl Change {
    fn new(from: Value, to: Value) -> Self {
        let (Value::Array(old), Value::Array(new)) = (&from, &to) else {
            return Self::Value { from, to };
        };
        let only_in = |these: &[Value], others: &[Value]| -> Vec<Value> {
            let others: HashSet<&Value> = others.iter().collect();
            these.iter().filter(|entry| !others.contains(entry)).cloned().collect()
        };
        let (added, removed) = (only_in(new, old), only_in(old, new));
        match added.is_empty() && removed.is_empty() {
            true => Self::Value { from, to }, // only the order differs
            false => Self::List { added, removed },
        }
    }
}

fn display_value(field: &str, value: &Value) -> String {
    match value {
        Value::Null if field == "recipients" => "(no list)".to_owned(),
        Value::Null if matches!(field, "route" | "alias_of") => "(none)".to_owned(),
        Value::Null => "(default)".to_owned(),
        Value::String(text) if text.is_empty() => "(empty)".to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(entries) if entries.is_empty() => "(empty)".to_owned(),
        Value::Array(entries) => display_list(entries),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

fn display_list(entries: &[Value]) -> String {
    let first: Vec<&str> = entries.iter().take(ENTRIES_SHOWN).filter_map(Value::as_str).collect();
    match entries.len() - first.len() {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Formats a summary such as `2 to add, 1 to change, 0 to remove`, with `words` as the three
/// labels.
pub(super) fn counts(items: &[Item], words: [&str; 3]) -> String {
    let actions = [Action::Add, Action::Change, Action::Remove].into_iter().zip(words);
    let count = |action| items.iter().filter(|item| item.action == action).count();
    actions.map(|(action, word)| format!("{} {word}", count(action))).collect::<Vec<_>>().join(", ")
}
