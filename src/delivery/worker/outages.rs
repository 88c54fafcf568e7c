//! Delivers the mail that has expired in an outage when that is over, and counts for the customer
//! what has become of its mail.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use mxfleet_base::smtp::Destination;
use mxfleet_base::system::clock::wall_time;
use mxfleet_spool::EntryId;
use mxfleet_state::domains::Period;
use mxfleet_state::settings;
use mxfleet_util::UnixTime;
use mxfleet_util::workers::is_stopping;
use serde::{Deserialize, Serialize};

use super::requeue::PARALLEL_MAX;
use super::{Engine, OperateError, QueueManager};
use crate::attempt::Attempt;
use crate::kept::{KeptIndex, KeptRecipient, has_outage};
use crate::schedule;

/// Who the delivery log names for a requeue that nobody has ordered.
const ACTOR: &str = "the end of the outage";

/// What has become of the mail for some domains since their outages began, in messages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutageMail {
    /// The delayed messages that were delivered since the customer was notified.
    pub delivered: u64,
    /// The messages that are being delivered, or are about to be.
    pub pending: u64,
    /// The messages that have failed, and are delivered again only on request.
    pub kept: u64,
}

impl QueueManager {
    /// Counts this host's mail for `domains`, each with the beginning of its outage.
    ///
    /// # Errors
    ///
    /// Returns [`OperateError::Stopping`] if the node is shutting down.
    pub async fn outage_mail(
        &self,
        domains: Vec<(Period, UnixTime)>,
    ) -> Result<OutageMail, OperateError> {
        let state = self.state();
        let count = move |engine: &Engine, kept: &KeptIndex| {
            let domains = HashMap::<_, _>::from_iter(domains);
            let since = |to: &Destination| domains.get(&to.period(&state)?);
            let earliest = domains.values().min();
            // Each all-clear reads all kept mail. Most of that is spam or older than the outages,
            // and is skipped before the costly search for its route.
            let is_meant = |row: &&KeptRecipient| {
                let has_failed_since = |since: &UnixTime| row.failed_at >= *since;
                row.quarantined().is_none()
                    && earliest.is_some_and(has_failed_since)
                    && since(&row.to.routed(&state)).is_some_and(has_failed_since)
            };
            // Mail moves from the index to the schedule, and from there to the count of deliveries.
            // So it is not missed if they are read in this order.
            let (awaiting, rest): (Vec<_>, Vec<_>) =
                kept.rows().filter(is_meant).partition(|it| it.awaits_recovery());
            let queued: usize =
                schedule::summary_where(&engine.lock().schedule, |to| since(to).is_some())
                    .map(|to| to.due + to.running as usize)
                    .sum();
            let delivered = engine.delivered_late.lock();
            OutageMail {
                delivered: domains.keys().filter_map(|domain| delivered.get(domain)).sum(),
                pending: count_messages(&awaiting) + queued as u64,
                kept: count_messages(&rest),
            }
        };
        self.engine.with_kept_index(count).await
    }

    /// Queues the mail that waits for the end of an outage, if that has come.
    pub(super) async fn deliver_recovered(&self) -> Result<(), OperateError> {
        let (state, cluster) = (self.state(), &self.engine.host.cluster);
        if !cluster.is_current() {
            return Ok(());
        }
        let now = cluster.clock(wall_time()).agreed();
        // A mailbox may be on either route, so a domain is examined if one of them works.
        let view = Arc::clone(&state);
        let due = self.engine.with_kept_index(move |_, kept| {
            let is_due = |row: &&KeptRecipient| row.has_recovered(&view, now);
            let works = |to: &Destination| {
                let routes = [to, &to.on_second_route()];
                to.row(&view).is_some() && routes.iter().any(|to| !has_outage(to, &view, now))
            };
            let ids = kept.awaiting.iter().filter(|(to, _)| works(to)).flat_map(|(_, ids)| ids);
            BTreeSet::from_iter(kept.rows_of(ids).filter(is_due).map(|row| row.id))
        });
        let deliver = async |id: &EntryId| {
            let kept = self.lock_kept_message(*id, |row| row.has_recovered(&state, now)).await?;
            self.queue_again(&kept, kept.message.envelope.requeues.saturating_add(1), ACTOR).await
        };
        let mut result = Ok(());
        for ids in Vec::from_iter(due.await?).chunks(PARALLEL_MAX) {
            if is_stopping() {
                break;
            }
            for queued in join_all(ids.iter().map(deliver)).await {
                result = result.and(queued.map(drop));
            }
        }
        result
    }
}

/// Counts the messages of `rows`, in which those of one message follow each other.
fn count_messages(rows: &[&KeptRecipient]) -> u64 {
    rows.chunk_by(|one, next| one.id == next.id).count() as u64
}

impl Engine {
    /// Counts a delivery if it was delayed, and its customer was notified of an incident.
    pub(super) fn count_late_delivery(&self, attempt: &Attempt) {
        let (Some(domain), state) = (&attempt.domain, self.host.cluster.view()) else { return };
        if state.incidents().last_notice(domain.domain()).is_some()
            && (attempt.message.envelope.requeued_from.is_some()
                || self.clock.age(attempt.id.time())
                    >= state.settings().get(settings::incident::AFTER))
        {
            *self.delivered_late.lock().entry(domain.clone()).or_default() += 1;
        }
    }

    /// Forgets the counts of the domains whose customers have had their all-clear.
    pub(super) fn forget_recovered(&self) {
        let state = self.host.cluster.view();
        let is_notified = |name: &str| state.incidents().last_notice(name).is_some();
        self.delivered_late.lock().retain(|domain, _| is_notified(domain.domain()));
    }
}
