//! Formats the result of a Postfix import as a TOML file for `mxfleet apply`. This module does no
//! I/O.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};

use mxfleet_cluster::SenderRule;
use serde_json::{Value, json};

use super::customers::Customers;
use super::domains::Rows;
use super::notes::Notes;
use super::report;
use super::senders::Rules;
use super::settings::Values;
use super::survey::Row;
use crate::desired::{toml_key, toml_value};

/// The result of a Postfix import: the desired state, and notes on what was not converted exactly.
#[derive(Debug)]
pub(super) struct Conversion {
    pub(super) settings: Values,
    pub(super) senders: Rules,
    pub(super) customers: Customers,
    pub(super) rows: Rows,
    pub(super) notes: Notes,
}

impl Conversion {
    pub(super) fn to_toml(&self) -> Result<String, fmt::Error> {
        let mut text = "# Made by `mxfleet import postfix`, for `mxfleet apply`.".to_owned();
        for line in report::full(&self.notes) {
            write!(text, "\n{}", format!("# {line}").trim_end())?;
        }
        let settings = self.settings.iter().map(|(name, value)| (*name, json!(value)));
        write_section(&mut text, "settings", settings)?;
        let patterns = |wanted| {
            let rules = self.senders.iter().filter(|(_, rule)| **rule == wanted);
            rules.map(|(pattern, _)| pattern.as_str()).collect::<Value>()
        };
        let lists = [("blocked", SenderRule::Block), ("allowed", SenderRule::Allow)];
        write_section(&mut text, "senders", lists.map(|(name, rule)| (name, patterns(rule))))?;
        for (id, customer) in &self.customers.all {
            let contacts = (!customer.contacts.is_empty()).then_some(&customer.contacts);
            let values = [("name", json!(customer.name)), ("contacts", json!(contacts))];
            write_section(&mut text, &format!("customers.{}", toml_key(id)), values)?;
        }
        let overlapping = self.overlapping();
        for (name, row) in &self.rows {
            let mut values = self.values(name, row);
            values.push(("allow_overlap", json!(overlapping.contains(name).then_some(true))));
            write_section(&mut text, &format!("domains.{}", toml_key(name)), values)?;
        }
        Ok(text)
    }

    /// Returns the names that need `allow_overlap`: each name below a wildcard of another customer,
    /// and that wildcard.
    fn overlapping(&self) -> BTreeSet<&String> {
        let (customers, mut names) = (&self.customers.of_row, BTreeSet::new());
        for (name, customer) in customers {
            let wildcards = name
                .match_indices('.')
                .filter_map(|(at, _)| customers.get_key_value(&format!("*{}", name.get(at..)?)));
            names.extend(
                wildcards
                    .filter(|(_, of)| *of != customer)
                    .flat_map(|(wildcard, _)| [name, wildcard]),
            );
        }
        names
    }

    fn values(&self, name: &str, row: &Row) -> Vec<(&'static str, Value)> {
        let Row { way, recipients, has_callouts } = row;
        let mut values = vec![("customer", json!(self.customers.of_row.get(name)))];
        let target = way.alias_of.as_ref().and_then(|target| self.rows.get(target));
        if way.alias_of.is_some() {
            values.push(("alias_of", json!(way.alias_of)));
        } else {
            values.push(("route", json!(way.hop.route.to_string())));
            values.extend(way.hop.options.clone());
            values.push(("verify", json!(has_callouts.then_some("callout"))));
        }
        // `recipients = false` removes the list of an earlier import. An alias without a list uses
        // the list of its target.
        let list = match recipients {
            Some(list) => json!(list),
            None if target.is_some_and(|target| target.recipients.is_some()) => json!(["*"]),
            // Postfix's recipient table could not be listed, so the option is omitted to keep any
            // list that the operator has uploaded.
            None if *has_callouts => Value::Null,
            None => json!(false),
        };
        values.push(("recipients", list));
        values
    }
}

/// Appends the TOML table `name` to `text`, omitting null values.
fn write_section<'a>(
    text: &mut String,
    name: &str,
    values: impl IntoIterator<Item = (&'a str, Value)>,
) -> fmt::Result {
    write!(text, "\n\n[{name}]")?;
    let mut values = values.into_iter().filter(|(_, value)| !value.is_null());
    values
        .try_for_each(|(name, value)| write!(text, "\n{} = {}", toml_key(name), toml_value(&value)))
}
