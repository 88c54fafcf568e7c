//! Answers the queries of other hosts about the statistics.

use std::collections::HashMap;
use std::io;

use mxfleet_cluster::{Cluster, Domain, Host, HostId, State, Topic};
use serde::{Deserialize, Serialize};

use crate::base::smtp::Destination;
use crate::delivery::worker::QueueManager;
use crate::fleet::peers::QueryHandler;
use crate::reports::stats::{Changes, Period, Row, Scope, Stats};

/// The customers and domains with the most mail that a sample has. An answer must not exceed 2 MiB.
const SAMPLED_MAX: usize = 50_000;

/// Reads the statistics and the queue of this host.
#[derive(Clone)]
pub struct StatsHandler {
    /// Has the customers of domains.
    pub cluster: Cluster,
    /// The rows on this host.
    pub stats: Stats,
    /// Has the mail that is queued now.
    pub queue: QueueManager,
}

/// The mail that a graph is about.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    /// The ID of a customer; `None` stands for the fleet.
    pub customer: Option<String>,
    /// The name of one of its domains.
    pub domain: Option<String>,
}

/// A query to a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StatsQuery {
    /// The rows of a period that ends at `now_ms`.
    Rows { subject: Subject, period: Period, now_ms: u64 },
    /// The queued recipients of all scopes.
    Sample,
    /// The rows that have changed after a position, for the host `by`.
    Changes { after: u64, by: HostId },
}

/// The answer of a host. Parts that were not asked for are empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StatsAnswer {
    /// Those of the subject, and those of the fleet, which show whether counts are missing.
    pub rows: Vec<Row>,
    /// The recipients in the queue of this host.
    pub queued: Vec<(Scope, u64)>,
    /// The next changes.
    pub changes: Changes,
    /// Why the last counts are not among the rows.
    pub unwritten: Option<String>,
}

impl Subject {
    /// The scope of its rows.
    pub fn scope(&self) -> Scope {
        self.customer.as_ref().map_or(Scope::FLEET, |id| Scope::of(id, self.domain.as_deref()))
    }

    fn includes(&self, row: Option<&Domain>) -> bool {
        let Some(customer) = &self.customer else { return true };
        let is_named = |row: &Domain| self.domain.as_ref().is_none_or(|name| *name == row.name);
        row.is_some_and(|row| row.customer == *customer && is_named(row))
    }
}

impl QueryHandler for StatsHandler {
    const TOPIC: Topic = Topic::STATS;
    const INCLUDES_RETIRED: bool = true;
    type Query = StatsQuery;
    type Answer = StatsAnswer;

    async fn answer(&self, query: StatsQuery) -> Result<StatsAnswer, String> {
        let handler = self.clone();
        let answer = tokio::task::spawn_blocking(move || handler.read(query)).await;
        let answer = answer.map_err(|error| error.to_string())?;
        answer.map_err(|error| format!("its statistics cannot be read: {error}"))
    }
}

impl StatsHandler {
    fn read(&self, query: StatsQuery) -> io::Result<StatsAnswer> {
        let (state, mut answer) = (self.cluster.view(), StatsAnswer::default());
        match query {
            StatsQuery::Rows { subject, period, now_ms } => {
                answer.unwritten = self.stats.flush().err().map(|error| error.to_string());
                let scope = subject.scope();
                answer.rows = self.stats.read(Scope::FLEET, period, now_ms)?;
                if scope != Scope::FLEET {
                    answer.rows.extend(self.stats.read(scope, period, now_ms)?);
                }
                let queued = self.queued(&state, &subject).map(|(_, recipients)| recipients);
                answer.queued = vec![(scope, queued.sum())];
            }
            StatsQuery::Sample => answer.queued = self.sample(&state),
            StatsQuery::Changes { after, by } => {
                let keeps = state.hosts().get(by).is_some_and(Host::is_in_service);
                answer.changes = self.stats.changes(after, keeps.then_some(by))?;
            }
        }
        Ok(answer)
    }

    /// The recipients of mail from clients in the queue of this host, by destination.
    fn queued<'a>(
        &self,
        state: &'a State,
        subject: &Subject,
    ) -> impl Iterator<Item = (Option<&'a Domain>, u64)> + use<'a> {
        let row = move |to: &Destination| to.relayed_domain().map(|name| state.row_of_queue(name));
        let found = self.queue.destinations(|to| row(to).is_some_and(|row| subject.includes(row)));
        found.into_iter().filter_map(move |view| {
            Some((row(&Destination::from(view.domain.as_str()))?, view.recipients))
        })
    }

    fn sample(&self, state: &State) -> Vec<(Scope, u64)> {
        let mut sums = HashMap::<Scope, u64>::new();
        let all = self.queued(state, &Subject { customer: None, domain: None });
        for (row, recipients) in all.filter(|(_, recipients)| *recipients > 0) {
            let own = row.into_iter().flat_map(|row| {
                [None, Some(row.name.as_str())].map(|domain| Scope::of(&row.customer, domain))
            });
            own.chain([Scope::FLEET]).for_each(|of| *sums.entry(of).or_default() += recipients);
        }
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_unstable_by_key(|(_, recipients)| std::cmp::Reverse(*recipients));
        sums.truncate(SAMPLED_MAX);
        sums
    }
}
