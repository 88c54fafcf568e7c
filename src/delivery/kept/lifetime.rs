//! Decides how long mail is kept, and which is delivered again by itself after an outage.

use std::time::Duration;

use mxfleet_base::smtp::{Destination, Enhanced};
use mxfleet_state::{State, settings};
use mxfleet_util::duration::days;
use mxfleet_util::{AgreedTime, UnixTime};

use super::KeptRecipient;

/// "Delivery time expired" (RFC 3463 section 3.5).
pub(crate) const EXPIRED: Enhanced = Enhanced(5, 4, 7);

/// What the spool stores instead if the domain had an incident: the failure will probably pass.
pub(crate) const EXPIRED_IN_OUTAGE: Enhanced = Enhanced(4, 4, 7);

/// How long mail is kept for an outage that does not end.
const OUTAGE_MAX: Duration = days(30);

/// How often a text is queued again by itself. An incident also ends when no mail is left to wait,
/// and only another attempt shows whether the server works. With the default `queue.lifetime`, all
/// attempts together last `OUTAGE_MAX`.
const REDELIVERIES_MAX: u8 = 5;

/// Returns whether the server of a destination has an open incident, or is under maintenance.
pub(crate) fn has_outage(to: &Destination, state: &State, now: AgreedTime) -> bool {
    to.route(state).is_some_and(|row| {
        state.incidents().of_domain(&row.name, now).is_some()
            || state.incidents().maintenance_until(&row.name, now).is_some()
    })
}

impl KeptRecipient {
    /// Returns whether the message was queued for the whole of its lifetime.
    pub(super) fn has_expired(&self) -> bool {
        [Some(EXPIRED), Some(EXPIRED_IN_OUTAGE)].contains(&self.dsn)
    }

    /// Returns whether the message is delivered without anybody's order when its outage is over. A
    /// sender that has received a bounce may have sent it again.
    pub(crate) fn awaits_recovery(&self) -> bool {
        self.dsn == Some(EXPIRED_IN_OUTAGE)
            && !self.to.has_bounced
            && self.message.requeues < REDELIVERIES_MAX
    }

    /// Returns whether the message waits for the end of an outage, and its route has none now.
    pub(crate) fn has_recovered(&self, state: &State, now: AgreedTime) -> bool {
        let to = self.to.routed(state);
        self.awaits_recovery() && to.row(state).is_some() && !has_outage(&to, state, now)
    }

    /// Returns until when the message is kept, as far as that is known `now`.
    pub(crate) fn kept_until(&self, state: &State, now: AgreedTime) -> UnixTime {
        let is_on = !state.settings().get(settings::queue::KEEP_FAILED).is_zero();
        let domain = self.to.destination().row(state).filter(|_| is_on);
        let for_report =
            domain.and_then(|it| state.reports(&it.customer).keeps_until(self.failed_at));
        self.usual_end(state, now).max(for_report.unwrap_or_default())
    }

    /// Returns the end of `queue.keep_failed`. For mail that has expired in an outage, that counts
    /// from the end of the outage.
    fn usual_end(&self, state: &State, now: AgreedTime) -> UnixTime {
        let usual = state.settings().get(settings::queue::KEEP_FAILED);
        let to = self.to.routed(state);
        if self.dsn != Some(EXPIRED_IN_OUTAGE) || usual.is_zero() || to.row(state).is_none() {
            return self.failed_at + usual;
        }
        let last = self.failed_at + OUTAGE_MAX.max(usual);
        if self.awaits_recovery() || has_outage(&to, state, now) {
            return last;
        }
        let ends = state.outages().of_domain(&to.route_name()).filter_map(|outage| outage.ended_at);
        let end = ends.filter(|end| *end >= self.failed_at).min();
        last.min(end.unwrap_or(self.failed_at) + usual)
    }
}
