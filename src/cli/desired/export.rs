//! `mxfleet export`: prints the desired state in a fixed order, so that a version control system
//! shows only what has changed.

use std::fmt::Write as _;

use mxfleet_admin::client::AdminClient;
use mxfleet_admin::desired::{Begun, DesiredCall, DesiredRow, Key, Table};
use serde::Serialize;
use serde_json::Value;

use super::super::output::write_out;
use super::{SENDER_LISTS, call, fields, section};

const HEADER: &str = "# The desired state of a fleet. `mxfleet apply FILE` lets it take effect.";
/// The maximum length of a list on one line. A longer list is written with one entry per line.
const LINE_BYTES_MAX: usize = 80;

/// Prints the fleet's desired state as TOML. Nothing is printed unless the whole state could be
/// read, because `apply --prune` with a partial export would remove the rest.
pub(crate) fn export(client: &AdminClient) -> anyhow::Result<()> {
    let Begun { draft, is_current, secret_settings } = call(client, DesiredCall::Begin)?;
    let mut rows: Vec<DesiredRow> = Vec::new();
    loop {
        let after = rows.last().map(DesiredRow::key);
        let page: Vec<DesiredRow> = call(client, DesiredCall::Export { draft, after })?;
        if page.is_empty() {
            break;
        }
        rows.extend(page);
    }
    call::<Vec<(Key, String)>>(client, DesiredCall::End { draft })?;
    write_out(&text(&rows)?)?;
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

fn text(rows: &[DesiredRow]) -> anyhow::Result<String> {
    let (mut settings, mut senders, mut sections) = (String::new(), Vec::new(), String::new());
    for row in rows {
        match row {
            DesiredRow::Setting { name, value } => {
                write!(settings, "\n{} = {}", toml_key(name), toml_value(&value.as_str().into()))?;
            }
            DesiredRow::Sender { pattern, is_allowed } => {
                senders.push((pattern.as_str(), *is_allowed))
            }
            DesiredRow::Customer { id, values } => {
                write_row(&mut sections, Table::Customer, id, values)?
            }
            DesiredRow::Domain { name, values, .. } => {
                write_row(&mut sections, Table::Domain, name, values)?
            }
            DesiredRow::Absent(_) | DesiredRow::Skipped(_) => {}
        }
    }
    let mut text = HEADER.to_owned();
    if !settings.is_empty() {
        write!(text, "\n\n[{}]{settings}", section(Table::Setting))?;
    }
    if !senders.is_empty() {
        write!(text, "\n\n[{}]", section(Table::Sender))?;
        for (name, wanted) in SENDER_LISTS {
            let list = senders.iter().filter(|(_, is_allowed)| *is_allowed == wanted);
            write!(
                text,
                "\n{name} = {}",
                toml_value(&list.map(|(pattern, _)| *pattern).collect())
            )?;
        }
    }
    Ok(text + &sections)
}

fn write_row(
    text: &mut String,
    table: Table,
    name: &str,
    values: &impl Serialize,
) -> anyhow::Result<()> {
    let values = serde_json::to_value(values)?;
    write!(text, "\n\n[{}.{}]", section(table), toml_key(name))?;
    for field in fields(table).iter().filter(|field| !values[field].is_null()) {
        write!(text, "\n{field} = {}", toml_value(&values[field]))?;
    }
    Ok(())
}

/// Formats `name` as a TOML key, with quotes if necessary.
pub(crate) fn toml_key(name: &str) -> String {
    let is_bare = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    if is_bare { name.to_owned() } else { toml_value(&name.into()) }
}

/// Formats a JSON value as TOML. Strings, numbers and booleans have the same syntax in both.
pub(crate) fn toml_value(value: &Value) -> String {
    let Value::Array(entries) = value else { return value.to_string() };
    let entries: Vec<String> = entries.iter().map(toml_value).collect();
    match entries.iter().map(|entry| entry.len() + 2).sum::<usize>() > LINE_BYTES_MAX {
        true => format!("[\n    {},\n]", entries.join(",\n    ")),
        false => format!("[{}]", entries.join(", ")),
    }
}
