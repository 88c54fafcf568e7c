//! The figures for billing: one row for each customer or domain.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use clap::ValueEnum;
use mxfleet_base::system::clock::{format_day, wall_time};
use mxfleet_reports::stats::{MAILBOXES_MAX, Measure, Reason, Scope, Stats, Values};
use mxfleet_state::{OwnerId, State};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::DAY;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::StatsCall;
use super::days::{Coverage, unreadable};
use crate::protocol::{ApiError, CallOptions};
use crate::{Admin, Answer, domain_name, run_blocking};

/// The permanent rejections. A sender repeats a temporary one, so those would count a message often.
pub(crate) const REJECTED: [Measure; 4] = [
    Measure::Rejected(Reason::UnknownRecipient),
    Measure::Rejected(Reason::Blacklisted),
    Measure::Rejected(Reason::Filter),
    Measure::Rejected(Reason::Other),
];
const BILLED: [Measure; 4] =
    [Measure::Messages, Measure::Accepted, Measure::Bytes, Measure::Quarantined];

/// What a row of the figures stands for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Grouping {
    Customer,
    Domain,
}

/// The mail of each customer or domain in a range of days.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Billing {
    /// The start of the first day.
    pub since: UnixTime,
    /// The end of the last day.
    pub until: UnixTime,
    /// The rows, in order of customer or domain. A domain has one for each customer that had it.
    pub rows: Vec<BillingRow>,
    /// Whether the figures are final: the last day is over, and there are no problems or gaps.
    pub is_complete: bool,
    /// The counts that are missing now, and may arrive later.
    pub problems: Vec<String>,
    /// The counts that are lost.
    pub gaps: Vec<String>,
}

/// The mail of a customer, or of one of its domains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BillingRow {
    /// The ID of the customer, or `#` and a number if that is no longer known.
    pub customer: String,
    /// The domain, in a list by domain.
    pub domain: Option<String>,
    /// Whether the customer was removed. A present customer with the same ID is another one.
    pub is_former: bool,
    /// The number of messages that were accepted, or released from the quarantine.
    pub messages: u64,
    /// The number of their recipients.
    pub recipients: u64,
    /// Their size, with the header fields of the fleet.
    pub bytes: u64,
    /// The number of recipients that were rejected permanently.
    pub rejected: u64,
    /// How many of those had their message put into the quarantine.
    pub quarantined: u64,
    /// The number of different mailboxes to which mail was delivered.
    pub mailboxes: u64,
}

impl BillingRow {
    /// The names of the [`Self::figures`].
    pub const FIGURES: [&str; 6] =
        ["Messages", "Recipients", "Bytes", "Rejected", "Quarantined", "Mailboxes"];

    pub fn figures(&self) -> [u64; 6] {
        [
            self.messages,
            self.recipients,
            self.bytes,
            self.rejected,
            self.quarantined,
            self.mailboxes,
        ]
    }

    fn of(values: &Values) -> Self {
        let [messages, recipients, bytes, quarantined] = BILLED.map(|it| values.get(it));
        let rejected = REJECTED.iter().map(|it| values.get(*it)).sum();
        Self { messages, recipients, bytes, rejected, quarantined, ..Self::default() }
    }
}

impl Billing {
    /// Returns the reasons why the figures are not complete.
    pub fn warnings(&self) -> Vec<String> {
        let all = Vec::from_iter(self.problems.iter().chain(&self.gaps).cloned());
        if all.is_empty() && !self.is_complete {
            vec!["the period is not over".to_owned()]
        } else {
            all
        }
    }

    /// Names the first and the last day.
    pub fn period(&self) -> String {
        format!("{} through {} (UTC)", format_day(self.since), format_day(self.until - DAY))
    }
}

/// The customers and domains that a call selects, including former ones.
struct Accounts<'a> {
    /// The ID of each customer, and whether it still exists.
    customers: BTreeMap<OwnerId, (String, bool)>,
    domains: BTreeSet<(&'a str, OwnerId)>,
}

