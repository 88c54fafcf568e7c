//! Formats the result of a Postfix import as a TOML file for `mxfleet apply`. This module does no
//! I/O.

use std::collections::BTreeSet;
use std::fmt::{self, Write as _};

use mxfleet_state::TlsPolicy;
use serde_json::{Value, json};

use super::customers::Customers;
use super::domains::{ImportedDomain, ImportedDomains};
use super::notes::Notes;
use super::recipients::Recipients;
use crate::desired::{toml_key, toml_value};

/// The heading of the parameters that are left out.
pub(super) const UNCONVERTED: &str =
    "these lines are not converted; the guide \"Move from Postfix\" names their commands";

/// The result of a Postfix import: the desired state, and what it lacks.
#[derive(Debug)]
pub(super) struct Conversion {
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) customers: Customers,
    pub(super) rows: ImportedDomains,
    /// The differences in domains, routes and recipients.
    pub(super) notes: Notes,
    /// The names of the parameters that are left out.
    pub(super) unconverted: Vec<String>,
}

impl Conversion {
    pub(super) fn to_toml(&self) -> Result<String, fmt::Error> {
        let mut text = "# Made by `mxfleet import postfix`, for `mxfleet apply`.".to_owned();
        let mut comments = self.notes.full();
        if !self.unconverted.is_empty() {
            comments.extend([String::new(), format!("not exact: {UNCONVERTED}")]);
            comments.extend(self.unconverted.iter().map(|name| format!("  {name}")));
        }
        for line in comments {
            write!(text, "\n{}", format!("# {line}").trim_end())?;
        }
        let settings = self.settings.iter().map(|(name, value)| (*name, json!(value)));
        write_section(&mut text, "settings", settings)?;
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

    fn values(&self, name: &str, row: &ImportedDomain) -> Vec<(&'static str, Value)> {
        let ImportedDomain { hop, recipients, second } = row;
        let tls = (hop.tls != TlsPolicy::Opportunistic).then(|| hop.tls.to_string());
        let recipients = match recipients {
            Recipients::Listed(list) => json!(list),
            // `recipients = false` removes the list of an earlier import.
            Recipients::All => json!(false),
            // Without the option, a list that the operator has uploaded stays.
            Recipients::Unknown => Value::Null,
        };
        vec![
            ("customer", json!(self.customers.of_row.get(name))),
            ("route", json!(hop.route.to_string())),
            ("tls", json!(tls)),
            ("implicit_tls", json!(hop.has_implicit_tls.then_some(true))),
            ("client_certificate", json!(hop.has_client_certificate.then_some(true))),
            ("recipients", recipients),
            ("second_route", json!(second.as_ref().map(|(hop, _)| hop.route.to_string()))),
            ("second_tls", json!(second.as_ref().map(|(hop, _)| hop.tls.to_string()))),
            ("second_recipients", json!(second.as_ref().map(|(_, list)| list))),
        ]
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
