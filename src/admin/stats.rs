//! The statistics of all hosts, for graphs and for `mxfleet stats`.

pub(crate) mod billing;
pub(crate) mod days;

use std::collections::{BTreeMap, HashMap};
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use clap::Args;
use mxfleet_base::system::clock::wall_time;
use mxfleet_fleet::peers::{NodeAnswer, QueryAll};
pub use mxfleet_fleet::stats::StatsHandler;
use mxfleet_fleet::stats::{StatsAnswer, StatsQuery, Subject};
use mxfleet_reports::stats::{Key, Measure, ProcessCounts, Scope, Values};
pub use mxfleet_reports::stats::{Period, Reason};
use mxfleet_state::State;
use mxfleet_util::UnixTime;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::billing::{Billing, BillingRow, Grouping};
use self::days::{Coverage, unreadable};
use super::protocol::ApiError;
use super::{Admin, Answer, domain_name, run_blocking};

/// How long to wait for a host's statistics. The timeout is short because a web page waits, and
/// other hosts have all but the latest counts of a late host.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A request for mail statistics: the period, and optionally a customer, domain or host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Args)]
#[command(after_help = "Example: mxfleet stats --since 7d --until today --by customer")]
#[serde(default)]
pub struct StatsCall {
    /// The time to show
    #[arg(long, value_enum, default_value_t, conflicts_with_all = ["since", "until", "by"])]
    pub period: Period,
    /// Only the mail of this customer
    #[arg(long, value_name = "ID")]
    pub customer: Option<String>,
    /// Only the mail for this domain, while its present customer had it
    #[arg(long, value_name = "NAME")]
    pub domain: Option<String>,
    /// Only the mail that this host has handled; not with a customer or a domain
    #[arg(long, value_name = "NAME")]
    pub host: Option<String>,
    /// Instead of a period: whole days in UTC from this one on, at most 400 days ago
    #[arg(long, value_name = "DATE")]
    pub since: Option<String>,
    /// With --since: only the days before this one
    #[arg(long, value_name = "DATE")]
    pub until: Option<String>,
    /// Show the figures for billing, with one row for each customer or domain; without --since,
    /// those of 30 days
    #[arg(long, value_enum)]
    pub by: Option<Grouping>,
}

impl StatsCall {
    fn no_such_domain(&self, name: &str) -> ApiError {
        match &self.customer {
            Some(id) => ApiError::not_found(format!("customer {id} has no domain {name}")),
            None => ApiError::no_such("domain", name, "domain list"),
        }
    }
}

/// Counts of recipients by outcome. Mail that the fleet generates is not counted.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Counts {
    /// The number of recipients of accepted messages.
    pub accepted: u64,
    /// The number of recipients that the next server accepted.
    pub delivered: u64,
    /// The number of recipients whose delivery failed, with or without a bounce.
    pub failed: u64,
    /// The number of recipients that an operator deleted from the queue.
    pub removed: u64,
    /// The number of rejected recipients, by reason. Reasons with a count of zero are omitted.
    pub rejected: BTreeMap<Reason, u64>,
    /// How the accepted mail came from its senders.
    #[serde(default)]
    pub incoming: Encrypted,
    /// How the delivered mail went to the next server.
    #[serde(default)]
    pub outgoing: Encrypted,
}

/// The numbers of recipients whose mail traveled with and without TLS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Encrypted {
    /// The number of recipients whose mail was encrypted.
    pub tls: u64,
    /// The number of recipients whose mail was not.
    pub plain: u64,
}

impl Encrypted {
    fn add(&mut self, other: Self) {
        self.tls += other.tls;
        self.plain += other.plain;
    }

    /// Describes the encrypted part, if there was any mail. It is 100% only if all was encrypted.
    fn part(self) -> Option<String> {
        let all = self.tls + self.plain;
        Some(format!("{}% ({} of {all})", (100 * self.tls).checked_div(all)?, self.tls))
    }
}

/// The mail statistics of one interval: a minute, an hour or a day.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StatsRow {
    /// The start of the period.
    pub start: UnixTime,
    /// The recipients that were handled during the interval, by outcome.
    #[serde(flatten)]
    pub counts: Counts,
    /// The peak number of queued recipients during the interval.
    pub queued: u64,
}

/// The mail statistics of a period, combined from all hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FleetStats {
    /// The period that is covered, which determines whether the rows are minutes, hours or days.
    pub period: Period,
    /// One row for each interval of the period, oldest first. Without `until`, the last row is the
    /// current interval.
    pub rows: Vec<StatsRow>,
    /// The number of recipients that are queued now.
    pub queued: u64,
    /// The hosts whose latest counts are missing, each with the reason.
    pub problems: Vec<String>,
    /// Mail before this time is not counted, or only in part. This is the time
    /// at which a host lost its statistics, and `null` if there is none in the period. With
    /// `since`, `gaps` has this.
    pub counted_since: Option<UnixTime>,
    /// Descriptions of counts that are permanently lost, each with the reason.
    pub gaps: Vec<String>,
}

