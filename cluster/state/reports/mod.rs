//! The regular reports to customers: who gets one, which are sent, and the links in them.
//!
//! A report covers whole days in UTC, and begins where the previous one has ended.
//!
//! **Invariant:** a report is recorded before it is queued, so its link works, and the mail that it
//! lists is kept, whatever happens to the host that sends it.

mod commands;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub use commands::{Begun, ReportCommand};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, HOUR, MINUTE, days};
use serde::{Deserialize, Serialize};

use crate::collections::{Sharded, mix};
use crate::customers::Customer;
use crate::hosts::Hash;
use crate::settings::{self, ReportFrequency};
use crate::table::{Table, save_fields};
use crate::{OwnerId, State};

/// The time after midnight at which the first reports are due. The hosts have exchanged the day's
/// counts by then.
const FIRST_DUE: Duration = Duration::from_mins(10);
/// The number of minutes over which the reports of all customers are spread.
const SPREAD_MINUTES: u64 = 230;
/// How long the mail in a report stays after it is sent, which covers a weekend.
pub const RELEASE_TIME: Duration = days(3);
/// How long the link in a report works, which is as long as mail is kept by default.
pub const LINK_LIFETIME: Duration = days(5);
/// The longest time that a report covers if earlier ones could not be sent.
const PERIOD_MAX: Duration = days(14);

/// The first half of the hash of a link's secret.
type LinkKey = u128;

