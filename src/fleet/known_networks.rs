//! Keeps the networks of known senders across restarts, and fetches the networks that another host
//! knows.
//!
//! Large senders reach every host, so hosts exchange the networks only at startup. Without the
//! exchange, a new host would treat every sender as a stranger.

use std::time::Duration;

use mxfleet_base::store::{Store, Table};
use mxfleet_base::system::clock::wall_time;
use mxfleet_base::system::known_networks::{KNOWN_FOR, KnownNetwork, KnownNetworks};
use mxfleet_cluster::{Cluster, Topic};
use mxfleet_util::tick;
use mxfleet_util::workers::{Supervisor, is_stopping, stopped, until_stop};
use tokio::time::sleep;

use crate::peers::{QUERY_TIMEOUT, QueryAll, QueryHandler};

/// How often the table of known networks is checked for changes to save.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The pause after changes were saved. A crash loses the senders that became known during the
/// pause.
const SAVE_PAUSE: Duration = Duration::from_mins(1);
/// How long a stopping node waits for the local store to save the known networks.
const LAST_SAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before the known networks are requested again, if no other host has answered.
const FETCH_PAUSE: Duration = Duration::from_secs(10);
/// The number of shards of the table in one answer, which must not exceed 2 MiB.
const SHARDS_AT_ONCE: usize = 32;

/// Answers another host's query for shards of the table of known networks. The query is the number
/// of the first shard.
struct ShardQueryHandler(KnownNetworks);

impl QueryHandler for ShardQueryHandler {
    const TOPIC: Topic = Topic::KNOWN_NETWORKS;
    type Query = u8;
    type Answer = Vec<KnownNetwork>;

    async fn answer(&self, first: u8) -> Result<Vec<KnownNetwork>, String> {
        Ok((first..=u8::MAX).take(SHARDS_AT_ONCE).flat_map(|shard| self.0.shard(shard)).collect())
    }
}

/// Loads and saves a node's table of known sender networks, and fills it from another host at
/// startup.
#[derive(Clone)]
pub struct NetworkKeeper {
    cluster: Cluster,
    store: Store,
    hosts: QueryAll<ShardQueryHandler>,
}

impl NetworkKeeper {
    /// Creates the keeper of `known` for the node `name`. The table stays as it is until
    /// [`NetworkKeeper::start`].
    pub fn new(cluster: Cluster, name: &str, known: KnownNetworks, store: Store) -> Self {
        Self {
            hosts: QueryAll::new(cluster.clone(), name, ShardQueryHandler(known)),
            cluster,
            store,
        }
    }

    /// Starts the worker that loads and fetches the known networks, and saves their changes.
    pub fn start(self, workers: &Supervisor) {
        workers.start_graceful("known-networks", async move {
            let work = async {
                until_stop(self.load()).await;
                tokio::join!(until_stop(self.fetch()), self.keep_saving())
            };
            let deadline = async {
                stopped().await;
                sleep(LAST_SAVE_TIMEOUT).await;
            };
            tokio::select! {
            _ = work => {}
            () = deadline => tracing::debug!("the newest known senders are not saved"), }
        });
    }

    fn known(&self) -> &KnownNetworks {
        &self.hosts.local().0
    }

    /// Loads the saved networks. Errors are ignored, because the store logs them and the networks
    /// are learned again.
    async fn load(&self) {
        let shards = self.store.values::<Vec<KnownNetwork>>(Table::Networks).await;
        self.known().merge(shards.into_iter().flatten().flatten(), wall_time());
    }

    /// Fetches the known networks of another host. Retries until one host has answered, or there is
    /// no other host.
    async fn fetch(&self) {
        loop {
            let (state, own) = (self.cluster.view(), self.cluster.node_id());
            let others = state.hosts().iter().filter(|one| one.is_in_service());
            // The oldest host is asked first, because it knows the most networks.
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

    /// Saves changes periodically until the stop. A running save is not interrupted,
    /// because its shards no longer count as changed.
    async fn keep_saving(&self) {
        while !is_stopping() {
            let pause = if self.save().await { SAVE_PAUSE } else { CHECK_EVERY };
            until_stop(tick(pause)).await;
        }
        self.save().await;
    }

    /// Saves the changed shards of the table, and returns whether there were any.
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