impl Counts {
    fn from_values(values: &Values) -> Self {
        let rejected = Reason::ALL.map(|reason| (reason, values.get(Measure::Rejected(reason))));
        let encrypted = |measure: fn(bool) -> Measure| Encrypted {
            tls: values.get(measure(true)),
            plain: values.get(measure(false)),
        };
        Self {
            incoming: encrypted(|is_encrypted| Measure::Received { is_encrypted }),
            outgoing: encrypted(|is_encrypted| Measure::Sent { is_encrypted }),
            accepted: values.get(Measure::Accepted),
            delivered: values.get(Measure::Delivered),
            failed: values.get(Measure::Failed).saturating_sub(values.get(Measure::Requeued)),
            removed: values.get(Measure::Removed),
            rejected: rejected.into_iter().filter(|(_, count)| *count > 0).collect(),
        }
    }

    /// Returns which part of the mail was encrypted, in each direction that had any.
    pub fn encrypted_parts(&self) -> Vec<String> {
        let legs = [(self.incoming, "from senders"), (self.outgoing, "to the mail servers")];
        legs.iter().filter_map(|(leg, way)| Some(format!("{} {way}", leg.part()?))).collect()
    }

    /// Returns the number of rejected recipients, summed over all reasons.
    pub fn rejected_total(&self) -> u64 {
        self.rejected.values().sum()
    }
}

impl FleetStats {
    /// Returns the counts summed over all intervals of the period.
    pub fn total(&self) -> Counts {
        let mut total = Counts::default();
        for StatsRow { counts, .. } in &self.rows {
            total.accepted += counts.accepted;
            total.delivered += counts.delivered;
            total.failed += counts.failed;
            total.removed += counts.removed;
            total.incoming.add(counts.incoming);
            total.outgoing.add(counts.outgoing);
            for (reason, count) in &counts.rejected {
                *total.rejected.entry(*reason).or_default() += count;
            }
        }
        total
    }
}

/// Validates a call for statistics and answers it. If the call names both a customer and a domain,
/// the domain must belong to that customer.
pub(super) async fn answer(admin: &Admin, call: StatsCall) -> Answer<FleetStats> {
    let (state, domain) = (admin.view(), call.domain.as_deref().map(domain_name).transpose()?);
    if let Some(id) = call.customer.as_deref().filter(|id| state.customers().get(id).is_none()) {
        return Err(ApiError::no_such("customer", id, "customer list"));
    }
    if let Some(name) = &domain {
        let owner = state.domains().get(name).map(|row| &row.customer);
        if owner.is_none() || call.customer.as_ref().is_some_and(|id| Some(id) != owner) {
            return Err(call.no_such_domain(name));
        }
    }
    if let Some(name) = &call.host {
        if call.customer.is_some() || domain.is_some() {
            return Err(ApiError::invalid("a host's mail is not counted by customer or domain"));
        }
        state.hosts().named(name).ok_or_else(|| ApiError::no_such("host", name, "host list"))?;
    }
    let call = StatsCall { domain, ..call };
    let subject = subject_of(&state, &call);
    if call.since.is_none() && call.until.is_none() {
        return Ok(gather(&admin.stats, subject, call.period).await);
    }
    of_days(admin, subject, call.days(wall_time())?).await
}

/// Returns the statistics of a range of days, with a row for each.
async fn of_days(admin: &Admin, subject: Subject, days: Range<u64>) -> Answer<FleetStats> {
    let (coverage, scope) = (Coverage::refresh(admin).await?, subject.scope());
    let queued = gather(&admin.stats, subject, Period::Hour).await.queued;
    let (stats, period) = (admin.stats.local().stats.clone(), Period::Month);
    let intervals = move || days.start..=days.end - 1;
    let found = run_blocking(move || stats.read(scope, period, intervals())).await?;
    let mut sums = HashMap::<Key, Values>::new();
    for ProcessCounts(key, _, values) in found.map_err(unreadable)? {
        sums.entry(key).or_default().add(&values);
    }
    let rows = rows(&sums, (scope, period), intervals());
    let (problems, gaps) = (coverage.problems(&days), coverage.gaps(&days));
    Ok(FleetStats { period, rows, queued, problems, counted_since: None, gaps })
}

/// Returns whose mail a call is about. `call.domain` must be spelled as in the domain table.
fn subject_of(state: &State, call: &StatsCall) -> Subject {
    let owner = |name| state.domains().get(name).map(|row| row.owner);
    let customer = call.customer.as_deref().map(|id| state.customers().owner(id));
    let owner = call.domain.as_deref().map(|name| owner(name).unwrap_or_default());
    let host = call.host.as_deref().and_then(|name| state.hosts().named(name));
    match (customer.or(owner), host) {
        (Some(owner), _) => Subject::Customer { owner, domain: call.domain.clone() },
        (None, Some(host)) => Subject::Host(host.id),
        (None, None) => Subject::Fleet,
    }
}