fn link_key(hash: &Hash) -> LinkKey {
    hash.first_chunk().copied().map_or(0, u128::from_be_bytes)
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SentReport {
    since: UnixTime,
    until: UnixTime,
    at: UnixTime,
    link: LinkKey,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Subscription {
    /// The row outlives its customer, so that it returns with one that `apply` has pruned.
    owner: OwnerId,
    /// The customer's own choice, if it has made one.
    frequency: Option<ReportFrequency>,
    /// The time up to which all is reported.
    reported_until: UnixTime,
    /// The reports whose links have not expired, oldest first.
    sent: Vec<SentReport>,
    /// The contacts that want no reports, in lowercase.
    unsubscribed: Vec<String>,
    /// The random number from which the links to unsubscribe are derived.
    salt: Option<u128>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Reports {
    rows: Sharded<Arc<str>, Arc<Subscription>>,
    /// The customer of each link that is not revoked.
    links: Sharded<LinkKey, Arc<str>>,
    /// The start of the period in which the fleet's default was switched on.
    default_since: UnixTime,
}

impl Table for Reports {
    save_fields!(rows, links, default_since);

    fn forget_customer(&mut self, customer: &str) {
        for report in self.rows.get(customer).iter().flat_map(|row| &row.value.sent) {
            self.links.remove(&report.link);
        }
    }
}

impl Reports {
    /// Revokes the link with this hash, and returns whether it was that of a report.
    pub(crate) fn revoke(&mut self, hash: &Hash) -> bool {
        self.links.remove(&link_key(hash)).is_some()
    }

    pub(crate) fn revoke_all(&mut self) {
        self.links = Sharded::default();
    }

    /// Lets reports resume after clocks that were ahead have been corrected.
    pub(crate) fn set_back(&mut self, now: UnixTime) {
        self.default_since = self.default_since.min(now.truncate(DAY));
        for row in self.rows.clone().sorted() {
            self.rows.change(&row.key, |row| {
                let row = Arc::make_mut(row);
                row.reported_until = row.reported_until.min(now.truncate(DAY));
                row.sent.iter_mut().for_each(|report| *report = report.set_back(now));
            });
        }
    }
}

impl SentReport {
    fn set_back(&self, now: UnixTime) -> Self {
        Self { until: self.until.min(now.truncate(DAY)), at: self.at.min(now), ..self.clone() }
    }
}

/// Deletes the reports whose links have expired, and the rows of customers that cannot return.
pub(crate) fn sweep(state: &mut State) {
    let has_expired = |report: &SentReport| report.at + LINK_LIFETIME <= state.clock;
    let reports = &mut state.reports;
    for row in reports.rows.clone().sorted() {
        let id = &*row.key;
        if state.customers.get(id).or(state.sources.removed_customer(id)).is_none() {
            reports.rows.remove(id);
        } else if row.value.sent.iter().any(has_expired) {
            for report in row.value.sent.iter().filter(|report| has_expired(report)) {
                reports.links.remove(&report.link);
            }
            reports.rows.change(id, |row| Arc::make_mut(row).sent.retain(|it| !has_expired(it)));
        }
    }
}

impl ReportFrequency {
    /// Returns the start of the period that contains `time`. A week begins on Monday.
    fn period_start(self, time: UnixTime) -> UnixTime {
        /// January 1, 1970 was a Thursday.
        const FIRST_WEEKDAY: u64 = 3;
        match self {
            Self::Off | Self::Daily => time.truncate(DAY),
            Self::Weekly => time.truncate(DAY) - days((time.periods(DAY) + FIRST_WEEKDAY) % 7),
        }
    }
}

/// A report that has to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueReport {
    pub period: Range<UnixTime>,
    /// When a host last began to send it. Some contacts may have it already.
    pub begun_at: Option<UnixTime>,
}

/// The reports of one customer.
#[derive(Debug, Clone, Copy)]
pub struct ReportsView<'a> {
    state: &'a State,
    id: &'a str,
    owner: OwnerId,
    row: Option<&'a Subscription>,
}

impl<'a> ReportsView<'a> {
    /// Returns the frequency that was chosen for the customer, or `None` if it has the default.
    pub fn choice(self) -> Option<ReportFrequency> {
        self.row?.frequency
    }

    pub fn frequency(self) -> ReportFrequency {
        self.choice().unwrap_or_else(|| self.state.settings.get(settings::customer::REPORT))
    }

    /// Returns the contacts that have unsubscribed, in lowercase.
    pub fn unsubscribed(self) -> &'a [String] {
        self.row.map_or(&[], |row| &row.unsubscribed)
    }

    pub fn is_subscribed(self, contact: &str) -> bool {
        !self.unsubscribed().contains(&contact.to_lowercase())
    }

    /// Returns the secret behind the links to unsubscribe, which exists from the first report on.
    pub fn salt(self) -> Option<u128> {
        self.row?.salt
    }

    /// Returns when a report that ends at `until` would begin.
    pub fn next_since(self, until: UnixTime) -> UnixTime {
        self.reported_until().max(until.truncate(DAY) - PERIOD_MAX)
    }

    /// Returns the time up to which all is reported, or needs no report.
    fn reported_until(self) -> UnixTime {
        let reported = self.row.map(|row| row.reported_until).unwrap_or_default();
        let added = self.frequency().period_start(self.owner.created_at());
        match self.choice() {
            Some(_) => reported,
            None => reported.max(self.state.reports.default_since).max(added),
        }
    }

    fn sent(self) -> impl DoubleEndedIterator<Item = &'a SentReport> {
        self.row.into_iter().flat_map(|row| &row.sent)
    }

    /// Returns the report that is due at `now`.
    pub fn due(self, now: UnixTime) -> Option<DueReport> {
        let (frequency, since) = (self.frequency(), self.reported_until());
        if frequency == ReportFrequency::Off {
            return None;
        }
        if let Some(begun) = self.sent().rfind(|report| report.until > since) {
            return Some(DueReport { period: begun.since..begun.until, begun_at: Some(begun.at) });
        }
        let minutes = u32::try_from(mix(self.owner.number()) % SPREAD_MINUTES).unwrap_or_default();
        let until = frequency.period_start(now - FIRST_DUE - minutes * MINUTE);
        let period = self.next_since(until)..until;
        (since < until).then_some(DueReport { period, begun_at: None })
    }

    /// Returns until when mail that was kept at `kept_at` must stay, because a report lists it, or
    /// is going to.
    pub fn keeps_until(self, kept_at: UnixTime) -> Option<UnixTime> {
        let is_awaited = self.frequency() != ReportFrequency::Off
            && self.state.settings.get(settings::service::NOTIFICATIONS) == "on"
            && self.state.customers.is_active(self.id)
            && kept_at >= self.reported_until();
        // The hour is for the time between recording a report and sending it.
        let listing = self.sent().filter(|report| (report.since..report.until).contains(&kept_at));
        let listed = listing.map(|report| report.at + HOUR + RELEASE_TIME).max();
        listed.max(is_awaited.then(|| kept_at + PERIOD_MAX))
    }
}

impl State {
    /// Returns the reports of the customer `id`.
    pub fn reports<'a>(&'a self, id: &'a str) -> ReportsView<'a> {
        let owner = self.customers.owner(id);
        let row = self.reports.rows.get(id).map(|row| &*row.value).filter(|row| row.owner == owner);
        ReportsView { state: self, id, owner, row }
    }

    /// Returns whether any customer may get reports. This is a quick test.
    pub fn has_reports(&self) -> bool {
        self.reports.rows.len() > 0
            || self.settings.get(settings::customer::REPORT) != ReportFrequency::Off
    }

    /// Returns the customer of the report whose link has this hash, and when the link expires.
    pub fn report_link(&self, hash: &Hash) -> Option<(&Customer, UnixTime)> {
        let id = &self.reports.links.get(&link_key(hash))?.value;
        let report = self.reports(id).sent().find(|report| report.link == link_key(hash))?;
        Some((self.customers.get(id)?, report.at + LINK_LIFETIME))
    }
}
