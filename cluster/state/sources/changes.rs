//! Follows each change of a customer or domain, and updates its source, its tombstone and the
//! budget.

use super::{Author, Mark, SourceCommand, SourceRow, Sources, Tombstone};
use crate::domains::second_route_name;
use crate::settings::source::BUDGET_MIB;
use crate::{CommandError, CommandResult, State};

impl State {
    /// Checks that a customer or domain belongs to `source`, if it exists. A run of `apply` without
    /// a source has all rows without one.
    ///
    /// # Errors
    ///
    /// Fails with a message that names the row's source.
    pub fn check_source(&self, row: &SourceRow, source: Option<&str>) -> Result<(), CommandError> {
        let origin = match self.sources.source_of(row) {
            present if present == source || row.owner(self).is_none() => return Ok(()),
            Some(present) => format!("belongs to the source {present}"),
            None => "has no source".to_owned(),
        };
        Err(CommandError::conflict(format!("conflict: it {origin}; --adopt takes it over")))
    }
}

/// Makes `changes` on behalf of `apply` with `source`, all of them or none.
pub(crate) fn on_behalf_of(
    state: &mut State,
    source: Option<&str>,
    changes: impl FnOnce(&mut State) -> CommandResult,
) -> CommandResult {
    source.map(SourceCommand::check_name).transpose()?;
    state.all_or_nothing(|state| {
        state.sources.author = Author::Apply(source.map(str::to_owned));
        let outcome = changes(state);
        state.sources.author = Author::Person;
        outcome
    })
}

/// Makes a `change` of a customer or domain, and updates the table of sources. `is_removal` is
/// whether the change removes the row.
pub(crate) fn track(
    state: &mut State,
    row: &SourceRow,
    is_removal: bool,
    change: impl FnOnce(&mut State) -> CommandResult,
) -> CommandResult {
    let sources = &state.sources;
    if sources.author != Author::Person {
        return change_row(state, row, change);
    }
    if sources.source_of(row).is_none() && sources.tombstone(row).is_none() {
        return change(state);
    }
    // A pruned row can be removed too. Otherwise a source could keep its rights to a name by
    // pruning it whenever an admin is about to take it away.
    if is_removal && row.owner(state).is_none() {
        state.sources.assign(row, None);
        return Ok(1);
    }
    state.all_or_nothing(|state| change_row(state, row, change))
}

fn change_row(
    state: &mut State,
    row: &SourceRow,
    change: impl FnOnce(&mut State) -> CommandResult,
) -> CommandResult {
    let key = row.key();
    let (owner, lists) = (row.owner(state), state.recipient_lists.clone());
    let tombstone = Tombstone {
        source: state.sources.source_of(row).map(str::to_owned),
        at: state.clock,
        bytes: row.bytes(state),
        values: row.values(state),
    };
    let outcome = change(state)?;
    let has_changed_hands = row.owner(state) != owner;
    if has_changed_hands {
        check_customer(state, &key)?;
    }
    match state.sources.author.clone() {
        Author::Person if has_changed_hands => state.sources.assign(row, None),
        Author::Apply(source) if owner.is_none() => state.sources.assign(row, source.as_deref()),
        Author::Apply(_) if has_changed_hands => {
            state.sources.set_tombstone(&key, Some(tombstone));
            for route in [&*key, &second_route_name(&key)] {
                lists
                    .shared(route)
                    .into_iter()
                    .for_each(|it| state.sources.lists.insert(route, it));
            }
        }
        Author::Person | Author::Apply(_) => {}
    }
    let source = state.sources.source_of(row).map(str::to_owned);
    if let Some(source) = &source {
        charge(state, row, source)?;
    }
    evict(state, source.as_deref());
    Ok(outcome)
}

/// Fails if `apply` has given the domain `name` to a customer of another source. That source chooses
/// the contacts, and may have added the ID in the hope of getting the domain.
fn check_customer(state: &State, name: &str) -> Result<(), CommandError> {
    let Author::Apply(source) = &state.sources.author else { return Ok(()) };
    let Some(id) = state.domains.get(name).map(|row| &row.customer) else { return Ok(()) };
    match state.sources.source_of(&SourceRow::Customer(id.clone())) {
        Some(other) if Some(other) != source.as_deref() => Err(CommandError::conflict(format!(
            "conflict: its customer {id} belongs to the source {other}"
        ))),
        Some(_) | None => Ok(()),
    }
}

impl Sources {
    /// Gives a row to `source`. The tombstone stays only if `apply` of that source has written it.
    pub(super) fn assign(&mut self, row: &SourceRow, source: Option<&str>) {
        let key = row.key();
        self.set_mark(&key, source.map(|source| Mark { source: source.to_owned(), bytes: 0 }));
        let is_author = |old: &Tombstone| self.author == Author::Apply(old.source.clone());
        if !self.tombstone(row).is_some_and(is_author) {
            self.set_tombstone(&key, None);
        }
    }
}

/// Charges the present size of a row to its source. Only growth is refused, so a source beyond a
/// lowered budget can still clean up.
fn charge(state: &mut State, row: &SourceRow, source: &str) -> Result<(), CommandError> {
    let (bytes, budget_mib) = (row.bytes(state), state.settings.get(BUDGET_MIB));
    let before = state.sources.usage(Some(source)).row_bytes;
    let mark = (bytes > 0).then(|| Mark { source: source.to_owned(), bytes });
    state.sources.set_mark(&row.key(), mark);
    if state.sources.usage(Some(source)).row_bytes > before.max(budget_mib << 20) {
        return Err(CommandError::OverBudget(format!(
            "the customers and domains of the source {source} would exceed its budget of \
             {budget_mib} MiB (source.budget_mib)"
        )));
    }
    Ok(())
}

/// Deletes the oldest tombstones of `source` until it is within its budget, or has none left.
fn evict(state: &mut State, source: Option<&str>) {
    let budget = state.settings.get(BUDGET_MIB) << 20;
    while let usage = state.sources.usage(source)
        && usage.row_bytes + usage.tombstone_bytes > budget
        && let Some((_, key)) = usage.tombstones.first().cloned()
    {
        state.sources.set_tombstone(&key, None);
        // The record of the former owner goes too, or a source could fill that table by adding and
        // pruning ever new names.
        if source.is_some() && state.domains.get(&key).is_none() {
            state.domains.former.forget(&key);
        }
    }
}
