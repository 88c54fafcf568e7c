//! The leader mails customers about a migration.
//!
//! A letter is put into the leader's own queue first and recorded in the replicated state after
//! that. If the leader stops in between, the next one sends the letter again with the same
//! Message-ID, so that every customer gets it at least once.

use std::time::Duration;

use mxfleet_cluster::{
    Cluster, Command, CommandError, Customer, Migration, MigrationCommand, Request, Route, State,
    random_id, settings,
};
use tokio::time::sleep;

use super::due::{self, is_ready};
use super::letter::{self, Facts};
use crate::base::smtp::Address;
use crate::base::system::clock::wall_ms;
use crate::inbound::policy::contacts::contacts;
use crate::service::customers::mail::{MailError, Mailer, are_letters_on};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// Letters recorded with one command, and so the most that are sent twice.
const BATCH: usize = 20;
/// For the audit log.
const ACTOR: &str = "migration";

/// Mails customers while this node leads.
#[derive(Clone)]
pub(in crate::service::mx) struct MigrationNotifier {
    pub(in crate::service::mx) cluster: Cluster,
    pub(in crate::service::mx) mailer: Mailer,
}

impl MigrationNotifier {
    /// Run until a record is rejected: then the same letters would be sent again and again.
    pub(in crate::service::mx) async fn run(self) {
        loop {
            let has_more = match self.cluster.is_leader() && are_letters_on(&self.cluster.view()) {
                true => self.notify_next().await,
                false => Ok(false),
            };
            match has_more {
                Ok(true) => {}
                Ok(false) => sleep(CHECK_EVERY).await,
                Err(refusal) => {
                    tracing::error!(%refusal, "cannot record migration letters; sending no more");
                    return;
                }
            }
        }
    }

    /// Notify the next customers; `false` if nobody is due or letters cannot be queued.
    async fn notify_next(&self) -> Result<bool, CommandError> {
        let (state, now_ms) = (self.cluster.view(), wall_ms());
        let migration = state.migrations().newest().filter(|last| is_ready(&state, last, now_ms));
        let Some(migration) = migration else { return Ok(false) };
        let (mut customers, mut without_contact) = (Vec::new(), Vec::new());
        let mut queued = Ok(());
        // A letter advises names, which cached MTA-STS policies must allow.
        let is_safe = |row: &&Customer| state.mta_sts().wait_of_customer(&row.id, now_ms).is_none();
        for customer in due::due(&state, migration).filter(is_safe).take(BATCH) {
            let to = contacts(customer);
            if to.is_empty() {
                without_contact.push(customer.id.clone());
                continue;
            }
            queued = self.queue(&state, migration, customer, &to).await;
            if let Err(error) = &queued {
                tracing::warn!(%error, customer = customer.id, "cannot queue a migration letter");
                break;
            }
            customers.push(customer.id.clone());
        }
        if customers.is_empty() && without_contact.is_empty() {
            return Ok(false);
        }
        let (migration, round) = (migration.id, migration.rounds);
        self.record(MigrationCommand::Notified { migration, round, customers, without_contact })
            .await?;
        Ok(queued.is_ok())
    }

    pub(super) async fn queue(
        &self,
        state: &State,
        migration: &Migration,
        customer: &Customer,
        to: &[Address],
    ) -> Result<(), MailError> {
        let Some(step) = state.migrations().step(&customer.id) else { return Ok(()) };
        // An operator may have assigned other names since the announcement.
        let names = state.names().of_customer(&customer.id);
        let [domains, backup_domains] = &[false, true].map(|is_backup| {
            let all = state.domains().of_customer(&customer.id);
            let these = all.filter(|domain| (domain.route == Route::Mx) == is_backup);
            these.map(|domain| domain.name.clone()).collect::<Vec<_>>()
        });
        let service = state.settings().get(settings::site::TITLE);
        let facts = Facts { service, migration, customer, step, names, domains, backup_domains };
        self.mailer.queue(state, to, letter::compose(&facts)).await
    }

    /// Repeats the command until it is decided: without a record the same letters are due again.
    async fn record(&self, command: MigrationCommand) -> Result<(), CommandError> {
        let request = Request::new(random_id(), ACTOR, wall_ms(), Command::Migration(command));
        loop {
            match self.cluster.propose(request.clone()).await {
                Ok(decided) => return decided.map(drop),
                Err(error) => tracing::debug!(%error, "cannot record migration letters yet"),
            }
            sleep(CHECK_EVERY).await;
        }
    }
}
