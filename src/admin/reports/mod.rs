//! The regular reports to customers: what the hosts know for them, and who has unsubscribed.

mod sender;

use std::collections::BTreeMap;
use std::ops::Range;

use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::Topic;
use mxfleet_delivery::kept::Digest;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::peers::{NodeAnswer, QUERY_TIMEOUT, QueryHandler};
use mxfleet_reports::stats::{Measure, Scope, Values};
use mxfleet_service::customers::links;
use mxfleet_service::customers::mail::Draft;
use mxfleet_service::report::{CustomerReport, Findings, Totals, unsubscribe_token};
use mxfleet_state::customers::{Customer, CustomerStatus};
use mxfleet_state::reports::ReportCommand;
use mxfleet_state::settings::{self, ReportFrequency};
use mxfleet_state::{OwnerId, State};
use mxfleet_util::UnixTime;
use mxfleet_util::duration::{DAY, SECOND};

pub use self::sender::send_reports;
pub(crate) use self::sender::subscribers;
use crate::protocol::ApiError;
use crate::quotas::Account;
use crate::stats::billing::REJECTED;
use crate::stats::days::{Coverage, unreadable};
use crate::{Admin, Answer, run_blocking};

const COUNTED: [Measure; 5] = [
    Measure::Accepted,
    Measure::Delivered,
    Measure::Failed,
    Measure::Requeued,
    Measure::Quarantined,
];

/// The period of the report of each customer.
type Periods = BTreeMap<OwnerId, Range<UnixTime>>;

/// Answers which mail this host keeps for the reports of some customers.
pub struct DigestHandler(pub QueueManager);

impl QueryHandler for DigestHandler {
    const TOPIC: Topic = Topic::DIGESTS;
    type Query = Periods;
    type Answer = BTreeMap<OwnerId, Digest>;

    async fn answer(&self, periods: Periods) -> Result<Self::Answer, String> {
        self.0.kept_digests(periods).await.map_err(|error| error.to_string())
    }
}

/// What the hosts know for some reports.
struct Survey {
    findings: BTreeMap<OwnerId, Findings>,
    /// Whether a host has not answered, and its mail is not taken over.
    lacks_host: bool,
}

async fn survey(admin: &Admin, coverage: &Coverage, periods: Periods) -> Answer<Survey> {
    let answers = admin.digests.ask(&periods, QUERY_TIMEOUT).all().await;
    let (state, mut lacks_host) = (admin.view(), false);
    let mut digests = BTreeMap::<OwnerId, Digest>::new();
    for NodeAnswer { node, answer } in answers {
        let is_lost =
            state.hosts().named(&node).is_none_or(|it| state.losses().epoch(it.id).is_some());
        lacks_host |= answer.is_err() && !is_lost;
        for (owner, digest) in answer.into_iter().flatten() {
            digests.entry(owner).or_default().add(digest);
        }
    }
    let mut findings = BTreeMap::new();
    for (owner, period) in periods {
        let days = period.start.periods(DAY)..(period.end - SECOND).periods(DAY) + 1;
        let lacks_counts = !coverage.problems(&days).is_empty() || !coverage.gaps(&days).is_empty();
        let (stats, scope) = (admin.stats.local().stats.clone(), Scope::of(owner, None));
        let read =
            move || stats.sums([scope].into_iter(), &[&COUNTED[..], &REJECTED].concat(), days);
        let sums = run_blocking(read).await?.map_err(unreadable)?;
        let totals = sums.get(&scope).map(totals).unwrap_or_default();
        // A host that is away cannot have kept mail that nobody has counted.
        let lacks_mail = lacks_host && (lacks_counts || totals.quarantined + totals.failed > 0);
        let mail = digests.remove(&owner).unwrap_or_default();
        findings.insert(
            owner,
            Findings { period, totals, mail, is_partial: lacks_counts || lacks_mail },
        );
    }
    Ok(Survey { findings, lacks_host })
}

fn totals(values: &Values) -> Totals {
    let [accepted, delivered, failed, requeued, quarantined] = COUNTED.map(|it| values.get(it));
    let rejected = REJECTED.iter().map(|it| values.get(*it)).sum();
    Totals { accepted, delivered, failed: failed.saturating_sub(requeued), rejected, quarantined }
}

/// Drafts the next report of `customer` with its mail up to now. Its links open nothing.
pub(crate) async fn preview(admin: &Admin, state: &State, customer: &Customer) -> Answer<Draft> {
    let (reports, now) = (state.reports(&customer.id), admin.now());
    let since = match reports.frequency() {
        ReportFrequency::Off => now.time().truncate(DAY) - 6 * DAY,
        ReportFrequency::Daily | ReportFrequency::Weekly => reports.next_since(now.time()),
    };
    let periods = [(state.customers().owner(&customer.id), since..now.time() + SECOND)];
    let mut found = survey(admin, &Coverage::refresh(admin).await?, periods.into()).await?.findings;
    let page =
        state.settings().get(settings::site::URL).map(|site| format!("{site}/customer/EXAMPLE"));
    let findings = found.pop_first().unwrap_or_default().1;
    Ok(CustomerReport::new(state, customer, &findings, page.as_deref(), now).draft(None))
}

/// Describes how the preview differs from what `customer` gets.
pub(crate) fn preview_note(state: &State, customer: &Customer) -> String {
    let none = if state.reports(&customer.id).frequency() == ReportFrequency::Off {
        "; the customer's reports are off"
    } else if customer.status == CustomerStatus::Suspended {
        "; a suspended customer gets none"
    } else if subscribers(state, customer).is_empty() {
        "; no contact is subscribed"
    } else {
        ""
    };
    format!("it has the mail up to now, and its links are examples{none}")
}

/// A contact of a customer, as its link to unsubscribe shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscriber {
    pub contact: String,
    pub is_subscribed: bool,
}

/// Returns the contact of the customer `id` that has `token`, after it has set `is_subscribed`.
pub(crate) async fn subscribe(
    admin: &Admin,
    (id, token): (&str, &str),
    is_subscribed: Option<bool>,
) -> Answer<Subscriber> {
    let state = admin.view();
    let has_token =
        |it: &&String| unsubscribe_token(&state, id, it).is_some_and(|own| own == token);
    let found =
        state.customers().get(id).and_then(|row| Some((row, row.contacts.iter().find(has_token)?)));
    let unknown =
        || ApiError::not_found("This link is invalid, or its address gets no more reports.");
    let (customer, contact) = found.ok_or_else(unknown)?;
    let before = state.reports(id).is_subscribed(contact);
    let (contact, is_subscribed) = (contact.clone(), is_subscribed.unwrap_or(before));
    if is_subscribed != before {
        admin.quotas.count_change(&Account::Customer(id.to_owned()))?;
        let (actor, customer) = (links::actor(customer), id.to_owned());
        let command =
            ReportCommand::Subscribe { customer, contact: contact.clone(), is_subscribed };
        let failed =
            |_| ApiError::unavailable("This did not work. Please try again in a few minutes.");
        admin.cluster.change(&actor, wall_time(), command).await.map_err(failed)??;
    }
    Ok(Subscriber { contact, is_subscribed })
}
