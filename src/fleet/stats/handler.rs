//! Answers the queries of other hosts about the statistics.

use std::collections::HashMap;
use std::io;

use mxfleet_base::smtp::Destination;
use mxfleet_cluster::{Cluster, Topic};
use mxfleet_delivery::schedule;
use mxfleet_delivery::worker::QueueManager;
use mxfleet_reports::stats::{Changes, MailboxDays, Period, ProcessCounts, Scope, Stats};
use mxfleet_state::hosts::Host;
use mxfleet_state::{HostId, OwnerId};
use mxfleet_util::{Since, UnixTime};
use serde::{Deserialize, Serialize};

use crate::peers::QueryHandler;

/// The most customers and domains in a sample of the queue; those with the most mail are kept. An
/// answer must not exceed 2 MiB.
const SAMPLED_MAX: usize = 50_000;

/// Reads the statistics and the queue of this host.
#[derive(Clone)]
pub struct StatsHandler {
    /// The replicated state, which lists the hosts.
    pub cluster: Cluster,
    /// The database of statistics on this host.
    pub stats: Stats,
    /// The queue, whose current length is sampled.
    pub queue: QueueManager,
}

/// Selects the mail that a graph shows: that of the fleet, of a host, or of a customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    Fleet,
    Host(HostId),
    /// The graph shows all mail of a customer, or only the mail for one of its domains.
    Customer {
        owner: OwnerId,
        domain: Option<String>,
    },
}

/// A query for the statistics or the queue length of a host.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StatsQuery {
    /// Asks for the rows of a period that ends at `now`.
    Rows { subject: Subject, period: Period, now: UnixTime },
    /// Asks for the number of queued recipients in each scope.
    Sample,
    /// Asks for the rows that have changed after the position `after`. `by` is the asking host.
    Changes { after: u64, by: HostId },
    /// Asks for the newest changes, which may not have reached the asking host yet.
    Latest(Since<19>),
}

/// A host's answer to a `StatsQuery`. Fields that were not asked for are empty.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct StatsAnswer {
    /// The rows of the subject, and the rows of the whole fleet, which show whether counts are
    /// missing.
    pub rows: Vec<ProcessCounts>,
    /// The number of recipients in the queue of the answering host, for each scope.
    pub queued: Vec<(Scope, u64)>,
    /// The next batch of changed rows, in answer to `StatsQuery::Changes`.
    pub changes: Changes,
    /// The error that kept the latest counts from being written, so that they are missing from the
    /// rows.
    pub unwritten: Option<String>,
    /// The number that stands for the answering process in its rows, in answer to `Latest`.
    #[serde(default)]
    pub process: Option<u32>,
    /// The rows of mailboxes that belong to `changes`.
    #[serde(default)]
    pub mailboxes: Vec<MailboxDays>,
}

impl Subject {
    /// Returns the scope under which the statistics of this subject are stored.
    pub fn scope(&self) -> Scope {
        match self {
            Self::Fleet => Scope::FLEET,
            Self::Host(id) => Scope::of_host(*id),
            Self::Customer { owner, domain } => Scope::of(*owner, domain.as_deref()),
        }
    }

    /// Returns whether the mail that is queued for `to` on `host` belongs to this subject.
    fn includes(&self, to: &Destination, host: Option<HostId>) -> bool {
        to.relayed_domain().is_some_and(|name| match self {
            Self::Fleet => true,
            Self::Host(id) => host == Some(*id),
            Self::Customer { owner, domain } => {
                to.owner() == Some(*owner) && domain.as_ref().is_none_or(|own| own == name)
            }
        })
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
            StatsQuery::Rows { subject, period, now } => {
                answer.unwritten = self.stats.flush().err().map(|error| error.to_string());
                let scope = subject.scope();
                answer.rows = self.stats.read(Scope::FLEET, period, period.intervals(now))?;
                if scope != Scope::FLEET {
                    answer.rows.extend(self.stats.read(scope, period, period.intervals(now))?);
                }
                let host = self.cluster.node_id();
                let queued = self.queue.with_schedule(|all| {
                    let wanted =
                        schedule::recipients(all).filter(|(to, _)| subject.includes(to, host));
                    wanted.map(|(_, recipients)| recipients).sum()
                });
                answer.queued = vec![(scope, queued)];
            }
            StatsQuery::Latest(_) => {
                answer.unwritten = self.stats.flush().err().map(|error| error.to_string());
                let (batch, process) = self.stats.latest()?;
                ((answer.changes, answer.mailboxes), answer.process) = (batch, Some(process));
            }
            StatsQuery::Sample => answer.queued = self.sample(),
            StatsQuery::Changes { after, by } => {
                let keeps = state.hosts().get(by).is_some_and(Host::is_in_service);
                let own = self.cluster.node_id().and_then(|id| state.hosts().get(id));
                // A host out of service writes its counts at once, because its drain waits until
                // another host has the last counts.
                if !own.is_some_and(Host::is_in_service) {
                    answer.unwritten = self.stats.flush().err().map(|error| error.to_string());
                }
                (answer.changes, answer.mailboxes) =
                    self.stats.changes(after, keeps.then_some(by))?;
            }
        }
        Ok(answer)
    }

    fn sample(&self) -> Vec<(Scope, u64)> {
        let mut sums = HashMap::<Scope, u64>::new();
        let all: Vec<_> = self.queue.with_schedule(|all| {
            schedule::recipients(all).map(|(to, count)| (to.clone(), count)).collect()
        });
        for (to, recipients) in
            all.iter().filter(|(to, count)| *count > 0 && to.relayed_domain().is_some())
        {
            let own = to
                .owner()
                .into_iter()
                .flat_map(|owner| [None, Some(to.domain())].map(|domain| Scope::of(owner, domain)));
            own.chain([Scope::FLEET]).for_each(|of| *sums.entry(of).or_default() += recipients);
        }
        let own = self.cluster.node_id().map(Scope::of_host).zip(sums.get(&Scope::FLEET).copied());
        let mut sums: Vec<_> = sums.into_iter().chain(own).collect();
        sums.sort_unstable_by_key(|(_, recipients)| std::cmp::Reverse(*recipients));
        sums.truncate(SAMPLED_MAX);
        sums
    }
}
