//! Completes an answer with the records of hosts that did not answer or were removed, from the
//! hosts that keep them, and names what is still missing.

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_cluster::{State, Tenure, settings};
use mxfleet_fleet::peers::{NodeAnswer, QUERY_TIMEOUT, QueryAll, QueryError};
use mxfleet_fleet::trace_log::Source;
use mxfleet_reports::trace::first_kept_us;

use super::gaps::Gap;
use super::handler::{Subject, TraceAnswer, TraceHandler, TraceQuery};

const REMOVED: &str = "was removed";

/// What an answer lacks.
#[derive(Debug, Default)]
pub(super) struct Missing {
    /// Each with its description.
    pub(super) gaps: Vec<(Gap, String)>,
    /// Other reasons, which may pass.
    pub(super) problems: Vec<String>,
}

/// Replace the errors in `answers`. `only`: the name of the one host that was asked.
pub(super) async fn complete(
    traces: &QueryAll<TraceHandler>,
    query: &TraceQuery,
    only: Option<&str>,
    answers: &mut Vec<NodeAnswer<TraceAnswer>>,
) -> Missing {
    let state = traces.local().cluster.view();
    let first_us = first_kept_us(wall_time(), state.settings().get(settings::trace::RETENTION));
    let period_us = match &query.subject {
        Subject::Search(filter) => (filter.since_us, filter.until_us),
        // Any host may have had the message since its arrival.
        Subject::History(id) => (traces.local().queue.clock().date_us(id.time()), None),
        Subject::Follow { .. } => return Missing::default(),
    };
    let is_asked = |name: &str| only.is_none_or(|only| only == name);
    let mut absent = take_absent(&state, answers);
    absent.retain(|(host, _)| is_asked(&host.name));
    let ids: Vec<_> = absent.iter().map(|(host, _)| host.id).collect();
    let sources = traces.local().trace_log.sources(&ids).await;
    let asked = ids.iter().map(|id| {
        let query = TraceQuery { origin: Some(*id), ..query.clone() };
        ask(traces, &state, query, sources.get(id).copied())
    });
    let mut missing = Missing::default();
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
        let mut gaps = Gap::of(&host, error.is_none(), coverage, first_us);
        gaps.retain(|gap| gap.touches(period_us.0, period_us.1));
        if gaps.is_empty() && error.is_some() && !host.is_drained {
            missing.problems.push(format!("{} {why}", host.name)); // it may have later results
        }
        missing.gaps.extend(gaps.into_iter().map(|gap| (gap.clone(), gap.describe(&why))));
    }
    missing
}

/// The hosts without an answer. Members have an error, which is taken out of `answers`.
fn take_absent(
    state: &State,
    answers: &mut Vec<NodeAnswer<TraceAnswer>>,
) -> Vec<(Tenure, Option<QueryError>)> {
    let absent = |host: Tenure| {
        if state.hosts().get(host.id).is_none() {
            // A new host with its disk has its records.
            return (state.losses().successor(host.id) == host.id).then_some((host, None));
        }
        let at = answers.iter().position(|one| one.node == host.name && one.answer.is_err())?;
        Some((host, answers.swap_remove(at).answer.err()))
    };
    state.trace_log().tenures().filter_map(absent).collect()
}

/// Ask the host that keeps the records; `None` if there is none. An error begins with its name.
async fn ask(
    traces: &QueryAll<TraceHandler>,
    state: &State,
    query: TraceQuery,
    source: Option<Source>,
) -> Option<Result<(TraceAnswer, Source), String>> {
    let source = source?;
    let replica = &state.hosts().get(source.replica)?.name;
    let reply = traces.ask_host(replica, &query, QUERY_TIMEOUT)?.receiver.recv().await?;
    let answer = reply.answer.map_err(|error| format!("{replica}, which {error}"));
    Some(answer.map(|answer| (answer, source)))
}
