//! Decides which incident notifications are due. This module does no I/O.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use mxfleet_state::State;
use mxfleet_state::incidents::{Cause, Incident, IncidentNotice, ProblemKind};
use mxfleet_util::AgreedTime;

use super::aftermath::Aftermath;

/// A customer is notified when an incident has lasted this multiple of `incident.after`. A server
/// restart takes less time.
const NOTIFY_DELAY_FACTOR: u32 = 2;
/// The multiple of `incident.after` before a customer is notified of a server that other hosts
/// still reach. The delay is long because most network faults are short.
const PATH_NOTIFY_DELAY_FACTOR: u32 = 15;
/// When one domain recovers, the notification waits up to this multiple of `incident.after` for the
/// customer's other domains to recover too.
const RECOVERY_WAIT_FACTOR: u32 = 15;
/// The multiple of `incident.after` for which the all-clear waits for a delivery. Then the customer
/// is only told that no mail waits, so that it can be notified of its next incident.
const DELIVERY_WAIT_FACTOR: u32 = 60;
/// A customer is reminded when the queue lifetime divided by this number is left, which is a day by
/// default.
const REMINDER_DIVISOR: u32 = 5;

/// Returns what the first notification about an incident states.
pub(super) fn first_notice(incident: &Incident<'_>) -> IncidentNotice {
    if incident.is_partial { IncidentNotice::SomeMail } else { IncidentNotice::AllMail }
}

/// Returns the new or worse incidents whose notification is due, by customer ID. `after` is the setting
/// `incident.after`.
pub(super) fn incidents_to_notify<'a>(
    state: &'a State,
    after: Duration,
    agreed: AgreedTime,
) -> BTreeMap<&'a str, Vec<Incident<'a>>> {
    let mut new: BTreeMap<&str, Vec<Incident<'_>>> = BTreeMap::new();
    for incident in state.incidents().open(agreed) {
        let is_known =
            || state.incidents().last_notice(&incident.route.name) >= Some(first_notice(&incident));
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

/// Returns the incidents of which customers must be reminded, because the first waiting message will
/// soon expire, by customer ID.
pub(super) fn incidents_to_remind(
    state: &State,
    agreed: AgreedTime,
) -> BTreeMap<&str, Vec<Incident<'_>>> {
    let expires_within = |incident: &Incident<'_>, divisor: u32| {
        let lifetime = state.incidents().queue_lifetime(state.domains().get(incident.domain));
        let expires_at = incident.since + lifetime;
        (expires_at - lifetime / divisor..expires_at).contains(&agreed.time())
    };
    let mut old: BTreeMap<&str, Vec<Incident<'_>>> = BTreeMap::new();
    for incident in state.incidents().open(agreed) {
        // If some hosts can deliver, the mail moves to them and does not expire.
        let has_waiting_mail =
            incident.cause == Cause::Server && incident.kind != ProblemKind::Slow;
        // One reminder covers all incidents that have used up half of the lifetime.
        if has_waiting_mail
            && expires_within(&incident, 2)
            && state
                .incidents()
                .last_notice(&incident.route.name)
                .is_some_and(|last| last < IncidentNotice::Reminder)
        {
            old.entry(incident.customer).or_default().push(incident);
        }
    }
    old.retain(|_, incidents| incidents.iter().any(|one| expires_within(one, REMINDER_DIVISOR)));
    old
}

/// Returns the domains whose customer is notified now that their incidents have ended, `age` ago.
/// The notification waits for a delivery, and for the mail that is being delivered, so that it can
/// state the result.
pub(super) fn ends_to_notify(
    ended: Vec<String>,
    found: &Aftermath,
    age: Duration,
    after: Duration,
) -> Vec<String> {
    let (repaired, doubtful): (Vec<_>, _) =
        ended.into_iter().partition(|domain| found.repaired.contains(domain));
    match repaired.is_empty() {
        _ if found.mail.pending > 0 && age < after * RECOVERY_WAIT_FACTOR => Vec::new(),
        true if age >= after * DELIVERY_WAIT_FACTOR => doubtful,
        true | false => repaired,
    }
}

/// Returns whether `customer` still has a domain of whose incident it was notified.
pub(super) fn owns(state: &State, customer: &str, domain: &str) -> bool {
    state.domains().route(domain).is_some_and(|row| row.customer == customer)
}

/// The time at which each notified incident was first seen to have ended, by domain.
#[derive(Debug, Default)]
pub(super) struct EndedIncidents(BTreeMap<String, Instant>);

impl EndedIncidents {
    /// Returns how long ago the first of the incidents of `domains` has ended.
    pub(super) fn age(&self, domains: &[String], now: Instant) -> Duration {
        let first = domains.iter().filter_map(|domain| self.0.get(domain)).min();
        first.map_or(Duration::ZERO, |since| now.saturating_duration_since(*since))
    }

    /// Returns the recovered domains whose notification is due, by customer ID.
    pub(super) fn due(
        &mut self,
        state: &State,
        after: Duration,
        now: Instant,
        agreed: AgreedTime,
    ) -> BTreeMap<String, Vec<String>> {
        let incidents = state.incidents();
        let is_open = |customer: &str, domain: &str| {
            // During maintenance the state of the server is unknown, so the incident counts as
            // open.
            owns(state, customer, domain)
                && (incidents.of_domain(domain, agreed).is_some()
                    || incidents.maintenance_until(domain, agreed).is_some())
        };
        let mut due = BTreeMap::new();
        let mut before = std::mem::take(&mut self.0);
        for (customer, domains) in incidents.notified_customers() {
            let mut ended = Vec::new();
            for domain in domains.keys().filter(|domain| !is_open(customer, domain)) {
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
