//! Tries rows on a copy of the state, to find their steps, differences and problems. This module
//! does no I/O.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use mxfleet_delivery::route::{FleetIdentity, HostIdentity};
use mxfleet_state::State;
use mxfleet_state::customers::CustomerCommand;
use mxfleet_state::domains::{Domain, DomainCommand};
use mxfleet_state::senders::{SenderCommand, SenderRule, sender_pattern};
use mxfleet_state::settings::{SettingCommand, find, without_secrets};
use mxfleet_util::UnixTime;
use serde_json::{Map, Value, json};

use super::super::customers::{self, CustomerValues, customer_row};
use super::super::domain_name;
use super::super::domains::{self, DEFAULTS, DomainArgs, DomainValues};
use super::super::own::{Own, explicit_value};
use super::super::protocol::ApiError;
use super::super::steps::{FieldError, Plan, Step, WHOLE_ROW};
use super::restricted::Rights;
use super::{Checked, DesiredRow, Difference, Key, Mode, Problem, Table, fields, sources};

/// A copy of the state in which the rows that were checked so far have taken effect.
pub(super) struct Draft {
    pub(super) state: State,
    /// The state before any row was tried.
    pub(super) before: State,
    own: Arc<HostIdentity>,
    mentioned: HashSet<Key>,
    skipped: HashSet<Key>,
    /// When the check began.
    now: UnixTime,
    /// The former customer of each alias domain that moved to another customer with its target,
    /// before the alias's own row was checked.
    moved: BTreeMap<String, String>,
}

/// The values of a row in a state.
enum Values {
    Domain(Box<DomainValues>),
    Other(Map<String, Value>),
}

impl Draft {
    pub(super) fn new(state: &State, own: Arc<HostIdentity>, now: UnixTime) -> Self {
        Self {
            state: state.clone(),
            before: state.clone(),
            own,
            mentioned: HashSet::new(),
            skipped: HashSet::new(),
            now,
            moved: BTreeMap::new(),
        }
    }

    /// Tries `rows` on the draft, and returns the result and the steps that apply them. Refused
    /// rows are retried while any row makes progress, so the order does not matter for settings
    /// that limit each other, or for aliases and their targets.
    pub(super) fn check(&mut self, rows: &[DesiredRow], mode: &Mode) -> (Checked, Vec<Step>) {
        let (mut checked, mut all_steps, mut waiting) =
            (Checked::default(), Vec::new(), Vec::new());
        for (at, row) in rows.iter().enumerate() {
            let key = canonical_key(row);
            if let DesiredRow::Skipped(_) = row {
                self.skipped.insert(key);
            } else if self.mentioned.insert(key.clone()) {
                waiting.push((at, row, key, Vec::new()));
            } else {
                let text = format!("{} is in the file twice", key.name);
                checked.problems.push(Problem { row: at, field: WHOLE_ROW.to_owned(), text });
            }
        }
        let mut count = usize::MAX;
        while waiting.len() < count {
            count = waiting.len();
            waiting.retain_mut(|(at, row, key, faults)| {
                match self.try_row(*at, row, key, mode) {
                    Ok(found) => {
                        let (difference, steps) = found.unzip();
                        checked.differences.extend(difference);
                        all_steps.extend(steps.into_iter().flatten());
                        faults.clear();
                    }
                    Err(found) => *faults = found,
                }
                !faults.is_empty()
            });
        }
        for (at, row, key, faults) in waiting {
            self.moved.remove(&key.name);
            // A refused customer is added to the draft with default values, so that its domains do
            // not all fail too.
            if let DesiredRow::Customer { .. } = row {
                let bare = customers::plan_new(&self.state, &key.name, &CustomerValues::default());
                mode.dry_run(&mut self.state, &bare.unwrap_or_default());
            }
            checked.problems.extend(faults.into_iter().map(|FieldError { field, error }| {
                Problem { row: at, field: field.to_owned(), text: error.error }
            }));
        }
        (checked, all_steps)
    }

