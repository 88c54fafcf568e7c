//! Sends all trace logs on this host to their replicas, every two seconds.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_reports::trace::{Trace, TraceLogSummary, address_hash};
use mxfleet_state::hosts::Host;
use mxfleet_state::{HostId, State};
use mxfleet_util::tick;

use super::push::{Push, ReplicaProgress};
use super::{Inner, ROUND_EVERY};
use crate::peers::QUERY_TIMEOUT;

/// The longest time in one round for exporting earlier records from the databases to the trace log.
const EXPORT_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a handover waits until the last rejections are written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// A failure to replicate is logged when it has lasted this long, which is longer than the restart
/// of a replica.
const LOG_AFTER: Duration = Duration::from_mins(1);

/// The state that is carried from one round of replication to the next.
struct Rounds<'a> {
    inner: &'a Inner,
    /// What each replica has of each trace log, by origin and replica.
    known: HashMap<(HostId, HostId), ReplicaProgress>,
    /// When this host was last up to date with all erasures of addresses; `None` before the first
    /// time.
    erased: Option<Instant>,
}

pub(super) async fn run(inner: &Inner) {
    let mut rounds = Rounds { inner, known: HashMap::new(), erased: None };
    let (mut worked, mut is_logged) = (Instant::now(), false);
    loop {
        let start = Instant::now();
        let is_thorough = {
            let progress = inner.progress.lock();
            progress.wanted > progress.handed_over
        };
        let obstacle = rounds.round(is_thorough).await.err();
        match &obstacle {
            None => (worked, is_logged) = (start, false),
            Some(what) if !is_logged && worked.elapsed() >= LOG_AFTER => {
                tracing::warn!("records of the trace lack a copy; this host waits for {what}");
                is_logged = true;
            }
            Some(_) => {}
        }
        {
            let mut progress = inner.progress.lock();
            if is_thorough && obstacle.is_none() {
                progress.handed_over = Some(start);
            }
            progress.obstacle = obstacle;
        }
        tick(ROUND_EVERY).await;
    }
}

