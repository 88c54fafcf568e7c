//! Which customers were notified of which incidents.
//!
//! A notification is recorded after it was queued. If the leader stops in between, the next leader
//! sends it again with the same Message-ID.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;
use rpds::RedBlackTreeMapSync;
use serde::{Deserialize, Serialize};

use crate::parts::{Reader, Writer};
use crate::table::Table;

/// The minimum time between two notifications about new incidents: a customer's domains often share
/// a server, and hosts notice its fault in one domain after the other.
const INTERVAL_MIN: Duration = Duration::from_hours(1);
/// The most notifications about new incidents that a customer gets within a day, however often its
/// server fails.
const NOTIFICATIONS_PER_DAY_MAX: usize = 4;

/// What a notification has stated about an incident. Each notice can follow only the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum IncidentNotice {
    /// The server refuses some mail.
    SomeMail,
    /// The server refuses all mail from at least one host.
    AllMail,
    /// The first waiting message will soon expire.
    Reminder,
}

/// The notifications that a customer received about incidents.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct IncidentNotifications {
    /// Domains with an incident that the customer was notified of, each with the last notice.
    pub domains: BTreeMap<String, IncidentNotice>,
    /// When notifications about new incidents were sent, within the last day.
    pub sent_at: Vec<UnixTime>,
}

impl IncidentNotifications {
    /// Returns whether the rate limits allow notifying the customer of new incidents now.
    pub fn may_notify(&self, now: UnixTime) -> bool {
        let within =
            |period: Duration| self.sent_at.iter().filter(|at| now < **at + period).count();
        within(INTERVAL_MIN) == 0 && within(DAY) < NOTIFICATIONS_PER_DAY_MAX
    }
}

/// The incident notifications that each customer received, keyed by customer ID. The outage of a
/// provider brings a command for each of its customers, so a change must not copy the other rows.
#[derive(Debug, Clone, Default)]
pub(super) struct Notifications(RedBlackTreeMapSync<String, IncidentNotifications>);

impl Table for Notifications {
    fn save(&self, out: &mut Writer<'_>) -> io::Result<()> {
        out.rows(&self.0)
    }

    fn load(&mut self, input: &mut Reader<'_>) -> io::Result<()> {
        input.rows(|(customer, row)| self.0.insert_mut(customer, row))
    }
}

impl Notifications {
    pub(super) fn get(&self, customer: &str) -> Option<&IncidentNotifications> {
        self.0.get(customer)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&str, &IncidentNotifications)> {
        self.0.iter().map(|(customer, row)| (customer.as_str(), row))
    }

    /// Records that `customer` was notified of new incidents in the domains `started`, and of their
    /// end in `ended`.
    pub(super) fn record(
        &mut self,
        customer: &str,
        started: &[(String, IncidentNotice)],
        ended: &[String],
        now: UnixTime,
    ) {
        let mut row = self.0.get(customer).cloned().unwrap_or_default();
        row.domains.extend(started.iter().cloned());
        row.domains.retain(|domain, _| !ended.contains(domain));
        if !started.is_empty() {
            row.sent_at.retain(|at| now < *at + DAY);
            row.sent_at.push(now);
        }
        self.0.insert_mut(customer.to_owned(), row);
    }

    pub(super) fn sweep(&mut self, now: UnixTime) {
        let is_needed = |row: &IncidentNotifications| {
            let is_recent = |at: &UnixTime| now < *at + DAY;
            !row.domains.is_empty() || row.sent_at.iter().any(is_recent)
        };
        for (customer, _) in self.0.clone().iter().filter(|(_, row)| !is_needed(row)) {
            self.forget(customer);
        }
    }

    pub(super) fn forget(&mut self, customer: &str) {
        self.0.remove_mut(customer);
    }
}