    /// Applies one row to the draft, and returns its difference and steps, or `None` if it is
    /// already in effect.
    fn try_row(
        &mut self,
        at: usize,
        row: &DesiredRow,
        key: &Key,
        mode: &Mode,
    ) -> Result<Option<(Difference, Vec<Step>)>, Vec<FieldError>> {
        let refused = |error| vec![FieldError::new(WHOLE_ROW, error)];
        if mode.restricted {
            let (source, state, now) = (mode.source.as_deref(), &self.state, self.now);
            Rights { source, state, now }.check(row, key).map_err(refused)?;
        }
        let mut steps = Vec::from_iter(mode.adoption(&self.state, key).map_err(refused)?);
        steps.extend(self.plan(row, &key.name, mode)?);
        let former = self.moved.get(&key.name).cloned();
        if steps.is_empty() && former.is_none() {
            return Ok(None);
        }
        // An alias that moved with its target needs its own claim, because the target's claim does
        // not cover the alias's name.
        if let (Some(_), DesiredRow::Domain { values, .. }, Some(Domain { name, customer, .. })) =
            (&former, row, self.state.domains().get(&key.name))
        {
            let claimed = self.state.check_claim(name, customer, sources::claim(values));
            claimed.map_err(|refusal| vec![FieldError::new(WHOLE_ROW, refusal)])?;
        }
        let mut before = values(&self.state, key);
        if let (Some(Values::Domain(before)), Some(customer)) = (&mut before, former) {
            before.customer = Own::given(customer);
        }
        let owner = self.state.domains().get(&key.name).map(|row| row.customer.clone());
        // Only several steps need a copy for rollback: a single refused step changes nothing.
        let saved = (steps.len() > 1).then(|| self.state.clone());
        let faults = mode.dry_run(&mut self.state, &steps);
        if !faults.is_empty() {
            if let Some(saved) = saved {
                self.state = saved;
            }
            return Err(faults);
        }
        self.note_moved(&key.name, owner);
        let after = values(&self.state, key);
        let [before, after] = [(&before, &after), (&after, &before)].map(|(these, others)| {
            these.as_ref().map(|these| these.changed_fields(others.as_ref()))
        });
        Ok(Some((Difference { row: at, before, after }, steps)))
    }

    /// Records the aliases that moved with the row `name`, which has just been applied. `former` is
    /// the row's previous customer, if it is a domain.
    fn note_moved(&mut self, name: &str, former: Option<String>) {
        self.moved.remove(name);
        let domains = self.state.domains();
        let has_left =
            |former: &String| domains.get(name).is_some_and(|row| row.customer != *former);
        let Some(former) = former.filter(has_left) else { return };
        let aliases = domains.aliases_of(name).into_iter();
        self.moved.extend(aliases.map(|alias| (alias.to_owned(), former.clone())));
    }

    /// Returns the domains that would take an unmentioned alias along to another customer, each
    /// with an error text. Rows that the file does not mention must not change.
    pub(super) fn check_moved(&self) -> Vec<(Key, String)> {
        let problem = |alias: &String| {
            let name = self.state.domains().get(alias)?.alias_of()?.to_owned();
            let text = format!(
                "{name}: a domain can move to another customer only with its aliases; add {alias} to \
                 the file, or remove it"
            );
            Some((Key { table: Table::Domain, name }, text))
        };
        self.moved.keys().filter_map(problem).collect()
    }

    fn plan(&self, row: &DesiredRow, name: &str, mode: &Mode) -> Plan {
        let state = &self.state;
        match row {
            DesiredRow::Setting { value, .. } => {
                let set = SettingCommand::Set { name: name.to_owned(), value: Some(value.clone()) };
                Ok(Step::if_needed(state, WHOLE_ROW, set).into_iter().collect())
            }
            DesiredRow::Sender { is_allowed, .. } => {
                let invalid =
                    |why: String| vec![FieldError::new(WHOLE_ROW, ApiError::invalid(why))];
                let pattern = sender_pattern(name).map_err(|why| invalid(why.to_string()))?;
                let rule = Some(if *is_allowed { SenderRule::Allow } else { SenderRule::Block });
                let differs = state.senders().get(&pattern) != rule;
                let change = SenderCommand::Change { rules: vec![(pattern, rule)] };
                Ok(differs.then(|| Step::new(WHOLE_ROW, change)).into_iter().collect())
            }
            DesiredRow::Customer { id, values } => match state.customers().get(id) {
                Some(_) => customers::plan_change(state, id, values),
                None => sources::plan_missing(state, id, values, mode),
            },
            DesiredRow::Domain { values, lines, .. } => {
                let us = FleetIdentity { own: &self.own, fleet: state };
                let mut args = domain_args(name, values, lines.clone(), mode);
                sources::restore_values(state, &mut args);
                let (old, claim) = (state.domains().get(name), sources::claim(&args.values));
                domains::plan(us, old, &args, claim, self.now)
            }
            DesiredRow::Absent(key) if values(state, key).is_some() => removal(key),
            DesiredRow::Absent(_) | DesiredRow::Skipped(_) => Ok(Vec::new()),
        }
    }

