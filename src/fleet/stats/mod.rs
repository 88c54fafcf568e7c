//! Gives every host the statistics of all others, and measures the queues of the fleet.
//!
//! The hosts form a ring in order of ID. Each host asks its predecessors for the rows that have
//! changed, including the rows that they have from other hosts. So the counts of a host outlive it,
//! and a new host gets all earlier counts.

mod handler;

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use mxfleet_reports::stats::{Scope, Stats};
use mxfleet_state::HostId;
use mxfleet_state::hosts::Host;
use mxfleet_util::tick;
use mxfleet_util::workers::{Supervisor, worker};

pub use self::handler::{StatsAnswer, StatsHandler, StatsQuery, Subject};
use super::peers::QueryAll;

/// How often the counts are written to the database; a crash loses those since the last write. Each
/// write changes six pages for each domain with mail, and does so again on every other host.
const WRITE_EVERY: Duration = Duration::from_secs(10);
/// The pause between two rounds of copying statistics from other hosts. Rows change only when they
/// are written.
const COPY_EVERY: Duration = Duration::from_secs(5);
/// The pause between two rounds while another host has more changes to copy, so that a new host
/// that catches up still has capacity for mail.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(100);
/// The number of hosts in service from which a host copies statistics. One is not enough, because
/// it may be cut off from the others.
const SOURCE_HOSTS: usize = 2;
/// How often the queues are measured. The pause grows by `SAMPLE_PAUSE_EACH` for each domain and
/// customer with queued mail, so that measuring takes a fixed share of a processor.
const SAMPLE_EVERY: Duration = Duration::from_secs(5);
const SAMPLE_PAUSE_EACH: Duration = Duration::from_millis(3);
/// The longest pause between two measurements of the queues, because each minute of a graph needs
/// one.
const SAMPLE_PAUSE_MAX: Duration = Duration::from_secs(50);
/// How long another host may take to answer a query for statistics.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Starts the workers that write this host's statistics, copy those of other hosts and measure the
/// queues. `node` is the ID of this host.
pub fn start(hosts: QueryAll<StatsHandler>, node: HostId, workers: &Supervisor) {
    workers.start("stats", async move {
        tokio::join!(
            worker("stats-writer", write(&hosts)),
            worker("stats-copies", copy(&hosts, node)),
            worker("stats-queues", sample_queues(&hosts))
        )
    });
}

async fn write(hosts: &QueryAll<StatsHandler>) {
    let mut is_failing = false;
    loop {
        let written = blocking(hosts, |stats| stats.expire().and(stats.flush())).await;
        match (&written, is_failing) {
            (Err(error), false) => tracing::warn!(%error, "cannot write the statistics"),
            (Ok(()), true) => tracing::info!("the statistics are written again"),
            (Err(_), true) | (Ok(()), false) => {}
        }
        is_failing = written.is_err();
        tick(WRITE_EVERY).await;
    }
}

async fn copy(hosts: &QueryAll<StatsHandler>, node: HostId) {
    loop {
        let state = hosts.local().cluster.view();
        let mut before: Vec<&Host> = state.hosts().iter().filter(|host| host.id != node).collect();
        before.sort_by_key(|host| node.wrapping_sub(host.id));
        let is_alone = !before.iter().any(|host| host.is_in_service());
        let (mut sources, mut pause) = (0, COPY_EVERY);
        for host in before {
            match copy_from(hosts, host, node).await {
                Ok(is_end) => {
                    sources += usize::from(host.is_in_service());
                    pause = if is_end { pause } else { CATCH_UP_PAUSE };
                }
                Err(error) => tracing::debug!(%error, "cannot copy statistics of {}", host.name),
            }
            if sources == SOURCE_HOSTS {
                break;
            }
        }
        if (sources > 0 || is_alone) && pause == COPY_EVERY {
            hosts.local().stats.set_caught_up();
        }
        tick(pause).await;
    }
}

/// Fetches and stores the next changed rows of `host`. Returns whether that host has no further
/// changes.
async fn copy_from(hosts: &QueryAll<StatsHandler>, host: &Host, by: HostId) -> io::Result<bool> {
    let id = host.id;
    let after = blocking(hosts, move |stats| stats.position_of(id)).await?;
    let gone = || io::Error::other("it was removed");
    let query = StatsQuery::Changes { after, by };
    let mut replies = hosts.ask_host(&host.name, &query, TIMEOUT).ok_or_else(gone)?;
    let reply = replies.receiver.recv().await.ok_or_else(gone)?;
    let StatsAnswer { changes, mailboxes, .. } = reply.answer.map_err(io::Error::other)?;
    let is_end = changes.is_end;
    if changes.position != after {
        blocking(hosts, move |stats| stats.merge(Some(id), &(changes, mailboxes))).await?;
    }
    Ok(is_end)
}

/// Periodically adds up the queues of all hosts at one moment, because the sum of their separate
/// peaks would count transferred mail twice. The leader does this; without a leader, every host
/// does.
async fn sample_queues(hosts: &QueryAll<StatsHandler>) {
    let cluster = &hosts.local().cluster;
    let mut scopes = 0;
    loop {
        let pause = SAMPLE_PAUSE_MAX.min(SAMPLE_EVERY + SAMPLE_PAUSE_EACH * scopes);
        tick(Duration::from_secs(pause.as_secs())).await;
        if cluster.is_current() && !cluster.is_leader() {
            continue;
        }
        let mut replies = hosts.ask(&StatsQuery::Sample, TIMEOUT).receiver;
        let mut sums = HashMap::<Scope, u64>::new();
        while let Some(reply) = replies.recv().await {
            // The queue of a silent host is unknown and left out. Once that host is lost, its mail
            // is in the queues of other hosts.
            for (scope, recipients) in reply.answer.into_iter().flat_map(|answer| answer.queued) {
                *sums.entry(scope).or_default() += recipients;
            }
        }
        scopes = u32::try_from(sums.len()).unwrap_or(u32::MAX);
        let stats = hosts.local().stats.clone();
        if let Err(error) =
            tokio::task::spawn_blocking(move || stats.record_queue_sizes(sums)).await
        {
            tracing::warn!(%error, "cannot record the length of the queues");
        }
    }
}

async fn blocking<T: Send + 'static>(
    hosts: &QueryAll<StatsHandler>,
    work: impl FnOnce(&Stats) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let stats = hosts.local().stats.clone();
    tokio::task::spawn_blocking(move || work(&stats)).await?
}