impl Rounds<'_> {
    /// Runs one round of replication. `is_thorough` means that this host is about to leave. The
    /// error describes what the host still waits for.
    async fn round(&mut self, is_thorough: bool) -> Result<(), String> {
        let (inner, state) = (self.inner, self.inner.cluster.view());
        if state.trace_log().tenures().nth(1).is_none() {
            return Ok(());
        }
        let is_witness = !inner.trace.witnessed_hosts().is_empty();
        let node = inner.node;
        let local = inner.blocking(move |trace| {
            Ok((
                complete_own_log(trace, node, is_thorough),
                trace.logs().last_erasure(),
                trace.logs().summaries(),
            ))
        });
        let (prepared, last_erased, holdings) = local.await?;
        let erased = self.erase(&state, last_erased, prepared.is_ok()).await;
        let pushed = self.push(&state, &holdings, is_thorough).await;
        prepared.and(erased).and(pushed)?;
        if is_thorough && state.trace_log().replicas(inner.node).is_empty() {
            return Err("another host in service, to store its trace".to_owned());
        }
        if is_thorough && is_witness {
            return Err("other hosts to confirm the last results that it has witnessed".to_owned());
        }
        Ok(())
    }

    /// Erases the addresses whose `mxfleet forget` did not reach this host. The addresses are
    /// searched in the trace logs, so these must be complete. `done` is the number of the last
    /// erasure on this host.
    async fn erase(&mut self, state: &State, done: u64, is_complete: bool) -> Result<(), String> {
        let last = state.trace_log().last_erasure();
        if done != last {
            // An erasure counts as missed only after a timeout, because `mxfleet forget` may still
            // be on its way here, and counts the records that it erases.
            let is_missed = self.erased.is_none_or(|at| at.elapsed() > QUERY_TIMEOUT);
            if !is_missed || !is_complete || (done > last && !self.inner.cluster.is_current()) {
                return Err("an address to be erased".to_owned());
            }
            let hashes: HashSet<_> = state.trace_log().erased_after(done).collect();
            let state = state.clone();
            let erase = self.inner.blocking(move |trace| {
                let is_erased = |address: &str| {
                    hashes.contains(&address_hash(&state.canonical_mailbox(address)))
                };
                let found = trace.logs().find_addresses(is_erased)?;
                for mailbox in
                    found.iter().map(|one| state.canonical_mailbox(one)).collect::<HashSet<_>>()
                {
                    trace.erase(&state.person(&mailbox), None)?;
                }
                trace.logs().set_last_erasure(last)
            });
            erase.await.map_err(|why| format!("an address to be erased: {why}"))?;
        }
        self.erased = Some(Instant::now());
        Ok(())
    }

    async fn push(
        &mut self,
        state: &State,
        holdings: &BTreeMap<HostId, TraceLogSummary>,
        is_thorough: bool,
    ) -> Result<(), String> {
        let (inner, mut before) = (self.inner, std::mem::take(&mut self.known));
        let mut pushes = Vec::new();
        let mut surplus = BTreeMap::new();
        for origin in state.trace_log().tenures().map(|tenure| tenure.id) {
            let Some(holding) = holdings.get(&origin) else { continue };
            let is_surplus = is_surplus(state, inner.node, origin);
            surplus.extend(is_surplus.then_some((origin, holding)));
            for replica in
                state.trace_log().replicas(origin).into_iter().filter(|id| *id != inner.node)
            {
                let known = before.remove(&(origin, replica));
                pushes.push(async move {
                    let push = Push { inner, origin, replica, holding };
                    (push.run(known, is_thorough || is_surplus).await, push)
                });
            }
        }
        let mut result = Ok(());
        for (pushed, Push { origin, replica, holding, .. }) in join_all(pushes).await {
            let name = state.hosts().get(replica).map_or("a host", |host| host.name.as_str());
            let obstacle = match pushed {
                Ok((known, lacking)) => {
                    self.known.insert((origin, replica), known);
                    (lacking > 0).then(|| format!("{name} to store {lacking} records of the trace"))
                }
                Err(why) => Some(format!("{name} to store the trace: {why}")),
            };
            if let Some(obstacle) = obstacle {
                surplus.remove(&origin);
                result = result.and(Err(obstacle));
            } else if let Some(coverage) = holding.coverage.filter(|_| origin == inner.node) {
                inner.progress.lock().kept_us = coverage.until_us;
            }
        }
        for (origin, holding) in surplus {
            self.discard(origin, holding.clone()).await;
        }
        result
    }

    async fn discard(&self, origin: HostId, holding: TraceLogSummary) {
        let inner = self.inner;
        // The check is repeated, because the replicas may have changed during the round, and may
        // include this host now.
        if is_surplus(&inner.cluster.view(), inner.node, origin)
            && let Err(why) = inner.blocking(move |t| t.logs().discard(origin, &holding)).await
        {
            tracing::warn!(origin, "cannot delete a trace log that other hosts keep now: {why}");
        }
    }
}

/// Brings this host's own trace log up to date with its trace. This function blocks.
fn complete_own_log(trace: &Trace, node: HostId, is_thorough: bool) -> Result<(), String> {
    let complete = || -> std::io::Result<bool> {
        trace.enable_replication(node)?;
        if is_thorough && !trace.flush(FLUSH_TIMEOUT) {
            return Ok(false);
        }
        let (until_us, start) = (trace.sync()?, Instant::now());
        while !trace.logs().export()? && start.elapsed() < EXPORT_TIME_MAX {}
        Ok(trace.logs().advance_coverage(until_us))
    };
    match complete() {
        Ok(true) => Ok(()),
        Ok(false) => Err("its earlier trace to be prepared for other hosts".to_owned()),
        Err(why) => Err(format!("its trace to be prepared for other hosts: {why}")),
    }
}

/// Returns whether `node` can delete the trace log of `origin` once the replicas have it. A host
/// that is out of service deletes nothing, because it may be needed again.
fn is_surplus(state: &State, node: HostId, origin: HostId) -> bool {
    let serves = state.hosts().get(node).is_some_and(Host::is_in_service);
    let is_needed = origin == node || state.trace_log().replicas(origin).contains(&node);
    serves && state.losses().epoch(node).is_none() && !is_needed
}
