//! Queries about migrations, such as which customers would lose mail if the old MX names were
//! removed now. The answers rest on MX records and on recent traffic.

use std::collections::BTreeSet;
use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::days;

use super::{Migration, MigrationStage, MigrationStep, Survey, SurveyRow};
use crate::State;
use crate::customers::CustomerStatus;
use crate::domains::Domain;

/// How long a survey that found no old MX name stays valid, and spares the customer notifications,
/// while later surveys get no answer.
const SURVEY_LIFETIME: Duration = days(3);

/// Whether a customer has to change its MX records for a migration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MxChangeNeed {
    /// The customer has to change its MX records.
    Change,
    /// The customer's MX records could not be looked up, so they may need a change.
    Unknown,
    /// The customer's MX records can stay as they are.
    Nothing,
}

/// A read-only view of the migrations of MX names, and of customers' progress in them.
#[derive(Debug, Clone, Copy)]
pub struct MigrationsView<'a> {
    pub(crate) state: &'a State,
}

impl<'a> MigrationsView<'a> {
    /// Returns each customer with the MX names that its records presumably have. During an
    /// announced migration, these are the old names until a survey finds that the customer has
    /// moved.
    pub fn observed_names(self) -> impl Iterator<Item = (&'a str, &'a [String])> {
        let is_announced =
            |stage: MigrationStage| matches!(stage, MigrationStage::Announced { .. });
        let is_open = self.newest().is_some_and(|newest| is_announced(newest.stage));
        self.state.customers.iter().map(move |customer| {
            let step = self.step(&customer.id).filter(|step| {
                is_open && !step.before.is_empty() && !matches!(step.survey, Survey::Moved { .. })
            });
            let names = step.map_or_else(
                || self.state.names().of_customer(&customer.id),
                |step| step.before.as_slice(),
            );
            (customer.id.as_str(), names)
        })
    }

    /// Returns the migrations, newest first.
    pub fn iter(self) -> impl Iterator<Item = &'a Migration> {
        self.state.migrations.iter()
    }

    /// Returns the newest migration, whether it is open or has ended.
    pub fn newest(self) -> Option<&'a Migration> {
        self.state.migrations.newest()
    }

    /// Returns each customer's progress in the newest migration, sorted by customer ID.
    pub fn steps(self) -> impl Iterator<Item = (&'a str, &'a MigrationStep)> {
        self.state.migrations.steps()
    }

    /// Returns a customer's MX names and progress in the newest migration.
    pub fn step(self, customer: &str) -> Option<&'a MigrationStep> {
        self.state.migrations.step(customer)
    }

    /// Returns whether the newest migration requires `customer` to change its MX records.
    pub fn mx_change_need(self, customer: &str) -> MxChangeNeed {
        let Some((migration, step)) = self.newest().zip(self.step(customer)) else {
            return MxChangeNeed::Nothing;
        };
        // A migration that retires no MX name affects only the customers that get a new name to
        // balance the load.
        let is_rebalanced = migration.retire.is_empty() && step.before != step.after;
        let has_mail =
            || migration.retire.iter().any(|name| self.state.names().is_in_use(customer, name));
        let has_wildcard = || self.state.domains.of_customer(customer).any(Domain::is_wildcard);
        match step.survey {
            Survey::Old { .. } => MxChangeNeed::Change,
            Survey::Unknown if is_rebalanced || !migration.retire.is_empty() => {
                MxChangeNeed::Unknown
            }
            Survey::Moved { .. } if is_rebalanced && step.adopted.is_empty() => {
                MxChangeNeed::Change
            }
            // Traffic through an old MX name also counts: a survey sees neither the records of a
            // subdomain nor a filter that forwards mail to us.
            Survey::Moved { .. } if has_mail() && has_wildcard() => MxChangeNeed::Change,
            Survey::Elsewhere { .. } if has_mail() => MxChangeNeed::Change,
            Survey::Unknown | Survey::Moved { .. } | Survey::Elsewhere { .. } => {
                MxChangeNeed::Nothing
            }
        }
    }

    /// Returns whether an announced migration asks `customer`, whose MX records have the names
    /// `used`, to switch to other names.
    pub(crate) fn asks_to_move(self, customer: &str, used: &[String]) -> bool {
        let open = self.state.migrations.open();
        open.filter(|open| open.stage != MigrationStage::Planned).is_some_and(|migration| {
            self.step(customer).is_some_and(|step| step.before != step.after)
                || used.iter().any(|name| migration.retire.contains(name))
        })
    }

    /// Returns whether a customer should get notifications about the newest migration.
    pub fn should_notify(self, customer: &str) -> bool {
        match self.newest().zip(self.step(customer)) {
            Some((migration, step)) if migration.is_cancelled() => step.is_notified(),
            Some(_) | None => self.mx_change_need(customer) != MxChangeNeed::Nothing,
        }
    }

    /// Returns the active customers that would lose mail without the old MX names, each with the
    /// reason, sorted by ID.
    pub fn blocking_customers(self) -> Vec<(String, String)> {
        self.dependents(CustomerStatus::Active)
    }

    /// Returns the suspended customers that would lose mail without the old MX names once they are
    /// resumed, each with the reason. They do not block the migration: they get no notifications,
    /// and may never resume.
    pub fn suspended_dependents(self) -> Vec<(String, String)> {
        self.dependents(CustomerStatus::Suspended)
    }

    fn dependents(self, status: CustomerStatus) -> Vec<(String, String)> {
        let Some(migration) = self.newest() else { return Vec::new() };
        let retire = migration.retire.iter().map(String::as_str).collect();
        let customers = self.state.customers.iter().filter(|customer| customer.status == status);
        let dependents = customers.filter_map(|customer| {
            Some((customer.id.clone(), self.why_dependent(&customer.id, &retire)?))
        });
        dependents.collect()
    }

    /// Returns why `customer` would lose mail without the MX names in `retire`, if it would. Its
    /// assigned names prove nothing, because its MX records may have others.
    fn why_dependent(self, customer: &str, retire: &BTreeSet<&str>) -> Option<String> {
        let step = self.step(customer);
        let had_old_name =
            step.is_some_and(|step| step.before.iter().any(|name| retire.contains(name.as_str())));
        let has_failed = self.state.usages.of(customer).is_incomplete;
        let survey = step.map_or(Survey::Unknown, |step| step.survey);
        let is_unknown =
            (had_old_name && survey == Survey::Unknown) || (has_failed && !retire.is_empty());
        match survey {
            Survey::Old { .. } => Some("its MX records still have an old name".to_owned()),
            _ if is_unknown => Some("its MX records are not known".to_owned()),
            Survey::Unknown | Survey::Moved { .. } | Survey::Elsewhere { .. } => {
                let used = self.state.traffic.names_of(customer);
                let used = used.filter(|(name, _)| retire.contains(name));
                let used = used.filter(|(_, at)| self.state.names().is_recent_use(*at)).min();
                used.map(|(name, _)| format!("mail still arrives by {name}"))
            }
        }
    }

    /// Returns the announced migration if the date for removing its old MX names has come.
    pub(super) fn due_migration(self, now: UnixTime) -> Option<&'a Migration> {
        let open = self.state.migrations.open()?;
        let is_announced = matches!(open.stage, MigrationStage::Announced { .. });
        (is_announced && open.ends_at <= now).then_some(open)
    }

    /// Returns the number of customers that delay a migration whose date has come.
    pub fn overdue_customers(self, now: UnixTime) -> usize {
        self.due_migration(now).map_or(0, |_| self.blocking_customers().len())
    }
}

