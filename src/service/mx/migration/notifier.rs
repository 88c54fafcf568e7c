//! The leader mails customers about a migration.
//!
//! A customer's MX records are looked up just before its notification is written, so the
//! notification has only changes that are still needed.
//!
//! A notification is put into the leader's own queue first and recorded in the replicated state
//! after that. If the leader stops in between, the next one sends the notification again with the
//! same Message-ID, so that every customer gets it at least once.

use std::time::Duration;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_inbound::policy::contacts::contacts;
use mxfleet_state::migrations::{Migration, MigrationCommand};
use mxfleet_state::{Command, CommandError, Request, State};
use mxfleet_util::{random_id, tick};

use super::due::{self, is_ready};
use super::notification;
use super::survey::{SurveyResults, Surveyor};
use crate::customers::mail::{Mailer, are_notifications_on};

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The most notifications that one command records, and so the most that a change of leader can
/// duplicate.
const BATCH_SIZE: usize = 20;
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "migration";

/// The task that notifies customers of a migration while this node is the leader.
#[derive(Clone)]
pub(in crate::mx) struct MigrationNotifier {
    pub(in crate::mx) cluster: Cluster,
    pub(in crate::mx) mailer: Mailer,
    pub(in crate::mx) surveyor: Surveyor,
}

impl MigrationNotifier {
    /// Sends notifications as they become due. Stops if the fleet refuses to record them, because
    /// they would be sent again and again.
    pub(in crate::mx) async fn run(self) {
        loop {
            let has_more =
                match self.cluster.acts_for_fleet() && are_notifications_on(&self.cluster.view()) {
                    true => self.notify_next().await,
                    false => Ok(false),
                };
            match has_more {
                Ok(true) => {}
                Ok(false) => tick(CHECK_EVERY).await,
                Err(refusal) => {
                    tracing::error!(%refusal, "cannot record notifications; sending no more");
                    // The worker stalls, so that operators notice. Its end would end the node.
                    return std::future::pending().await;
                }
            }
        }
    }

    /// Notifies the next batch of customers. Returns `false` if nobody is due or notifications
    /// cannot be queued.
    async fn notify_next(&self) -> Result<bool, CommandError> {
        let Some(findings) = self.survey_next().await else { return Ok(false) };
        let state = self.cluster.view();
        let Some(migration) = ready_migration(&state) else { return Ok(false) };
        let (mut customers, mut without_contact) = (Vec::new(), Vec::new());
        let mut queued = Ok(());
        for customer in due::customers_to_notify(&state, migration)
            .take_while(|_| self.cluster.acts_for_fleet())
        {
            let Some(lookups) = findings.get(&customer.id) else { continue };
            let to = contacts(customer);
            if to.is_empty() {
                without_contact.push(customer.id.clone());
                continue;
            }
            let notification = notification::draft(&state, migration, customer, lookups);
            queued = self.mailer.queue(&state, &to, &notification).await;
            if let Err(error) = &queued {
                tracing::warn!(%error, customer = customer.id, "cannot queue a notification");
                break;
            }
            customers.push(customer.id.clone());
        }
        if customers.is_empty() && without_contact.is_empty() {
            return Ok(queued.is_ok());
        }
        let (migration, round) = (migration.id, migration.rounds);
        self.record(MigrationCommand::Notified { migration, round, customers, without_contact })
            .await?;
        Ok(queued.is_ok())
    }

    /// Looks up the MX records of the next batch of customers. Returns `None` if there is nothing
    /// to do for now.
    async fn survey_next(&self) -> Option<SurveyResults> {
        let state = self.cluster.view();
        // The MX names that a notification recommends must serve mail, and cached MTA-STS policies
        // must allow them.
        let is_served = |names: &[String]| {
            names.is_empty() || names.iter().any(|name| state.names().serves_mail(name))
        };
        let is_safe = |id: &str| {
            is_served(state.names().of_customer(id))
                && state.mta_sts().wait_of_customer(id, wall_time()).is_none()
        };
        let due = due::customers_to_notify(&state, ready_migration(&state)?)
            .filter(|row| is_safe(&row.id))
            .take(BATCH_SIZE);
        let due: Vec<String> = due.map(|customer| customer.id.clone()).collect();
        if due.is_empty() {
            return None;
        }
        if let Err(error) = self.mailer.check_can_queue(&state) {
            tracing::warn!(%error, "cannot queue migration notifications");
            return None;
        }
        let findings = self.surveyor.look_up(due).await;
        if let Err(error) = self.surveyor.record_adoption(&findings).await {
            tracing::warn!(%error, "cannot record the survey before migration notifications");
            return None;
        }
        Some(findings)
    }

    /// Records sent notifications. Retries until `command` is applied or refused, because
    /// unrecorded notifications would be sent again.
    async fn record(&self, command: MigrationCommand) -> Result<(), CommandError> {
        let request = Request::new(random_id(), ACTOR, wall_time(), Command::Migration(command));
        loop {
            match self.cluster.propose(request.clone()).await {
                Ok(decided) => return decided.map(drop),
                Err(error) => tracing::debug!(%error, "cannot record notifications yet"),
            }
            tick(CHECK_EVERY).await;
        }
    }
}

/// Returns the newest migration if its notifications can be sent now.
fn ready_migration(state: &State) -> Option<&Migration> {
    state.migrations().newest().filter(|last| is_ready(state, last, wall_time()))
}
