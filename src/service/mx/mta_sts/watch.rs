//! The leader records what DNS has: the MX hosts of domains with a policy, and the published ID.

use std::collections::HashMap;
use std::time::Duration;

use futures_util::future::join_all;
use mxfleet_base::system::clock::wall_time;
use mxfleet_state::State;
use mxfleet_state::mta_sts::MtaStsCommand;
use mxfleet_util::workers::worker;
use mxfleet_util::{UnixTime, tick};
use tokio::time::{Instant, sleep};

use super::Policies;
use super::record::PublishedIds;

/// The pause between two rounds of DNS lookups. The resolver's cache answers them until a TTL has
/// passed.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The number of domains that are looked up concurrently and recorded with one command.
const BATCH_SIZE: usize = 32;
/// The pause after a batch, so that there are at most 128 lookups a second.
const BATCH_PAUSE: Duration = Duration::from_millis(250);
/// The most MX changes of one domain that are recorded within [`CHANGES_PERIOD`]. Each change
/// replaces the ID of all policies, so constantly changing records must be throttled.
const CHANGES_MAX: u32 = 12;
const CHANGES_PERIOD: Duration = Duration::from_hours(1);
/// The actor name of this task's commands, for the audit log.
const ACTOR: &str = "mta-sts";

impl Policies {
    /// Watches the published policy ID and the domains' MX hosts while this node is the leader.
    /// Never returns.
    pub(in crate::mx) async fn run(self) {
        tokio::join!(
            worker("mta-sts-id", self.watch_id()),
            worker("mta-sts-hosts", self.watch_hosts())
        );
    }

    async fn watch_id(&self) {
        loop {
            tick(CHECK_EVERY).await;
            let state = self.cluster.view();
            let Some(newest) = state.mta_sts().id().filter(|_| self.cluster.acts_for_fleet())
            else {
                continue;
            };
            let recorded = state.mta_sts().published_id();
            if recorded < newest {
                let found = PublishedIds::read(&self.dns, &state).await;
                if let Some(id) =
                    found.oldest(newest).filter(|id| (recorded + 1..=newest).contains(id))
                {
                    self.propose(MtaStsCommand::Published { id, ttl_s: found.ttl_s }).await;
                }
            }
            if state.mta_sts().has_expired(self.now()) {
                self.propose(MtaStsCommand::Expire).await;
            }
        }
    }

    async fn watch_hosts(&self) {
        let (mut changes, mut since) = (HashMap::new(), Instant::now());
        loop {
            tick(CHECK_EVERY).await;
            if since.elapsed() >= CHANGES_PERIOD {
                (changes, since) = (HashMap::new(), Instant::now());
            }
            let state = self.cluster.view();
            if state.mta_sts().id().is_none() || !self.cluster.acts_for_fleet() {
                continue;
            }
            let is_calm = |domain: &&str| changes.get(*domain).is_none_or(|n| *n < CHANGES_MAX);
            let domains: Vec<&str> = state.mta_sts().domains().filter(is_calm).collect();
            for batch in domains.chunks(BATCH_SIZE) {
                for domain in self.observe(&state, batch).await {
                    *changes.entry(domain).or_insert(0) += 1;
                }
                sleep(BATCH_PAUSE).await;
            }
        }
    }

    /// Looks up and records the MX hosts of the domains in `batch`, and returns the domains whose
    /// hosts have changed. A failed lookup changes nothing.
    async fn observe(&self, state: &State, batch: &[&str]) -> Vec<String> {
        let found = join_all(batch.iter().map(|domain| self.mx_hosts(domain))).await;
        let found = batch.iter().zip(found);
        let domains: Vec<(String, Vec<String>)> = found
            .filter_map(|(domain, hosts)| Some(((*domain).to_owned(), hosts?)))
            .filter(|(domain, hosts)| state.mta_sts().mx_hosts_differ(domain, hosts, self.now()))
            .collect();
        let names: Vec<String> = domains.iter().map(|(domain, _)| domain.clone()).collect();
        if names.is_empty() || !self.propose(MtaStsCommand::Observed { domains }).await {
            return Vec::new();
        }
        tracing::info!(domains = names.join(" "), "recorded the MX hosts for MTA-STS policies");
        names
    }

    /// Proposes `command` and returns whether it was applied. If not, the next round proposes it
    /// again.
    async fn propose(&self, command: MtaStsCommand) -> bool {
        let outcome = self.cluster.change(ACTOR, self.now(), command).await;
        let is_applied = matches!(outcome, Ok(Ok(_)));
        if !is_applied {
            tracing::debug!(?outcome, "cannot update the MTA-STS policies");
        }
        is_applied
    }

    fn now(&self) -> UnixTime {
        self.cluster.clock(wall_time()).earliest()
    }
}