impl<'a> Accounts<'a> {
    /// Selects what `call` names. `only` is the customer that makes the call.
    fn select(state: &'a State, call: &StatsCall, only: Option<OwnerId>) -> Answer<Self> {
        let present = state.domains().iter().map(|row| (row.name.as_str(), row.owner));
        let mut domains = BTreeSet::from_iter(present.chain(state.domains().former_domains()));
        let mut customers = BTreeMap::new();
        for (id, owner) in state.domains().former_customers() {
            customers.insert(owner, (id.to_owned(), false));
        }
        for row in state.customers().iter() {
            customers.insert(state.customers().owner(&row.id), (row.id.clone(), true));
        }
        for (_, owner) in &domains {
            customers.entry(*owner).or_insert_with(|| (format!("#{owner}"), false));
        }
        customers.retain(|owner, (id, _)| {
            only.is_none_or(|it| it == *owner) && call.customer.as_ref().is_none_or(|it| it == id)
        });
        if let Some(id) = call.customer.as_ref().filter(|_| customers.is_empty()) {
            return Err(ApiError::no_such("customer", id, "customer list"));
        }
        let named = call.domain.as_deref().map(domain_name).transpose()?;
        domains.retain(|(name, owner)| {
            customers.contains_key(owner) && named.as_ref().is_none_or(|it| it == name)
        });
        if let Some(name) = named.filter(|_| domains.is_empty()) {
            return Err(call.no_such_domain(&name));
        }
        Ok(Self { customers, domains })
    }

    /// Reads the rows, and returns them with the domains that have too many mailboxes. `counted`
    /// are the `days` that have any rows.
    fn read(
        &self,
        (state, stats): (&State, &Stats),
        by: Grouping,
        (days, counted): (&Range<u64>, BTreeSet<u64>),
    ) -> io::Result<(Vec<BillingRow>, Vec<&'a str>)> {
        let scopes =
            Vec::from_iter(self.domains.iter().map(|(it, owner)| Scope::of(*owner, Some(it))));
        let (mut mailboxes, mut cut) = (BTreeMap::new(), Vec::new());
        if by == Grouping::Customer {
            mailboxes.extend(self.customers.keys().map(|owner| ((None, *owner), 0)));
        }
        for (&(name, owner), found) in self.domains.iter().zip(stats.mailboxes(&scopes, days)?) {
            let key = ((by == Grouping::Domain).then_some(name), owner);
            *mailboxes.entry(key).or_default() += found.count;
            cut.extend(found.is_cut.then_some(name));
        }
        let scopes = Vec::from_iter(mailboxes.keys().map(|(name, owner)| Scope::of(*owner, *name)));
        let sums = stats.sums(scopes.iter().copied(), &[BILLED, REJECTED].concat(), counted)?;

        let mut rows = Vec::new();
        for (((name, owner), mailboxes), scope) in mailboxes.into_iter().zip(scopes) {
            let (customer, exists) = self.customers.get(&owner).cloned().unwrap_or_default();
            let has = |name| state.domains().get(name).is_some_and(|row| row.owner == owner);
            let (domain, is_former) = (name.map(str::to_owned), !exists);
            let counts = sums.get(&scope).map(BillingRow::of).unwrap_or_default();
            let row = BillingRow { customer, domain, is_former, mailboxes, ..counts };
            let is_absent =
                is_former || !name.is_none_or(has) || owner.created_at().periods(DAY) >= days.end;
            rows.extend((!is_absent || row.figures() != [0; 6]).then_some(row));
        }
        rows.sort_by(|a, b| (&a.domain, &a.customer).cmp(&(&b.domain, &b.customer)));
        Ok((rows, cut))
    }
}

pub(crate) async fn answer(
    admin: &Admin,
    call: StatsCall,
    options: &CallOptions,
) -> Answer<Billing> {
    let (now, by) = (wall_time(), call.by.unwrap_or(Grouping::Customer));
    let days = call.days(now)?;
    if call.host.is_some() {
        return Err(ApiError::invalid("a host's mail is not counted by customer or domain"));
    }
    if call.domain.is_some() && by == Grouping::Customer {
        return Err(ApiError::invalid(
            "one domain has figures only by domain; its rows name the customers",
        ));
    }
    let (coverage, only) =
        (Coverage::refresh(admin).await?, options.customer.as_ref().map(|it| it.owner));
    let (state, stats) = (admin.view(), admin.stats.local().stats.clone());
    let read = move || {
        let accounts = Accounts::select(&state, &call, only)?;
        let found = accounts.read((&state, &stats), by, (&days, coverage.counted(&days)));
        let ((rows, cut), mut gaps) = (found.map_err(unreadable)?, coverage.gaps(&days));
        let too_many =
            |name| format!("{name} has more mailboxes than the {MAILBOXES_MAX} that count");
        gaps.extend(cut.into_iter().map(too_many));
        let [since, until] = [days.start, days.end].map(|day| UnixTime::from_periods(day, DAY));
        let problems = coverage.problems(&days);
        let is_complete = until <= now && problems.is_empty() && gaps.is_empty();
        Ok(Billing { since, until, rows, is_complete, problems, gaps })
    };
    run_blocking(read).await?
}
