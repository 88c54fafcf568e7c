//! Completes a trace search for hosts that did not answer or were removed: fetches their records
//! from replicas, and reports what is still missing.

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_fleet::peers::{NodeAnswer, QUERY_TIMEOUT, QueryAll, QueryError};
use mxfleet_fleet::trace_log::BestReplica;
use mxfleet_reports::trace::first_kept_us;
use mxfleet_state::trace_log::Tenure;
use mxfleet_state::{State, settings};

use super::gaps::Gap;
use super::handler::{Subject, TraceAnswer, TraceHandler, TraceQuery};

const REMOVED: &str = "was removed";

/// The records that are missing from the result of a trace search.
#[derive(Debug, Default)]
pub(super) struct MissingRecords {
    /// The periods without records, each with a description for people.
    pub(super) gaps: Vec<(Gap, String)>,
    /// Reasons other than gaps why records may be missing. These reasons may be temporary.
    pub(super) problems: Vec<String>,
}

/// Replaces the errors in `answers` with answers from the replicas of the absent hosts, and returns
/// what is still missing. `only` names the host if just one was asked.
pub(super) async fn fill_from_replicas(
    traces: &QueryAll<TraceHandler>,
    query: &TraceQuery,
    only: Option<&str>,
    answers: &mut Vec<NodeAnswer<TraceAnswer>>,
) -> MissingRecords {
    let state = traces.local().cluster.view();
    let first_us = first_kept_us(wall_time(), state.settings().get(settings::trace::RETENTION));
    let period_us = match &query.subject {
        Subject::Search(filter) => (filter.since_us, filter.until_us),
        // Any host may have had the message at any time since its arrival, so the period has no
        // end.
        Subject::History(id) => (traces.local().queue.clock().date_us(id.time()), None),
    };
    let is_asked = |name: &str| only.is_none_or(|only| only == name);
    let mut absent = take_absent(&state, answers);
    absent.retain(|(host, _)| is_asked(&host.name));
    let ids: Vec<_> = absent.iter().map(|(host, _)| host.id).collect();
    let sources = traces.local().trace_log.best_replicas(&ids).await;
    let asked = ids.iter().map(|id| {
        let query = TraceQuery { origin: Some(*id), ..query.clone() };
        ask_replica(traces, &state, query, sources.get(id).copied())
    });
    let mut missing = MissingRecords::default();
    for ((host, error), kept) in absent.into_iter().zip(join_all(asked).await) {
        let (node, mut coverage) = (host.name.clone(), None);
        match kept {
            Some(Ok((answer, source))) => {
                answers.push(NodeAnswer { node, answer: Ok(answer) });
                coverage = source.coverage;
            }
            Some(Err(why)) => missing.problems.push(format!("the records of {node} are on {why}")),
            None => {}
        }
        let why = error.as_ref().map_or(REMOVED.to_owned(), QueryError::to_string);
        let mut gaps = Gap::for_absent_host(&host, error.is_none(), coverage, first_us);
        gaps.retain(|gap| gap.overlaps(period_us.0, period_us.1));
        if gaps.is_empty() && error.is_some() && !host.is_drained {
            missing.problems.push(format!("{} {why}", host.name)); // it may have later results
        }
        missing.gaps.extend(gaps.into_iter().map(|gap| (gap.clone(), gap.describe(&why))));
    }
    missing
}

/// Returns the hosts that have not answered. For a current member, its error is moved out of
/// `answers` and returned too; a removed host has no error.
fn take_absent(
    state: &State,
    answers: &mut Vec<NodeAnswer<TraceAnswer>>,
) -> Vec<(Tenure, Option<QueryError>)> {
    let absent = |host: Tenure| {
        if state.hosts().get(host.id).is_none() {
            // A removed host does not count as absent if a new host has taken over its disk, and so
            // its records.
            return (state.losses().successor(host.id) == host.id).then_some((host, None));
        }
        let at = answers.iter().position(|one| one.node == host.name && one.answer.is_err())?;
        Some((host, answers.swap_remove(at).answer.err()))
    };
    state.trace_log().tenures().filter_map(absent).collect()
}

/// Sends `query` to the replica that keeps an absent host's records, or returns `None` if there is
/// no replica. An error text begins with the replica's name.
async fn ask_replica(
    traces: &QueryAll<TraceHandler>,
    state: &State,
    query: TraceQuery,
    source: Option<BestReplica>,
) -> Option<Result<(TraceAnswer, BestReplica), String>> {
    let source = source?;
    let replica = &state.hosts().get(source.replica)?.name;
    let reply = traces.ask_host(replica, &query, QUERY_TIMEOUT)?.receiver.recv().await?;
    let answer = reply.answer.map_err(|error| format!("{replica}, which {error}"));
    Some(answer.map(|answer| (answer, source)))
}
