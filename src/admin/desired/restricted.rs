//! The rights of `apply --restricted`, which a hosting panel's key runs. This module does no I/O.
//!
//! The rights are a list of what is allowed, so that a new option of a customer or domain is closed
//! by default.

use mxfleet_state::State;
use mxfleet_state::sources::SourceRow;
use mxfleet_util::UnixTime;

use super::sources::customer_of;
use super::{DesiredRow, Key, Table, fields};
use crate::domains::DomainValues;
use crate::own::explicit_value;
use crate::protocol::ApiError;
use crate::{Answer, domain_name};

/// The fields of a customer that a restricted source may set.
const CUSTOMER_FIELDS: [&str; 2] = ["name", "contacts"];
/// The fields of a domain that a restricted source may set. The route comes from `--route`.
const DOMAIN_FIELDS: [&str; 3] = ["customer", "alias_of", "recipients"];

/// A restricted source, and the state in which its rights are checked.
pub(super) struct Rights<'a> {
    pub(super) source: Option<&'a str>,
    pub(super) state: &'a State,
    pub(super) now: UnixTime,
}

impl Rights<'_> {
    /// Fails unless the source may apply `row`, whose canonical key is `key`. That an existing row
    /// is the source's own is checked for every run of `apply`, and so not here.
    pub(super) fn check(&self, row: &DesiredRow, key: &Key) -> Answer<()> {
        match (row, key.table) {
            (DesiredRow::Customer { id, values }, _) => {
                let given = fields(values).into_iter().filter(|(_, value)| !value.is_null());
                check_fields(given.map(|(field, _)| field), &CUSTOMER_FIELDS)?;
                self.check_id(id)
            }
            (DesiredRow::Domain { values, .. }, _) => {
                check_fields(fields(values).into_iter().map(|(field, _)| field), &DOMAIN_FIELDS)?;
                self.check_domain(&domain_name(&key.name)?, values)
            }
            (DesiredRow::Absent(_), Table::Domain) => {
                self.check_domain(&key.name, &DomainValues::default())
            }
            (DesiredRow::Absent(_), Table::Customer) | (DesiredRow::Skipped(_), _) => Ok(()),
            (DesiredRow::Absent(_), Table::Setting | Table::Sender)
            | (DesiredRow::Setting { .. } | DesiredRow::Sender { .. }, _) => {
                Err(refusal(&format!("{}; a file has only customers and domains", key.name)))
            }
        }
    }

    /// Fails if somebody else has pruned the customer `id`, and can still restore it.
    fn check_id(&self, id: &str) -> Answer<()> {
        let sources = self.state.sources();
        let is_reserved = self.state.customers().get(id).is_none()
            && sources.removed_customer(id).is_some()
            && sources.removed_by(&SourceRow::Customer(id.to_owned())) != self.source;
        if is_reserved {
            return Err(refusal("an ID that another source has pruned this week"));
        }
        Ok(())
    }

    /// Fails unless the old and the new customer of a domain and the target of its alias are the
    /// source's own, and a new name is free.
    fn check_domain(&self, name: &str, values: &DomainValues) -> Answer<()> {
        let state = self.state;
        let is_foreign = |row: SourceRow| state.check_source(&row, self.source).is_err();
        let present = state.domains().get(name);
        let customers =
            customer_of(state, values).into_iter().chain(present.map(|it| &it.customer));
        if customers.cloned().map(SourceRow::Customer).any(is_foreign) {
            return Err(refusal("a domain of a customer that this source has not added"));
        }
        let target = explicit_value(&values.alias_of).and_then(|text| domain_name(text).ok());
        if target.map(SourceRow::Domain).is_some_and(is_foreign) {
            return Err(refusal("an alias of a domain that this source has not added"));
        }
        match present {
            Some(_) => Ok(()),
            None => self.check_new_name(name),
        }
    }

    /// Fails if `name` would get the mail of a domain that somebody else has recently removed. Its
    /// MX records may still point here, and an admin may have taken it from this very source.
    fn check_new_name(&self, name: &str) -> Answer<()> {
        let sources = self.state.sources();
        let is_own = |name: &str| {
            let row = SourceRow::Domain(name.to_owned());
            sources.source_of(&row).or(sources.removed_by(&row)) == self.source
        };
        let mut given_up = self.state.domains().given_up(name, self.now);
        let Some((other, _)) = given_up.find(|(other, _)| !is_own(other)) else { return Ok(()) };
        Err(refusal(&format!(
            "this name, because an admin or another source has removed {other} within the last 90 \
             days; an admin can apply the row without --restricted"
        )))
    }
}

fn check_fields(given: impl Iterator<Item = String>, allowed: &[&str]) -> Answer<()> {
    let forbidden: Vec<_> = given.filter(|field| !allowed.contains(&field.as_str())).collect();
    if forbidden.is_empty() {
        return Ok(());
    }
    Err(refusal(&format!("{}, only {}", forbidden.join(", "), allowed.join(", "))))
}

fn refusal(what: &str) -> ApiError {
    ApiError::forbidden(format!("--restricted does not allow {what}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;
    use crate::customers::CustomerValues;
    use crate::domains::DEFAULTS;

    /// Returns whether `row` is refused for its `field`.
    fn is_refused(row: &DesiredRow, field: &str) -> bool {
        let state = &State::default();
        let rights = Rights { source: Some("panel"), state, now: UnixTime::EPOCH };
        let Err(refusal) = rights.check(row, &row.key()) else { return false };
        assert!(refusal.error.contains(&format!("does not allow {field}, ")), "{refusal}");
        true
    }

    #[test]
    fn of_all_fields_of_a_domain_only_three_are_allowed_even_with_default_values() {
        let defaults = fields(&*DEFAULTS);
        let row = |field: &str, value: &Value| {
            let values = from_value(json!({ field: value })).unwrap();
            DesiredRow::Domain { name: "acme.test".into(), values, lines: None }
        };
        let is_allowed = |field: &&str| {
            [&defaults[*field], &Value::Null].iter().any(|it| !is_refused(&row(field, it), field))
        };
        let allowed: Vec<_> = DomainValues::FIELDS.iter().copied().filter(is_allowed).collect();
        assert_eq!(allowed, ["customer", "alias_of", "recipients"]);
    }

    #[test]
    fn of_all_fields_of_a_customer_only_two_are_allowed() {
        let all = json!({ "name": "Acme", "contacts": [], "status": "active", "names": [], "report": "daily" });
        let is_allowed = |field: &&str| {
            let values = from_value(json!({ *field: all[field] })).unwrap();
            !is_refused(&DesiredRow::Customer { id: "acme".into(), values }, field)
        };
        let allowed: Vec<_> = CustomerValues::FIELDS.iter().copied().filter(is_allowed).collect();
        assert_eq!(allowed, ["name", "contacts"]);
    }
}
