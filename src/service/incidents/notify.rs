//! The leader notifies customers when an incident starts, before mail expires, and when it ends.
//!
//! A notification is queued first and recorded after that. If the leader stops in between, the next
//! one sends it again with the same Message-ID.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mxfleet_base::smtp::Address;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Cluster;
use mxfleet_fleet::peers::QueryAll;
use mxfleet_state::incidents::{Incident, IncidentCommand, IncidentNotice};
use mxfleet_state::{Request, State};
use mxfleet_util::{random_id, tick};
use tokio::time::sleep;

use super::aftermath::{self, AftermathHandler};
use super::contacts::contacts_outside;
use super::due::{
    EndedIncidents, ends_to_notify, first_notice, incidents_to_notify, incidents_to_remind, owns,
};
use super::{notification, timing};
use crate::customers::mail::{Draft, Mailer, are_notifications_on};

/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "incidents";

/// The task that notifies customers of incidents while this node is the leader.
#[derive(Clone)]
pub(super) struct IncidentNotifier {
    pub(super) cluster: Cluster,
    pub(super) mailer: Mailer,
    pub(super) hosts: QueryAll<AftermathHandler>,
}

impl IncidentNotifier {
    pub(super) async fn run(self) {
        let (mut ended, mut unreachable) = (EndedIncidents::default(), BTreeSet::new());
        loop {
            let state = self.cluster.view();
            let (after, interval) = timing(&state);
            if self.cluster.acts_for_fleet() {
                let agreed = self.cluster.clock(wall_time()).agreed();
                // Nothing is recorded while notifications are off, as in a pilot. Incidents that
                // are still open become due when notifications are turned on.
                let (new, old) = match are_notifications_on(&state) {
                    true => (
                        incidents_to_notify(&state, after, agreed),
                        incidents_to_remind(&state, agreed),
                    ),
                    false => (BTreeMap::new(), BTreeMap::new()),
                };
                unreachable
                    .retain(|id: &String| new.contains_key(&**id) || old.contains_key(&**id));
                for (due, is_reminder) in [(new, false), (old, true)] {
                    for (customer, incidents) in due {
                        self.notify_open(
                            &state,
                            customer,
                            &incidents,
                            is_reminder,
                            &mut unreachable,
                        )
                        .await;
                    }
                }
                for (customer, domains) in ended.due(&state, after, Instant::now(), agreed) {
                    let age = ended.age(&domains, Instant::now());
                    self.notify_ended(&state, &customer, domains, age).await;
                }
            }
            tick(interval).await;
        }
    }

    /// Notifies `customer` of `incidents`, or reminds it of them. `unreachable` holds the customers
    /// whose lack of a reachable contact has been logged already.
    async fn notify_open(
        &self,
        state: &State,
        customer: &str,
        incidents: &[Incident<'_>],
        is_reminder: bool,
        unreachable: &mut BTreeSet<String>,
    ) {
        let (Some(row), Some(first)) = (state.customers().get(customer), incidents.first()) else {
            return;
        };
        let (domain, reply) = (&first.route.name, first.reply);
        let to = contacts_outside(state, row, &incidents.iter().map(|it| it.route.name.as_str()));
        let draft = notification::incident_started(state, row, incidents, is_reminder);
        if self.send(state, customer, &to, draft).await {
            let notice =
                |one| if is_reminder { IncidentNotice::Reminder } else { first_notice(one) };
            let domains =
                incidents.iter().map(|one| (one.route.name.clone(), notice(one))).collect();
            tracing::warn!(
                customer,
                domain,
                reply,
                "a customer's server fails; its contacts are notified"
            );
            self.record(customer, domains, Vec::new()).await;
        } else if to.is_empty() && unreachable.insert(customer.to_owned()) {
            tracing::warn!(
                customer,
                domain,
                reply,
                "a customer's server fails, and the customer cannot be notified by mail: no \
                 contact has an address outside of its domains"
            );
        }
    }

    async fn notify_ended(
        &self,
        state: &State,
        customer: &str,
        domains: Vec<String>,
        age: Duration,
    ) {
        let Some(row) = state.customers().get(customer) else { return };
        // A domain that has left its customer needs no notification. While `service.notifications`
        // is off, the notification is dropped, because it would be stale later.
        let (mut own, mut done): (Vec<_>, Vec<_>) =
            domains.into_iter().partition(|domain| owns(state, customer, domain));
        let to = contacts_outside(state, row, &own.iter().map(String::as_str));
        if !own.is_empty() && !to.is_empty() && are_notifications_on(state) {
            let found = aftermath::collect(&self.hosts, customer).await;
            own = ends_to_notify(own, &found, age, timing(state).0);
            let draft = notification::incident_ended(state, row, &own, &found);
            if own.is_empty() || !self.send(state, customer, &to, draft).await {
                own.clear();
            }
        }
        done.extend(own);
        if let Some(domain) = done.first() {
            tracing::info!(customer, domain, "a customer's incident has ended");
            self.record(customer, Vec::new(), done).await;
        }
    }

    /// Queues `notification` for the addresses `to`. Returns `false` if there is nobody to notify,
    /// or the notification cannot be queued yet.
    async fn send(
        &self,
        state: &State,
        customer: &str,
        to: &[Address],
        notification: Draft,
    ) -> bool {
        if to.is_empty() || !self.cluster.acts_for_fleet() {
            return false;
        }
        let queued = self.mailer.queue(state, to, &notification).await;
        if let Err(error) = &queued {
            tracing::warn!(customer, %error, "cannot queue a notification yet");
        }
        queued.is_ok()
    }

    /// Records a notification in the replicated state. Retries until the command is applied or
    /// refused, because an unrecorded notification would be sent again.
    async fn record(
        &self,
        customer: &str,
        started: Vec<(String, IncidentNotice)>,
        ended: Vec<String>,
    ) {
        let customer = customer.to_owned();
        let command = IncidentCommand::Notified { customer, started, ended };
        let request = Request::new(random_id(), ACTOR, wall_time(), command);
        loop {
            match self.cluster.propose(request.clone()).await {
                Ok(Ok(_)) => return,
                Ok(Err(refusal)) => {
                    return tracing::error!(%refusal, "cannot record a notification");
                }
                Err(error) => tracing::debug!(%error, "cannot record a notification yet"),
            }
            sleep(super::INTERVAL_MIN).await;
        }
    }
}
