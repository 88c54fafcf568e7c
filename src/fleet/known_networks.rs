//! Keeps the networks of known senders across restarts, and gets those of another host.
//!
//! Large senders reach every host, so the hosts exchange them only at a start: a new host would
//! otherwise treat every sender as a stranger.

use std::time::Duration;

use futures_util::future::BoxFuture;
use mxfleet_base::store::{Store, Table};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::known_networks::{KNOWN_FOR, KnownNetwork, KnownNetworks};
use mxfleet_cluster::{Cluster, Topic, tick};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::peers::{QUERY_TIMEOUT, QueryAll, QueryHandler};

/// How often the table is checked for changes.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause after changes were saved. A crash forgets the senders of this time.
const SAVE_PAUSE: Duration = Duration::from_mins(1);
/// How long a stopping node waits for the store.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause if no other host has answered.
const FETCH_PAUSE: Duration = Duration::from_secs(10);
/// Shards in one answer, which must not exceed 2 MiB.
const SHARDS_AT_ONCE: usize = 32;

/// Answers a query for the shards that begin with the given one.
struct Shards(KnownNetworks);

impl QueryHandler for Shards {
    const TOPIC: Topic = Topic::KNOWN_NETWORKS;
    type Query = u8;
    type Answer = Vec<KnownNetwork>;

    async fn answer(&self, first: u8) -> Result<Vec<KnownNetwork>, String> {
        Ok((first..=u8::MAX).take(SHARDS_AT_ONCE).flat_map(|shard| self.0.shard(shard)).collect())
    }
}

/// Loads, fetches and saves the table of a node.
#[derive(Clone)]
pub struct NetworkKeeper {
    cluster: Cluster,
    store: Store,
    hosts: QueryAll<Shards>,
}

impl NetworkKeeper {
    /// For the node with this name. The table stays as it is until [`NetworkKeeper::run`].
    pub fn new(cluster: Cluster, name: &str, known: KnownNetworks, store: Store) -> Self {
        Self { hosts: QueryAll::new(cluster.clone(), name, Shards(known)), cluster, store }
    }

    /// Run until `stop`.
    pub fn run(self, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let work = async {
                stop.run_until_cancelled(self.load()).await;
                tokio::join!(stop.run_until_cancelled(self.fetch()), self.save_until(&stop))
            };
            let deadline = async {
                stop.cancelled().await;
                sleep(LAST_SAVE_TIMEOUT).await;
            };
            tokio::select! {
                _ = work => {}
                () = deadline => tracing::debug!("the newest known senders are not saved"),
            }
        })
    }

    fn known(&self) -> &KnownNetworks {
        &self.hosts.local().0
    }

    /// The store logs its own failures, and the table is learned again.
    async fn load(&self) {
        let shards = self.store.values::<Vec<KnownNetwork>>(Table::Networks).await;
        self.known().merge(shards.into_iter().flatten().flatten(), wall_time());
    }

    /// Ends when one other host has answered, or there is none.
    async fn fetch(&self) {
        loop {
            let (state, own) = (self.cluster.view(), self.cluster.node_id());
            let others = state.hosts().iter().filter(|one| one.is_in_service());
            // The oldest host knows the most.
            let mut others: Vec<_> = others.filter(|one| Some(one.id) != own).collect();
            others.sort_by_key(|host| host.id);
            for host in &others {
                if self.fetch_from(&host.name).await.is_some() {
                    return;
                }
            }
            if others.is_empty() {
                return;
            }
            sleep(FETCH_PAUSE).await;
        }
    }

    async fn fetch_from(&self, host: &str) -> Option<()> {
        for first in (0..=u8::MAX).step_by(SHARDS_AT_ONCE) {
            let reply = self.hosts.ask_host(host, &first, QUERY_TIMEOUT)?.all().await.pop()?;
            self.known().merge(reply.answer.ok()?, wall_time());
        }
        Some(())
    }

    /// `stop` does not interrupt a save, because its shards no longer count as changed.
    async fn save_until(&self, stop: &CancellationToken) {
        while !stop.is_cancelled() {
            let pause = if self.save().await { SAVE_PAUSE } else { CHECK_EVERY };
            stop.run_until_cancelled(tick(pause)).await;
        }
        self.save().await;
    }

    /// Returns whether anything had changed.
    async fn save(&self) -> bool {
        let changed = self.known().take_changed();
        for shard in &changed {
            let (key, networks) = (shard.to_string(), self.known().shard(*shard));
            if let Err(error) = self.store.put(Table::Networks, &key, &networks, KNOWN_FOR).await {
                tracing::debug!(%error, "cannot save the known senders");
            }
        }
        !changed.is_empty()
    }
}
