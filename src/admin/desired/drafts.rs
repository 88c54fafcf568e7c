//! Keeps drafts between the calls of one `export` or `apply`.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use mxfleet_util::random_id;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::super::protocol::ApiError;
use super::super::{Answer, run_blocking};
use super::check::Draft;

/// The most drafts that a node keeps at a time. Each may grow to the size of the replicated state.
const DRAFTS_MAX: usize = 8;
/// A draft is deleted after this time without a call, on the assumption that its `export` or
/// `apply` was interrupted.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The drafts of a node, with the time of their last use.
#[derive(Default)]
pub struct Drafts(Arc<Mutex<HashMap<u64, (Instant, Draft)>>>);

impl Drafts {
    /// Stores `draft` and returns its ID. At the limit, the least recently used draft is deleted,
    /// so that interrupted commands never block a new one.
    pub(super) fn add(&self, draft: Draft) -> u64 {
        let mut drafts = self.0.lock();
        let oldest = drafts.iter().min_by_key(|(_, (used, _))| *used).map(|(id, _)| *id);
        if let Some(id) = oldest.filter(|_| drafts.len() >= DRAFTS_MAX) {
            drafts.remove(&id);
        }
        drop(drafts);
        let id = (random_id() >> 64) as u64;
        self.keep(id, draft);
        id
    }

    /// Runs `work` on the draft `id`, on a blocking thread.
    pub(super) async fn work_on<T: Send + 'static>(
        &self,
        id: u64,
        work: impl FnOnce(&mut Draft) -> T + Send + 'static,
    ) -> Answer<T> {
        let expired =
            || ApiError::unavailable("the node has given up waiting for this command; repeat it");
        let (_, mut draft) = self.0.lock().remove(&id).ok_or_else(expired)?;
        let (result, draft) = run_blocking(move || (work(&mut draft), draft)).await?;
        self.keep(id, draft);
        Ok(result)
    }

    pub(super) async fn remove(&self, id: u64) -> Answer<()> {
        let draft = self.0.lock().remove(&id);
        run_blocking(move || drop(draft)).await
    }

    fn keep(&self, id: u64, draft: Draft) {
        let (drafts, now) = (Arc::clone(&self.0), Instant::now());
        drafts.lock().insert(id, (now, draft));
        tokio::spawn(async move {
            sleep(IDLE_MAX).await;
            drafts.lock().retain(|_, (used, _)| *used > now);
        });
    }
}