    /// Returns a removal for each row of this run's source that the file does not mention. A
    /// customer stays if any of its domains does.
    pub(super) fn unmentioned(&self, mode: &Mode) -> Vec<DesiredRow> {
        let state = &self.state;
        let absent = |table, name: &str| {
            let key = Key { table, name: name.to_owned() };
            let is_named = self.mentioned.contains(&key) || self.skipped.contains(&key);
            (!is_named && mode.owns(state, key.source_row().as_ref()))
                .then_some(DesiredRow::Absent(key))
        };
        let senders = state.senders().iter().map(|(pattern, _)| absent(Table::Sender, pattern));
        // Aliases must be removed before their targets.
        let (aliases, others): (Vec<_>, Vec<_>) =
            state.domains().iter().partition(|row| row.alias_of().is_some());
        let domain = |row: &Domain| absent(Table::Domain, &row.name);
        let is_emptied =
            |id: &str| state.domains().of_customer(id).all(|row| domain(row).is_some());
        let customers = state.customers().iter();
        let customers =
            customers.map(|row| absent(Table::Customer, &row.id).filter(|_| is_emptied(&row.id)));
        let domains = aliases.into_iter().chain(others).map(domain);
        senders.chain(domains).chain(customers).flatten().collect()
    }
}

fn removal(key: &Key) -> Plan {
    let name = key.name.clone();
    let remove = match key.table {
        Table::Sender => Step::new(WHOLE_ROW, SenderCommand::Change { rules: vec![(name, None)] }),
        Table::Customer => Step::new(WHOLE_ROW, CustomerCommand::Remove { id: name }),
        Table::Domain => Step::new(WHOLE_ROW, DomainCommand::Remove { name }),
        Table::Setting => {
            return Err(vec![FieldError::new(
                WHOLE_ROW,
                ApiError::invalid("a setting always exists"),
            )]);
        }
    };
    Ok(vec![remove])
}

/// Returns the key of `row` in the form that the tables use. An invalid name is returned unchanged,
/// for planning to report.
pub fn canonical_key(row: &DesiredRow) -> Key {
    let Key { table, name } = row.key();
    match table {
        Table::Domain => Key { table, name: domain_name(&name).unwrap_or(name) },
        // A rule that is pruned is spelled as it is stored.
        Table::Sender if matches!(row, DesiredRow::Absent(_)) => Key { table, name },
        Table::Sender => Key { table, name: sender_pattern(&name).unwrap_or(name) },
        Table::Setting | Table::Customer => Key { table, name },
    }
}

fn domain_args(
    name: &str,
    values: &DomainValues,
    lines: Option<Vec<String>>,
    mode: &Mode,
) -> DomainArgs {
    let mut args =
        DomainArgs { name: name.to_owned(), values: values.clone(), ..DomainArgs::default() };
    if explicit_value(&values.alias_of).is_none() && values.route.is_none() {
        args.values.route = mode.route.clone().and_then(Own::given);
    }
    // The safety checks for a single recipient list are skipped, because `harm.rs` judges the run
    // as a whole.
    (args.list.allow_empty, args.list.force) = (true, true);
    args.list.entries = lines;
    // Without `--prune`, sender rules are only added, because the file lacks the rules that
    // customers add on their page.
    if !mode.prune {
        let take = |all: &mut Option<Own<_>>| all.take().and_then(|all| all.0).unwrap_or_default();
        args.senders.allow_senders = take(&mut args.values.allowed_senders);
        args.senders.block_senders = take(&mut args.values.blocked_senders);
    }
    args
}

/// Returns the values of a row in `state`, or `None` if there is no such row.
fn values(state: &State, Key { table, name }: &Key) -> Option<Values> {
    Some(match table {
        Table::Setting => {
            let value = without_secrets(name, state.settings().text(find(name)?));
            Values::Other(fields(&json!({ "value": value })))
        }
        Table::Sender => {
            let rule = match state.senders().get(name)? {
                SenderRule::Allow => "allowed",
                SenderRule::Block => "blocked",
            };
            Values::Other(fields(&json!({ "value": rule })))
        }
        Table::Customer => {
            let mut all = fields(&customer_row(state, state.customers().get(name)?));
            all.retain(|field, _| CustomerValues::FIELDS.contains(&field.as_str()));
            Values::Other(all)
        }
        Table::Domain => {
            Values::Domain(Box::new(DomainValues::with_list(state, state.domains().get(name)?)))
        }
    })
}

impl Values {
    /// Returns the fields that differ from `others`. Without `others`, only a domain's default
    /// values are left out.
    fn changed_fields(&self, others: Option<&Self>) -> Map<String, Value> {
        match (self, others) {
            (Self::Domain(these), Some(Self::Domain(others))) => fields(&these.unlike(others)),
            (Self::Domain(these), _) => fields(&these.unlike(&DEFAULTS)),
            (Self::Other(these), Some(Self::Other(others))) => {
                let differing =
                    these.iter().filter(|(name, value)| others.get(*name) != Some(value));
                differing.map(|(name, value)| (name.clone(), value.clone())).collect()
            }
            (Self::Other(these), _) => these.clone(),
        }
    }
}
