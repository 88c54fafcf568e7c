//! Exports a state as rows, which contain only the values that differ from their defaults.

use mxfleet_state::State;
use mxfleet_state::senders::SenderRule;
use mxfleet_state::settings::{SETTINGS, Setting, without_secrets};

use super::super::customers::CustomerValues;
use super::super::domains::{DEFAULTS, DomainValues};
use super::super::own::explicit_value;
use super::{DesiredRow, Key, Table};

/// The most customers or domains on one page of an export.
const ROWS_MAX: usize = 2000;
/// The number of recipients and sender rules after which a page of domains ends.
const ENTRIES_MAX: usize = 50_000;

/// Returns the page of rows that follows the key `after`. All rows of a page are from one table.
pub(super) fn page(state: &State, after: Option<&Key>) -> Vec<DesiredRow> {
    let tables = [Table::Setting, Table::Sender, Table::Customer, Table::Domain].into_iter();
    let mut pages =
        tables.filter(|table| after.is_none_or(|key| key.table <= *table)).map(|table| {
            let after = after.filter(|key| key.table == table).map_or("", |key| &key.name);
            rows(state, table, after)
        });
    pages.find(|rows| !rows.is_empty()).unwrap_or_default()
}

fn rows(state: &State, table: Table, after: &str) -> Vec<DesiredRow> {
    match table {
        Table::Setting => non_default_settings(state)
            .filter(|(setting, value)| setting.name > after && !has_secret(setting, value))
            .map(|(setting, value)| DesiredRow::Setting {
                name: setting.name.into(),
                value: value.into(),
            })
            .collect(),
        Table::Sender => {
            let rules = state.senders().iter().filter(|(pattern, _)| *pattern > after);
            let row = |(pattern, rule): (&str, SenderRule)| DesiredRow::Sender {
                pattern: pattern.to_owned(),
                is_allowed: rule == SenderRule::Allow,
            };
            rules.take(10 * ROWS_MAX).map(row).collect()
        }
        Table::Customer => {
            let customers = state.customers().page(after, ROWS_MAX, |_| true);
            customers
                .map(|row| DesiredRow::Customer {
                    id: row.id.clone(),
                    values: CustomerValues::of(state, row),
                })
                .collect()
        }
        Table::Domain => {
            let (mut rows, mut entries) = (Vec::new(), 0);
            for domain in state.domains().page(after, ROWS_MAX, |_| true) {
                let values = Box::new(DomainValues::with_list(state, domain).unlike(&DEFAULTS));
                let lists = [&values.recipients, &values.second_recipients].map(explicit_value);
                entries += lists.into_iter().flatten().map(Vec::len).sum::<usize>();
                entries += domain.senders.len();
                rows.push(DesiredRow::Domain { name: domain.name.clone(), values, lines: None });
                if entries >= ENTRIES_MAX {
                    break;
                }
            }
            rows
        }
    }
}

pub(super) fn secret_settings(state: &State) -> Vec<String> {
    let secret = non_default_settings(state).filter(|(setting, value)| has_secret(setting, value));
    secret.map(|(setting, _)| setting.name.to_owned()).collect()
}

fn non_default_settings(state: &State) -> impl Iterator<Item = (&'static Setting, &str)> {
    let settings = state.settings();
    let changed = SETTINGS.iter().filter(|setting| settings.is_changed(setting));
    let all = changed.map(|setting| (*setting, settings.text(setting)));
    all.filter(|(setting, value)| !settings.is_default(setting, value))
}

fn has_secret(setting: &Setting, value: &str) -> bool {
    without_secrets(setting.name, value) != value
}
