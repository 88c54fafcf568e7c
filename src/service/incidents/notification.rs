//! Builds the notifications that a customer gets when its server fails and when it recovers. This
//! module does no I/O.

use std::collections::BTreeSet;

use mxfleet_state::State;
use mxfleet_state::customers::Customer;
use mxfleet_state::domains::route_label;
use mxfleet_state::incidents::{Cause, Incident, ProblemKind};
use mxfleet_util::duration::spell_duration;

use super::aftermath::Aftermath;
use crate::customers::mail::variables::{self, HostAddress, Incidents, KindVariables, Time};
use crate::customers::mail::{Draft, NotificationKind};

/// The most domains that a notification lists. Further domains are only counted.
const DOMAINS_MAX: usize = 20;

/// Builds the notification that `incidents` have started, or the reminder that their mail will
/// soon expire. The slice must not be empty.
pub fn incident_started(
    state: &State,
    customer: &Customer,
    incidents: &[Incident<'_>],
    is_reminder: bool,
) -> Draft {
    let kinds: BTreeSet<ProblemKind> = incidents.iter().map(|incident| incident.kind).collect();
    let since = incidents.iter().map(|incident| incident.since).min().unwrap_or_default();
    let lifetimes =
        incidents.iter().map(|i| state.incidents().queue_lifetime(state.domains().get(i.domain)));
    let lifetime = lifetimes.min().unwrap_or_default();
    let listed = incidents.iter().take(DOMAINS_MAX).map(|incident| variables::Incident {
        domain: incident.domain.to_owned(),
        second_route: incident.route.is_second_route().then(|| incident.route.route.to_string()),
        problem: incident.kind.as_str(),
        since: Time(incident.since),
        details: incident.reply.to_owned(),
    });
    let is_some_mail = incidents.iter().all(|one| one.is_partial || one.cause == Cause::Path);
    let facts = KindVariables::Incident(Incidents {
        incidents: listed.collect(),
        more_domains: incidents.len().saturating_sub(DOMAINS_MAX),
        problems: kinds.into_iter().map(ProblemKind::as_str).collect(),
        is_partial: incidents.iter().any(|incident| incident.cause == Cause::Path),
        is_some_mail,
        is_reminder,
        addresses: HostAddress::all(state),
        lifetime: spell_duration(lifetime),
        lifetime_hours: lifetime.as_secs() / 3600,
        expires: Time(since + lifetime),
    });
    // Mail programs hide a message whose ID they have seen.
    let name = match (is_reminder, incidents.iter().all(|one| one.is_partial)) {
        (true, _) => "incident-reminder",
        (false, true) => "incident-partial",
        (false, false) => "incident",
    };
    let id = format!("{name}-{}.{}", since.ms(), customer.id);
    Draft::new(NotificationKind::Incident, id, state, customer, facts)
}

/// Builds the notification that the incidents of `domains` have ended.
pub(super) fn incident_ended(
    state: &State,
    customer: &Customer,
    domains: &[String],
    &Aftermath { mail, ref repaired, is_partial }: &Aftermath,
) -> Draft {
    let notifications = state.incidents().notifications(&customer.id);
    let facts = KindVariables::IncidentEnded {
        is_repaired: domains.iter().all(|domain| repaired.contains(domain)),
        delivered: mail.delivered,
        pending: mail.pending,
        kept: mail.kept,
        is_partial,
        domains: domains.iter().take(DOMAINS_MAX).map(|name| route_label(name).into()).collect(),
        more_domains: domains.len().saturating_sub(DOMAINS_MAX),
    };
    let sent_at = notifications.sent_at.last().copied().unwrap_or_default();
    let id =
        format!("incident-end-{}.{}.{}", sent_at.ms(), notifications.domains.len(), customer.id);
    Draft::new(NotificationKind::IncidentEnded, id, state, customer, facts)
}

/// Describes a kind of problem in the words that customers read on their page.
pub fn describe_problem(kind: ProblemKind) -> &'static str {
    match kind {
        ProblemKind::Down => "the server cannot be reached",
        ProblemKind::RejectsRelay => "the server rejects mail from us",
        ProblemKind::RejectsRecipients => "the server rejects mail for valid recipients",
        ProblemKind::Slow => "the server is very slow",
        ProblemKind::Incompatible => "the server lacks a required feature",
        ProblemKind::Certificate => "the server's certificate cannot be verified",
        ProblemKind::Forbidden => "the server has no address that we can use",
        ProblemKind::Loop => "the mail is routed back to us",
    }
}
