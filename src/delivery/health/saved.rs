//! Keeps the workarounds in the local store, so that a restart does not have to find them again.
//!
//! The store may lose any workaround, and no delivery waits for a write. The history of senders and
//! recipients is not saved, because it contains mail addresses.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::store::{Store, Table};
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_util::UnixTime;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OnceCell};

use super::{ServerHealth, ServerName, Workarounds};

/// How long the first connections after a start wait for the saved workarounds. Loading them
/// usually takes milliseconds.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
struct Entry {
    server: ServerName,
    workarounds: Workarounds,
    until: UnixTime,
}

/// Access to the workarounds that are saved in the local store.
#[derive(Debug)]
pub(super) struct WorkaroundStore {
    store: Store,
    recalled: OnceCell<()>,
    /// The lock that orders the writes, so that the last write has the newest workarounds.
    writing: Mutex<()>,
}

impl ServerHealth {
    /// Creates an empty record of server health whose workarounds survive a restart in `store`.
    pub fn with_store(store: Store) -> Self {
        let saved = WorkaroundStore { store, recalled: OnceCell::new(), writing: Mutex::new(()) };
        Self { saved: Some(saved), ..Self::default() }
    }

    /// Loads the workarounds that were saved before the last restart. Later calls do nothing.
    pub async fn load_workarounds(&self) {
        let Some(WorkaroundStore { store, recalled, .. }) = &self.saved else { return };
        let read = async || {
            // Errors are ignored here, because the store logs its own failures.
            let entries = tokio::time::timeout(LOAD_TIMEOUT, store.values(Table::Servers)).await;
            for Entry { server, workarounds, until } in entries.into_iter().flatten().flatten() {
                let left = until - wall_time();
                self.workarounds.lock().restore(&server, workarounds, clock::now(), left);
            }
        };
        recalled.get_or_init(read).await;
    }

    /// Saves the changed workarounds for a server in the background.
    pub(super) fn save(self: &Arc<Self>, server: ServerName) {
        if self.saved.is_some() {
            let health = Arc::clone(self);
            tokio::spawn(async move { health.write(server).await });
        }
    }

    async fn write(&self, server: ServerName) {
        let Some(WorkaroundStore { store, writing, .. }) = &self.saved else { return };
        let _turn = writing.lock().await;
        let (key, now) = (format!("{} {}", server.0, server.1), clock::now());
        let written = match self.workarounds(&server, now) {
            Some((workarounds, until)) => {
                let left = until - now;
                let entry = Entry { server, workarounds, until: wall_time() + left };
                store.put(Table::Servers, &key, &entry, left).await
            }
            None => store.remove(Table::Servers, &key).await.map(drop),
        };
        if let Err(error) = written {
            tracing::debug!(%error, server = key, "cannot save the workarounds for a server");
        }
    }
}
