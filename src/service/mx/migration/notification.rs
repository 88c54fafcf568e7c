//! Builds the content of a notification about a migration. This module does no I/O.

use mxfleet_state::customers::Customer;
use mxfleet_state::migrations::{Migration, MigrationMail, MigrationStage, MigrationStep};
use mxfleet_state::{Route, State};

use super::adoption::Lookups;
use crate::customers::mail::variables::{self, DomainRecords, KindVariables, MxVariables, Time};
use crate::customers::mail::{Draft, NotificationKind};
use crate::mx::advice::{Adviser, MxRecord, NoAdvice, default_records};

/// The most MX records that a notification lists. Further domains follow the same pattern, and are
/// only counted.
const RECORDS_MAX: usize = 1000;

/// Builds the next notification to `customer` about the newest migration. Its ID depends only on
/// the migration, the round and the customer, so that a duplicate is recognized.
pub fn draft(state: &State, migration: &Migration, customer: &Customer, found: &Lookups) -> Draft {
    let step = state.migrations().step(&customer.id);
    let kind = match migration.stage {
        MigrationStage::Cancelled { .. } => NotificationKind::MigrationCanceled,
        MigrationStage::Finished { .. } => NotificationKind::MigrationEnded,
        _ if step.is_some_and(MigrationStep::is_notified) => NotificationKind::MigrationReminder,
        MigrationStage::Planned | MigrationStage::Announced { .. } => NotificationKind::Migration,
    };
    let adviser = Adviser::for_planning(state);
    let mut facts = variables::Migration {
        ends: Time(migration.ends_at),
        reason: migration.text.clone(),
        old_names: migration.retire.clone(),
        new_names: migration.introduce.clone(),
        names: adviser.names_of(&customer.id),
        domains: Vec::new(),
        unchecked_domains: Vec::new(),
        more_domains: 0,
        mta_sts_domains: step.map(|step| step.disallowed_by.clone()).unwrap_or_default(),
    };
    let mut listed = 0;
    for (name, lookup) in found {
        let Some(domain) = state.domains().get(name) else { continue };
        let (advice, is_backup) = (adviser.advise(domain, lookup), domain.route == Route::Mx);
        let (list, records) = match advice.wanted {
            Ok(_) | Err(NoAdvice::NoOwnServer(_) | NoAdvice::NoNames) if !advice.has_leaving => {
                continue;
            }
            Ok(records) => (&mut facts.domains, records),
            Err(_) => (&mut facts.unchecked_domains, default_records(&facts.names, is_backup)),
        };
        listed += records.len().max(1);
        if listed > RECORDS_MAX {
            facts.more_domains += 1;
            continue;
        }
        let record = |(preference, name): MxRecord| MxVariables { preference, name };
        let records = records.into_iter().map(record).collect();
        list.push(DomainRecords { name: name.clone(), is_backup, records });
    }
    let id = format!("migration-{}.{}.{}", migration.id, migration.rounds, customer.id);
    let draft = Draft::new(kind, id, state, customer, KindVariables::Migration(facts));
    let (round, customer) = (migration.rounds, customer.id.clone());
    Draft { migration: Some(MigrationMail { migration: migration.id, round, customer }), ..draft }
}
