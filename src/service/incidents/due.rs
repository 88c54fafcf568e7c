//! Decides which incident notifications are due. This module does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mxfleet_cluster::{AgreedTime, Cause, Incident, ProblemKind, State};

/// A customer is notified when an incident has lasted this multiple of `incident.after`. A server
/// restart takes less time.
const NOTIFY_DELAY_FACTOR: u32 = 2;
/// The multiple of `incident.after` before a customer is notified of a server that other hosts
/// still reach. The delay is long because most network faults are short.
const PATH_NOTIFY_DELAY_FACTOR: u32 = 15;
/// When one domain recovers, the notification waits up to this multiple of `incident.after` for the
/// customer's other domains to recover too.
const RECOVERY_WAIT_FACTOR: u32 = 15;

/// Returns the new incidents whose notification is due, by customer ID. `after` is the setting
/// `incident.after`.
pub(super) fn incidents_to_notify<'a>(
    state: &'a State,
    after: Duration,
    agreed: AgreedTime,
) -> BTreeMap<&'a str, Vec<Incident<'a>>> {
    let mut new: BTreeMap<&str, Vec<Incident<'_>>> = BTreeMap::new();
    for incident in state.incidents().open(agreed) {
        let is_known =
            || state.incidents().notifications(incident.customer).domains.contains(incident.domain);
        // Customers are not notified of problems that our hosts cause. The operators must repair
        // those.
        if incident.cause != Cause::Host && !is_known() {
            new.entry(incident.customer).or_default().push(incident);
        }
    }
    let is_due = |incident: &Incident<'_>| {
        let times = match (incident.cause, incident.kind) {
            (Cause::Path, ProblemKind::Down | ProblemKind::Forbidden | ProblemKind::Slow) => {
                PATH_NOTIFY_DELAY_FACTOR
            }
            // Any other path problem means that the server does not allow some of our addresses.
            (Cause::Path, _) | (Cause::Server | Cause::Host, _) => NOTIFY_DELAY_FACTOR,
        };
        incident.since + after.saturating_mul(times) <= agreed.time()
    };
    new.retain(|customer, incidents| {
        incidents.iter().any(is_due)
            && state.incidents().notifications(customer).may_notify(agreed.time())
    });
    new
}

/// The time at which each notified incident was first seen to have ended, by domain.
#[derive(Debug, Default)]
pub(super) struct EndedIncidents(BTreeMap<String, Instant>);

impl EndedIncidents {
    /// Returns the recovered domains whose notification is due, by customer ID.
    pub(super) fn due(
        &mut self,
        state: &State,
        after: Duration,
        now: Instant,
        agreed: AgreedTime,
    ) -> BTreeMap<String, Vec<String>> {
        let incidents = state.incidents();
        let open = incidents.open(agreed);
        let is_open = |domain: &str| {
            // During maintenance the state of the server is unknown, so the incident counts as
            // open.
            Incident::find(&open, domain).is_some()
                || incidents.maintenance_until(domain, agreed).is_some()
        };
        let mut due = BTreeMap::new();
        let mut before = std::mem::take(&mut self.0);
        for (customer, domains) in incidents.notified_customers() {
            let mut ended = Vec::new();
            for domain in domains.iter().filter(|domain| !is_open(domain)) {
                let since = before.remove(domain).unwrap_or(now);
                ended.push((domain.clone(), now.saturating_duration_since(since)));
                self.0.insert(domain.clone(), since);
            }
            let longest = ended.iter().map(|(_, since)| *since).max().unwrap_or_default();
            let wait_max = match ended.len() == domains.len() {
                true => after,
                false => after * RECOVERY_WAIT_FACTOR,
            };
            if !ended.is_empty() && longest >= wait_max {
                let ended = ended.into_iter().map(|(domain, _)| domain).collect();
                due.insert(customer.to_owned(), ended);
            }
        }
        due
    }
}
