//! Passes the record of a takeover to other hosts. The lost host may return after this one has left
//! the fleet, and must still learn what it must not deliver.
//!
//! **Invariant:** a message is passed on only when it is delivered or has a new copy. Until then,
//! the lost host's disk is its second copy.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::holder::Holder;
use super::lock;
use super::messages::Call;
use crate::spool::EntryId;
use crate::telemetry::metrics::METRICS;

const EVERY: Duration = Duration::from_secs(2);
/// A call rewrites the whole record. So it waits until one in this number of messages is ready, but
/// at most for this number of rounds.
const PART: usize = 10;
/// Messages in one call.
const IDS_MAX: usize = 50_000;

impl Holder {
    /// Pass on what this host takes over. After a restart, everything is passed on again.
    pub(super) async fn share_records(&self) {
        let records = self.records.clone();
        let read = async { tokio::task::spawn_blocking(move || records.all()).await? };
        match read.await {
            Ok(all) => all.into_iter().for_each(|(owner, record)| {
                lock(&self.unshared).entry((owner, record.epoch)).or_default().extend(record.ids);
            }),
            Err(error) => tracing::warn!(%error, "cannot read the records of earlier takeovers"),
        }
        for round in (0..PART).cycle() {
            sleep(EVERY).await;
            if !self.inner.cluster.is_current() {
                continue;
            }
            let state = self.inner.cluster.view();
            let mut unshared = std::mem::take(&mut *lock(&self.unshared));
            unshared.retain(|(owner, epoch), _| state.loss(u64::from(*owner)) == Some(*epoch));
            for (loss, mut ids) in unshared {
                let least = if round == 0 { 1 } else { ids.len() / PART };
                self.share(loss, &mut ids, least).await;
                if !ids.is_empty() {
                    lock(&self.unshared).entry(loss).or_default().append(&mut ids);
                }
            }
        }
    }

    /// Pass on those of `ids` that are safe, if there are at `least` as many. They are removed when
    /// another host has recorded them.
    async fn share(&self, (owner, epoch): (u16, u64), ids: &mut BTreeSet<EntryId>, least: usize) {
        let inner = &self.inner;
        let others = inner.others();
        let is_safe = |id: &EntryId| match inner.spool.has(*id) {
            true => !lock(&inner.ledger).holders(*id).is_empty(),
            false => !inner.spool.is_damaged(*id),
        };
        let safe: Vec<EntryId> = ids.iter().copied().filter(is_safe).collect();
        if safe.len() < least {
            return;
        }
        for part in safe.chunks(IDS_MAX) {
            let call = Call::Share { host: owner, epoch, ids: part.to_vec() }.encode();
            let replies = join_all(others.iter().map(|host| inner.ask(*host, call.clone()))).await;
            if !replies.iter().any(Result::is_ok) {
                return;
            }
            METRICS.message_copies_total.with_label_values(&["shared"]).inc_by(part.len() as u64);
            for id in part {
                ids.remove(id);
            }
        }
    }

    /// Record what another host has taken over.
    pub(super) async fn note_shared(
        &self,
        owner: u16,
        epoch: u64,
        ids: Vec<EntryId>,
    ) -> io::Result<()> {
        let _turn = self.recording.lock().await;
        // The record of another epoch must not replace that of the current one.
        if self.inner.cluster.view().loss(u64::from(owner)) != Some(epoch) {
            return Err(io::Error::other("this host has a different epoch for this loss"));
        }
        let mut record = self.recorded(owner, epoch).await?;
        if ids.iter().all(|id| record.elsewhere.contains(id)) {
            return Ok(()); // the caller has restarted
        }
        record.elsewhere.extend(ids);
        self.record(owner, record).await.map(drop)
    }
}