/// Queries all hosts for their statistics and combines the answers.
async fn gather(hosts: &QueryAll<StatsHandler>, subject: Subject, period: Period) -> FleetStats {
    let (state, now, scope) = (hosts.local().cluster.view(), wall_time(), subject.scope());
    let mut replies = hosts.ask(&StatsQuery::Rows { subject, period, now }, TIMEOUT).receiver;
    let mut answers = Vec::new();
    while let Some(reply) = replies.recv().await {
        answers.push(reply);
    }
    let found = combine_answers(&state, &answers, (scope, period), now);
    // Record the current queue length as a sample, so that a peak that a viewer has seen stays in
    // the graph.
    let (stats, queued) = (hosts.local().stats.clone(), found.queued);
    drop(tokio::task::spawn_blocking(move || stats.record_queue_sizes([(scope, queued)])));
    found
}

/// Combines the hosts' answers into the fleet's statistics. Several hosts may have copies of a row;
/// the highest values are the latest and are used.
fn combine_answers(
    state: &State,
    answers: &[NodeAnswer<StatsAnswer>],
    (scope, period): (Scope, Period),
    now: UnixTime,
) -> FleetStats {
    let given = || answers.iter().filter_map(|reply| reply.answer.as_ref().ok());
    let mut latest = HashMap::<(Key, u32), Values>::new();
    for ProcessCounts(key, process, values) in given().flat_map(|answer| &answer.rows) {
        latest.entry((*key, *process)).or_default().merge(values);
    }
    let (mut sums, mut fleet) = (HashMap::<Key, Values>::new(), Values::default());
    for ((key, _), values) in latest {
        sums.entry(key).or_default().add(&values);
        if key.2 == Scope::FLEET {
            fleet.add(&values);
        }
    }
    let queued = given().flat_map(|answer| &answer.queued).map(|(_, count)| count).sum();
    let present = Key(period, *period.intervals(now).end(), scope);
    sums.entry(present).or_default().add(&Values::of(Measure::Queued, queued));
    let start = UnixTime::from_periods(*period.intervals(now).start(), period.interval());
    let mut gaps = removed_host_gaps(state, start);
    if fleet.get(Measure::Dropped) > 0 && scope != Scope::FLEET {
        gaps.push("a host has dropped counts that it could not write".to_owned());
    }
    let mut problems: Vec<_> =
        answers.iter().filter_map(|reply| missing_counts_reason(state, reply)).collect();
    problems.sort();
    let counted_since = Some(fleet.get(Measure::Began)).filter(|at| *at > 0).map(UnixTime::from_ms);
    let rows = rows(&sums, (scope, period), period.intervals(now));
    FleetStats { period, rows, queued, problems, counted_since, gaps }
}

fn rows(
    sums: &HashMap<Key, Values>,
    (scope, period): (Scope, Period),
    intervals: RangeInclusive<u64>,
) -> Vec<StatsRow> {
    let row = |interval| {
        let values = sums.get(&Key(period, interval, scope)).copied().unwrap_or_default();
        let (counts, queued) = (Counts::from_values(&values), values.get(Measure::Queued));
        StatsRow { start: UnixTime::from_periods(interval, period.interval()), counts, queued }
    };
    intervals.map(row).collect()
}

/// Returns the reason why counts of the host in `reply` are missing, or `None` if none are missing.
fn missing_counts_reason(state: &State, reply: &NodeAnswer<StatsAnswer>) -> Option<String> {
    let name = &reply.node;
    let has_handed_over = || {
        let host = state.hosts().named(name).map(|host| host.id);
        state.trace_log().tenures().any(|known| Some(known.id) == host && known.is_drained)
    };
    match &reply.answer {
        Ok(StatsAnswer { unwritten, .. }) => {
            unwritten.as_ref().map(|why| format!("{name} cannot write its counts: {why}"))
        }
        Err(_) if has_handed_over() => None,
        Err(error) => Some(format!("{name} {error}, so its latest mail may be missing")),
    }
}

/// Describes each host that was removed without a drain since `start`, and so may have had counts
/// that no other host has. A host whose disk has joined again has brought them back.
fn removed_host_gaps(state: &State, start: UnixTime) -> Vec<String> {
    let removed = state.trace_log().tenures().filter(|host| state.hosts().get(host.id).is_none());
    let removed = removed.filter(|host| !host.is_drained && host.left_at >= Some(start));
    let removed = removed.filter(|host| state.losses().successor(host.id) == host.id);
    let gap = |name| format!("{name} was removed without a drain, so its last mail may be missing");
    removed.map(|host| gap(host.name)).collect()
}
