//! Decides which holder takes over a message. It may have two: one was away while the owner
//! replaced its copies.
//!
//! **Invariant:** a holder records a message before it delivers it, and only after all hosts with
//! lower IDs that answer have recorded theirs. So of two holders, only one delivers the message.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use super::holder::Holder;
use super::lock;
use super::messages::Call;
use super::record::TakenOver;
use crate::spool::EntryId;

/// Time for this host to apply the loss that another one has seen already.
const CATCH_UP: Duration = Duration::from_secs(1);
/// How often a takeover is postponed because another host fails to answer.
const RETRIES_MAX: u32 = 3;

/// The messages of a lost host that other hosts have taken over.
#[derive(Default)]
struct Others {
    /// With the host that has done so.
    claimed: HashMap<EntryId, u16>,
    /// Those that are delivered, or have a new copy.
    shared: HashSet<EntryId>,
}

impl Holder {
    /// Record the copies of a lost host as taken over, unless another host has done so. Returns the
    /// whole record.
    pub(super) async fn claim(&self, owner: u16, epoch: u64) -> io::Result<TakenOver> {
        let _turn = self.recording.lock().await;
        let mut record = self.recorded(owner, epoch).await?;
        let mut copies = self.copies_of(owner);
        copies.retain(|(id, _)| !record.ids.contains(id));
        if copies.is_empty() {
            return Ok(record);
        }
        let others = self.records_of_others(owner, epoch).await?;
        for (id, hold) in copies {
            if record.elsewhere.contains(&id) || others.shared.contains(&id) {
                self.release(owner, id);
            } else if let Some(successor) = others.claimed.get(&id) {
                self.hold_for(*successor, id, owner, hold);
            } else {
                record.ids.insert(id);
                lock(&self.unshared).entry((owner, epoch)).or_default().insert(id);
            }
        }
        self.record(owner, record).await
    }

    /// The record for another holder that is about to claim its copies.
    pub(super) async fn record_for(
        &self,
        caller: u16,
        owner: u16,
        epoch: u64,
    ) -> io::Result<TakenOver> {
        let cluster = &self.inner.cluster;
        let is_lost = || cluster.view().loss(u64::from(owner)) == Some(epoch);
        let mut changes = cluster.watch();
        let caught_up = async { while !is_lost() && changes.changed().await.is_ok() {} };
        let comes_first = self.inner.node < u64::from(caller)
            && timeout(CATCH_UP, caught_up).await.is_ok()
            && is_lost()
            && self.inner.loss(&cluster.view()).is_none();
        match comes_first {
            true => self.claim(owner, epoch).await,
            false => self.recorded(owner, epoch).await,
        }
    }

    /// What the other hosts have recorded. One that is down is left out, because a duplicate is
    /// better than a delay. One that fails may be claiming its copies, so it is asked again.
    async fn records_of_others(&self, owner: u16, epoch: u64) -> io::Result<Others> {
        let inner = &self.inner;
        let ask = |host: u64| async move {
            let Some(successor) = u16::try_from(host).ok() else { return Ok(None) };
            if inner.process_of(host).await.is_none() {
                return Ok(None);
            }
            let claimed = inner.list_at(host, |after| Call::Recorded { host: owner, epoch, after });
            let shared = inner.list_at(host, |after| Call::Shared { host: owner, epoch, after });
            Ok::<_, String>(Some((successor, claimed.await?, shared.await?)))
        };
        let mut others = Others::default();
        for answer in join_all(inner.others().into_iter().map(ask)).await {
            match answer {
                Ok(None) => {}
                Ok(Some((successor, claimed, shared))) => {
                    others.claimed.extend(claimed.into_iter().map(|id| (id, successor)));
                    others.shared.extend(shared);
                }
                Err(why) if self.failed_claims.fetch_add(1, Ordering::Relaxed) < RETRIES_MAX => {
                    return Err(io::Error::other(format!("another host did not answer: {why}")));
                }
                Err(why) => tracing::warn!("messages may be delivered twice: {why}"),
            }
        }
        self.failed_claims.store(0, Ordering::Relaxed);
        Ok(others)
    }

    /// What this host has recorded about a loss.
    pub(super) async fn recorded(&self, owner: u16, epoch: u64) -> io::Result<TakenOver> {
        let records = self.records.clone();
        tokio::task::spawn_blocking(move || records.read(owner, epoch)).await?
    }

    /// Replace a record. The caller must have locked `recording`.
    pub(super) async fn record(&self, owner: u16, record: TakenOver) -> io::Result<TakenOver> {
        let records = self.records.clone();
        tokio::task::spawn_blocking(move || records.write(owner, &record).map(|()| record)).await?
    }
}
