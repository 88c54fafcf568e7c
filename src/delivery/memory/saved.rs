//! Keeps what is worth keeping across a restart in the local store: workarounds, and that a server
//! rejects everybody. Without the latter, a restart would bounce mail that has waited for days.
//!
//! The store may lose any of it, and no delivery waits for a write. Replies are not saved, because
//! they contain mail addresses.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, OnceCell};

use super::{ServerMemory, ServerName, Workarounds};
use crate::base::store::{Store, Table};
use crate::base::system::clock::{self, millis, wall_ms};

/// How long the first connections after a start wait for the store. It usually takes milliseconds.
const RECALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long it is saved that a server rejects everybody, unless that ends. Longer than mail waits
/// by default.
const REJECTION_LIFETIME: Duration = Duration::from_hours(7 * 24);

/// What a fact is about.
#[derive(Debug, Clone)]
pub(super) enum Subject {
    Server(ServerName),
    Domain(String),
}

/// Times are milliseconds since 1970, UTC.
#[derive(Debug, Serialize, Deserialize)]
enum Fact {
    Workarounds { server: ServerName, workarounds: Workarounds, until_ms: u64 },
    RejectsEverybody { domain: String, since_ms: u64 },
}

/// The connection to the store.
#[derive(Debug)]
pub(super) struct Saved {
    store: Store,
    recalled: OnceCell<()>,
    /// Held during a write, so that the last one has the newest fact.
    writing: Mutex<()>,
}

impl ServerMemory {
    /// A memory that survives a restart.
    pub fn with_store(store: Store) -> Self {
        let saved = Saved { store, recalled: OnceCell::new(), writing: Mutex::new(()) };
        Self { saved: Some(saved), ..Self::default() }
    }

    /// Read what was saved before the last restart, unless that has been done.
    pub async fn recall(&self) {
        let Some(Saved { store, recalled, .. }) = &self.saved else { return };
        let read = async || {
            // The store logs its own failures.
            let facts = tokio::time::timeout(RECALL_TIMEOUT, store.values(Table::Servers)).await;
            facts.into_iter().flatten().flatten().for_each(|fact| self.restore(fact));
        };
        recalled.get_or_init(read).await;
    }

    fn restore(&self, fact: Fact) {
        let now_ms = wall_ms();
        match fact {
            Fact::Workarounds { server, workarounds, until_ms } => {
                let left = Duration::from_millis(until_ms.saturating_sub(now_ms));
                self.workarounds.lock().restore(&server, workarounds, clock::now(), left);
            }
            Fact::RejectsEverybody { domain, since_ms } => {
                self.change(&domain, now_ms, |row| row.senders.restore(since_ms, now_ms));
            }
        }
    }

    /// What is known about a subject has changed.
    pub(super) fn save(self: &Arc<Self>, subject: Subject) {
        if self.saved.is_some() {
            let memory = Arc::clone(self);
            tokio::spawn(async move { memory.write(&subject).await });
        }
    }

    async fn write(&self, subject: &Subject) {
        let Some(Saved { store, writing, .. }) = &self.saved else { return };
        let _turn = writing.lock().await;
        let key = match subject {
            Subject::Server((name, address)) => format!("{name} {address}"),
            Subject::Domain(domain) => domain.clone(),
        };
        let written = match self.fact(subject) {
            Some((fact, lifetime)) => store.put(Table::Servers, &key, &fact, lifetime).await,
            None => store.remove(Table::Servers, &key).await.map(drop),
        };
        if let Err(error) = written {
            tracing::debug!(%error, key, "cannot save what was learned about a server");
        }
    }

    /// What is known about a subject now, and for how long.
    fn fact(&self, subject: &Subject) -> Option<(Fact, Duration)> {
        match subject.clone() {
            Subject::Server(server) => {
                let now = clock::now();
                let (workarounds, until) = self.workarounds(&server, now)?;
                let until_ms = wall_ms().saturating_add(millis(until - now));
                Some((Fact::Workarounds { server, workarounds, until_ms }, until - now))
            }
            Subject::Domain(domain) => {
                let since_ms =
                    self.domains.lock().get(&domain)?.senders.rejects_everybody_since()?;
                Some((Fact::RejectsEverybody { domain, since_ms }, REJECTION_LIFETIME))
            }
        }
    }
}
