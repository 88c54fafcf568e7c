//! Ensures that only the first bounce to each VERP return path is processed.

use std::collections::HashSet;
use std::time::Duration;

use mxfleet_base::store::{Presence, Store, StoreError, Table};
use mxfleet_base::system::clock::wall_time;
use parking_lot::Mutex;

use super::VerpToken;

/// How long a bounce is remembered after its token has expired, since a repetition may be queued.
const RETENTION_AFTER_EXPIRY: Duration = Duration::from_hours(24);

/// The set of VERP bounces that have been processed or are being processed.
#[derive(Debug)]
pub struct ProcessedBounces {
    store: Store,
    /// The bounces in progress. They are kept only in memory, so that they are retried after a
    /// crash.
    claimed: Mutex<HashSet<String>>,
}

/// The exclusive right to process a bounce. If dropped before completion, it can be claimed again.
pub(super) struct Claim<'a> {
    bounces: &'a ProcessedBounces,
    key: String,
    expires_s: u32,
}

/// Why a bounce is not processed.
#[derive(Debug)]
pub(super) enum ClaimError {
    Seen,
    /// The table of processed bounces has reached the limit `verp_reports_max`.
    Full,
    Unknown(StoreError),
}

impl ProcessedBounces {
    pub fn new(store: Store) -> Self {
        Self { store, claimed: Mutex::default() }
    }

    pub(super) async fn claim(&self, token: &VerpToken) -> Result<Claim<'_>, ClaimError> {
        let key = format!("{} {}", token.id, token.recipient);
        if !self.claimed.lock().insert(key.clone()) {
            return Err(ClaimError::Seen);
        }
        let claim = Claim { bounces: self, key, expires_s: token.expires_s };
        match self.store.check(Table::Bounces, &claim.key).await.map_err(ClaimError::Unknown)? {
            Presence::Absent => Ok(claim),
            Presence::Present => Err(ClaimError::Seen),
            Presence::Full => Err(ClaimError::Full),
        }
    }
}

impl Claim<'_> {
    pub(super) async fn complete(self) -> Result<(), StoreError> {
        let left =
            Duration::from_secs(u64::from(self.expires_s).saturating_sub(wall_time().secs()));
        self.bounces.store.put(Table::Bounces, &self.key, &(), left + RETENTION_AFTER_EXPIRY).await
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.bounces.claimed.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mxfleet_base::config::Limits;
    use mxfleet_spool::EntryId;

    use super::super::SigningKey;
    use super::*;

    #[tokio::test]
    async fn a_bounce_is_processed_by_one_at_a_time_until_it_is_complete() {
        let (key, id) = (SigningKey::new(1, &[1; 32]), EntryId::new(1, 1).unwrap());
        let [token, other] = [0, 1].map(|n| VerpToken::new(&key, id, n, "a@acme.test", None, 0));
        let limits = Limits { verp_reports_max: 1, ..Limits::default() };
        let bounces = ProcessedBounces::new(Store::temporary(Arc::new(wall_time), &limits));
        let abandoned = bounces.claim(&token).await.unwrap();
        assert!(matches!(bounces.claim(&token).await, Err(ClaimError::Seen)));
        drop(abandoned);
        bounces.claim(&token).await.unwrap().complete().await.unwrap();
        assert!(matches!(bounces.claim(&token).await, Err(ClaimError::Seen)));
        assert!(matches!(bounces.claim(&other).await, Err(ClaimError::Full)));
    }
}