/// Records what customers' MX records contain. Returns the number of customers whose progress was
/// updated.
pub(super) fn record_surveys(state: &mut State, migration: u64, rows: &[SurveyRow]) -> u64 {
    let newest = state.migrations.newest().filter(|newest| newest.id == migration);
    let Some(new_names) = newest.map(|newest| newest.introduce.clone()) else { return 0 };
    let mut changed = 0;
    for SurveyRow { customer, survey, adopted, disallowed_by } in rows {
        let Some(step) = step_for(state, customer, *survey) else { continue };
        let is_unknown = matches!(survey, Survey::Unknown);
        let survey = match step.survey {
            Survey::Moved { at } | Survey::Elsewhere { at }
                if is_unknown && at + SURVEY_LIFETIME > state.clock =>
            {
                step.survey
            }
            _ => *survey,
        };
        let has_name =
            |name: &&String| adopted.contains(name) || is_unknown && step.adopted.contains(name);
        let adopted = new_names.iter().filter(has_name).cloned().collect();
        let disallowed_by = disallowed_by.clone();
        let step = MigrationStep { survey, adopted, disallowed_by, ..step };
        state.migrations.put_step(customer, step);
        changed += 1;
    }
    changed
}

/// Returns the migration record of `customer`. A customer that was added after the announcement
/// gets a new record if `survey` found an old MX name.
fn step_for(state: &State, customer: &str, survey: Survey) -> Option<MigrationStep> {
    if let Some(step) = state.migrations.step(customer) {
        return Some(step.clone());
    }
    let has_old_name = matches!(survey, Survey::Old { .. });
    state.customers.get(customer).filter(|_| has_old_name)?;
    let names = state.assignments.of(customer).to_vec();
    Some(MigrationStep { before: names.clone(), after: names, ..MigrationStep::default() })
}

impl State {
    pub fn migrations(&self) -> MigrationsView<'_> {
        MigrationsView { state: self }
    }
}
