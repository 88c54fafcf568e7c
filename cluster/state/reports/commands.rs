//! The commands that choose reports, and record that they are sent.

use std::sync::Arc;

use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};

use super::{SentReport, Subscription, link_key};
use crate::settings::{self, ReportFrequency};
use crate::table::{Table as _, TableCommand};
use crate::{CommandError, CommandResult, OwnerId, State};

/// A report that a host is about to send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Begun {
    pub customer: String,
    /// The version of the customer's row, with the contacts that the link is meant for.
    pub version: u64,
    pub since: UnixTime,
    pub until: UnixTime,
    /// The [earlier attempt](super::DueReport::begun_at) that the host knows of.
    pub after: Option<UnixTime>,
    /// The hash of the secret of the report's link.
    pub link: [u8; 32],
    /// A random number, which becomes the [salt](super::ReportsView::salt) if there is none yet.
    pub salt: u128,
}

/// A command about the reports to customers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReportCommand {
    /// Records reports and their links. One that is no longer due as the host has seen it is left
    /// out, so that of two hosts only one sends it.
    Begin(Vec<Begun>),
    /// Records for each customer the end of a period whose report is queued, or is not needed.
    Finish(Vec<(String, OwnerId, UnixTime)>),
    /// A contact unsubscribes, or takes that back.
    Subscribe { customer: String, contact: String, is_subscribed: bool },
}

impl TableCommand for ReportCommand {
    fn apply(&self, state: &mut State) -> CommandResult {
        match self {
            Self::Begin(all) => Ok(all.iter().filter(|report| begin(state, report)).count() as u64),
            Self::Finish(all) => {
                for (id, owner, until) in all {
                    if state.customers.get(id).is_some() && state.customers.owner(id) == *owner {
                        edit(state, id, |row| row.reported_until = row.reported_until.max(*until));
                    }
                }
                Ok(all.len() as u64)
            }
            Self::Subscribe { customer, contact, is_subscribed } => {
                if !state.customers.require(customer)?.contacts.contains(contact) {
                    return Err(CommandError::not_found("this is no contact of the customer"));
                }
                edit(state, customer, |row| {
                    row.unsubscribed.retain(|other| *other != contact.to_lowercase());
                    row.unsubscribed.extend((!is_subscribed).then(|| contact.to_lowercase()));
                });
                Ok(1)
            }
        }
    }

    fn summary(&self) -> Option<String> {
        match self {
            Self::Begin(_) | Self::Finish(_) => None,
            Self::Subscribe { customer, contact, is_subscribed } => {
                let what = if *is_subscribed { "subscribes to" } else { "unsubscribes from" };
                Some(format!("{contact} {what} the reports of customer {customer}"))
            }
        }
    }
}

fn edit(state: &mut State, id: &str, change: impl FnOnce(&mut Subscription)) {
    let view = state.reports(id);
    let mut row = Subscription { owner: view.owner, ..view.row.cloned().unwrap_or_default() };
    change(&mut row);
    state.reports.rows.put(id.into(), 0, Arc::new(row));
}

fn begin(state: &mut State, report: &Begun) -> bool {
    let &Begun { customer: ref id, version, since, until, after, ref link, salt } = report;
    let (link, at) = (link_key(link), state.clock);
    let due = state.reports(id).due(at);
    let is_expected = due.is_some_and(|due| due.period.start == since && due.begun_at == after);
    if !is_expected || version == 0 || state.customers.version(id) != version {
        return false;
    }
    edit(state, id, |row| {
        row.sent.push(SentReport { since, until, at, link });
        row.salt.get_or_insert(salt);
    });
    state.reports.links.put(link, 0, id.as_str().into());
    true
}

impl State {
    /// Sets a customer's own frequency. The first report covers the period that is running now.
    pub(crate) fn set_report_frequency(&mut self, id: &str, frequency: Option<ReportFrequency>) {
        let before = self.reports(id);
        let new = frequency.unwrap_or_else(|| self.settings.get(settings::customer::REPORT));
        let since = match before.frequency() {
            ReportFrequency::Off => new.period_start(self.clock),
            ReportFrequency::Daily | ReportFrequency::Weekly => before.reported_until(),
        };
        edit(self, id, |row| {
            (row.frequency, row.reported_until) = (frequency, row.reported_until.max(since));
        });
    }

    /// Follows a change of the settings, before which the fleet's default was `before`.
    pub(crate) fn follow_report_default(&mut self, before: ReportFrequency) {
        let now = self.settings.get(settings::customer::REPORT);
        if before == ReportFrequency::Off && now != before {
            self.reports.default_since = now.period_start(self.clock);
        }
    }

    /// Revokes the links of a customer whose contacts have changed, and forgets its former contacts.
    pub(crate) fn follow_contacts(&mut self, id: &str, contacts: &[String]) {
        self.reports.forget_customer(id);
        if !self.reports(id).unsubscribed().is_empty() {
            let is_contact = |one: &String| contacts.iter().any(|it| it.to_lowercase() == *one);
            edit(self, id, |row| row.unsubscribed.retain(is_contact));
        }
    }
}
