//! Decides which rows a source of `apply` may change, and restores the rows that it has pruned.
//! This module does no I/O.

use mxfleet_state::domains::{Claim, Domain, DomainOptions, second_route_name};
use mxfleet_state::sources::{SourceCommand, SourceRow};
use mxfleet_state::{Command, State};

use super::{Key, Mode, Table};
use crate::customers::{self, CustomerValues};
use crate::domains::{DEFAULTS, DomainArgs, DomainValues};
use crate::own::{Own, explicit_value};
use crate::steps::{FieldError, Plan, Step, WHOLE_ROW, dry_run_steps};
use crate::{Answer, domain_name};

impl Key {
    /// Returns the key under which this row's source is recorded, or `None` for tables whose rows
    /// have no source.
    pub(super) fn source_row(&self) -> Option<SourceRow> {
        match self.table {
            Table::Customer => Some(SourceRow::Customer(self.name.clone())),
            Table::Domain => Some(SourceRow::Domain(self.name.clone())),
            Table::Setting | Table::Sender => None,
        }
    }
}

impl Mode {
    /// Returns whether `row` belongs to this run's source. A run without a source owns all rows
    /// without one.
    pub(super) fn owns(&self, state: &State, row: Option<&SourceRow>) -> bool {
        row.and_then(|row| state.sources().source_of(row)) == self.source.as_deref()
    }

    /// Returns the actor of this run for the audit log, where `caller` is the user of the admin
    /// socket of `host`. A person's run is not the same actor as the key of that source, which
    /// could otherwise push the person's records out of the log.
    pub(super) fn actor(&self, host: &str, caller: &str) -> String {
        match &self.source {
            Some(source) if self.restricted => format!("source {source} at {host}"),
            Some(source) => format!("source {source}, run by {caller}"),
            None => caller.to_owned(),
        }
    }

    /// Returns the step that takes a row over from another source, if the run may and must do so.
    ///
    /// # Errors
    /// Fails if a source names a domain that is not its own. Other rows of other sources are
    /// refused only if they change, so that an export can be applied and sources can share a
    /// customer that was added by hand.
    pub(super) fn adoption(&self, state: &State, key: &Key) -> Answer<Option<Step>> {
        let Some(row) = key.source_row() else { return Ok(None) };
        match state.check_source(&row, self.source.as_deref()) {
            Err(_) if self.adopt => Ok(Some(Step::new(WHOLE_ROW, SourceCommand::Adopt(row)))),
            Err(conflict) if key.table == Table::Domain && self.source.is_some() => {
                Err(conflict.into())
            }
            Ok(()) | Err(_) => Ok(None),
        }
    }

    /// Applies the steps of one row to a copy of the state, as this run would.
    pub(super) fn dry_run(&self, copy: &mut State, steps: &[Step]) -> Vec<FieldError> {
        dry_run_steps(copy, steps, |edits| Command::Apply { source: self.source.clone(), edits })
    }
}

/// Returns the claim with which `apply` gives a domain to a customer.
pub(super) fn claim(values: &DomainValues) -> Claim {
    if values.allow_overlap == Own::given(true) { Claim::Override } else { Claim::Admin }
}

/// Returns the customer that `values` name for a domain, or else the customer of its alias target.
pub(super) fn customer_of<'a>(state: &'a State, values: &'a DomainValues) -> Option<&'a String> {
    let target = || state.domains().get(&domain_name(explicit_value(&values.alias_of)?).ok()?);
    explicit_value(&values.customer).or_else(|| Some(&target()?.customer))
}

/// Plans the steps for a customer that the fleet lacks. A customer that this source has recently
/// pruned is restored, unless a different name or entirely new contacts show that the ID is being
/// reused.
pub(super) fn plan_missing(state: &State, id: &str, values: &CustomerValues, mode: &Mode) -> Plan {
    let is_same = state.sources().removed_customer(id).is_some_and(|old| {
        let is_known = |new: &String| old.contacts.iter().any(|it| it.eq_ignore_ascii_case(new));
        state.sources().removed_by(&SourceRow::Customer(id.to_owned())) == mode.source.as_deref()
            && values.name.as_ref().is_none_or(|name| *name == old.name)
            && values
                .contacts
                .as_ref()
                .is_none_or(|new| *new == old.contacts || new.iter().any(is_known))
    });
    if !is_same {
        return customers::plan_new(state, id, values);
    }
    let (mut steps, mut restored) =
        (vec![Step::new(WHOLE_ROW, SourceCommand::Restore(id.to_owned()))], state.clone());
    mode.dry_run(&mut restored, &steps);
    steps.extend(customers::plan_change(&restored, id, values)?);
    Ok(steps)
}

/// Fills in the former values that the file lacks, if a domain returns to the owner that `apply`
/// took it from. That includes an admin's consent to an overlap, which ends with the tombstone.
pub(super) fn restore_values(state: &State, args: &mut DomainArgs) {
    let Some(old) = state.sources().removed_domain(&args.name) else { return };
    let owner = customer_of(state, &args.values).map(|id| state.customers().owner(id));
    let is_back = |row: &Domain| row.owner == old.owner;
    if owner != Some(old.owner) || state.domains().get(&args.name).is_some_and(is_back) {
        return;
    }
    let mut former = DomainValues::of(old).unlike(&DEFAULTS);
    if args.values.route.is_some() || args.values.alias_of.is_some() {
        (former.route, former.alias_of) = (None, None);
    }
    let list = |route: &str| {
        let list = state.sources().removed_list(route)?;
        Own::given(Vec::from_iter(list.iter().map(str::to_owned)))
    };
    former.recipients = list(&old.name).filter(|_| args.list.entries.is_none());
    let is_none =
        |Own(text): &Own<String>| text.as_ref().is_none_or(|it| it == DomainOptions::DEFAULT);
    if args.values.second_route.as_ref().is_some_and(is_none)
        || explicit_value(&args.values.alias_of).is_some()
    {
        (former.second_route, former.second_tls) = (None, None);
    } else {
        former.second_recipients = list(&second_route_name(&old.name));
    }
    if matches!(old.claim, Claim::Override | Claim::TxtRecord) {
        former.allow_overlap = Own::given(true);
    }
    args.values = std::mem::take(&mut args.values).or(former);
}
