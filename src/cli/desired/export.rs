//! `mxfleet export`: prints the desired state in a fixed order, so that a version control system
//! shows only what has changed.

use std::fmt::Write as _;

use serde_json::Value;

use super::super::output::write_out;
use super::{call, fields, section};
use crate::interface::admin::client::AdminClient;
use crate::interface::admin::desired::{Begun, DesiredCall, Key, Row, Table};

const HEADER: &str = "# The desired state of a fleet. `mxfleet apply FILE` lets it take effect.";
/// A longer list has a line for each entry.
const LINE_BYTES_MAX: usize = 80;

/// Nothing is printed unless all of it could be read: `apply --prune` of a part would remove the
/// rest.
pub(in crate::cli) fn export(client: &AdminClient) -> anyhow::Result<()> {
    let Begun { draft, is_current, secret_settings } = call(client, DesiredCall::Begin)?;
    let (mut text, mut after) = (HEADER.to_owned(), None);
    loop {
        let rows: Vec<Row> = call(client, DesiredCall::Export { draft, after: after.clone() })?;
        if rows.is_empty() {
            break;
        }
        for row in &rows {
            let key = row.key();
            write_row(&mut text, row, after.is_none_or(|before: Key| before.table != key.table))?;
            after = Some(key);
        }
    }
    call::<()>(client, DesiredCall::End { draft })?;
    write_out(&text)?;
    if !is_current {
        eprintln!("warning: this host is not in contact with the fleet, and may lack changes");
    }
    for name in secret_settings {
        eprintln!(
            "note: the setting {name} is left out, because it contains a key; set it with `mxfleet \
             settings set {name} -`"
        );
    }
    Ok(())
}

fn write_row(text: &mut String, row: &Row, is_first: bool) -> anyhow::Result<()> {
    let (table, name, values) = match row {
        Row::Setting { name, value } => {
            if is_first {
                write!(text, "\n\n[{}]", section(Table::Setting))?;
            }
            return Ok(write!(text, "\n{} = {}", key(name), toml(&value.as_str().into()))?);
        }
        Row::Customer { id, values } => (Table::Customer, id, serde_json::to_value(values)?),
        Row::Domain { name, values, .. } => (Table::Domain, name, serde_json::to_value(values)?),
        Row::Absent(_) => return Ok(()),
    };
    write!(text, "\n\n[{}.{}]", section(table), key(name))?;
    for field in fields(table).iter().filter(|field| !values[field].is_null()) {
        write!(text, "\n{field} = {}", toml(&values[field]))?;
    }
    Ok(())
}

fn key(name: &str) -> String {
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if is_bare { name.to_owned() } else { toml(&name.into()) }
}

/// Strings, numbers and booleans are written in TOML as in JSON.
fn toml(value: &Value) -> String {
    let Value::Array(entries) = value else { return value.to_string() };
    let entries: Vec<String> = entries.iter().map(toml).collect();
    match entries.iter().map(|entry| entry.len() + 2).sum::<usize>() > LINE_BYTES_MAX {
        true => format!("[\n    {},\n]", entries.join(",\n    ")),
        false => format!("[{}]", entries.join(", ")),
    }
}
