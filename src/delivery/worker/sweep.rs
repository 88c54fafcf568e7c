//! What happens to kept mail by itself: it is delivered after an outage, is evicted, or gets too
//! old.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use mxfleet_base::system::clock::{self, wall_time};
use mxfleet_base::telemetry::delivery_log::Status;
use mxfleet_base::telemetry::metrics::METRICS;
use mxfleet_spool::{EntryId, SpoolError};
use mxfleet_state::settings;
use mxfleet_util::Ticks;
use mxfleet_util::workers::is_stopping;

use super::requeue::{PARALLEL_MAX, copy_text};
use super::{Engine, OperateError, QueueManager};
use crate::kept::{KeptIndex, budget, select_evictions};

/// How often the budget and the outages are checked.
const INTERVAL: Duration = Duration::from_secs(1);

/// Kept mail may overstay by `queue.keep_failed` divided by this number, seven minutes by default,
/// so that it is released in batches that share a sync.
const GRACE_DIVISOR: u32 = 1000;

/// The most messages that are evicted with one sync. Their records must not overrun the trace.
const EVICTED_AT_ONCE: usize = 500;

const EVICTED: &str = "evicted, because its host keeps more mail than its budget allows";

impl QueueManager {
    /// Looks after kept mail until the stop.
    pub(super) async fn sweep_kept(self) {
        let (mut ticks, mut aged_at) = (Ticks::new(INTERVAL), clock::now());
        while ticks.tick().await {
            self.engine.forget_recovered();
            if self.engine.keeps_nothing() {
                continue;
            }
            // A step that fails is repeated a second later, and does not hinder the others.
            let results = [
                self.evict().await,
                self.release_old(&mut aged_at).await,
                self.deliver_recovered().await,
                self.renew().await,
            ];
            for error in results.into_iter().filter_map(Result::err) {
                tracing::debug!(%error, "cannot look after kept mail now");
            }
        }
    }

    async fn release_old(&self, aged_at: &mut Instant) -> Result<(), OperateError> {
        let (state, host) = (self.state(), &self.engine.host);
        let lifetime = state.settings().get(settings::queue::KEEP_FAILED);
        // An outdated state may lack an outage, or a longer time.
        if clock::now() < *aged_at + lifetime / GRACE_DIVISOR || !host.cluster.is_current() {
            return Ok(());
        }
        *aged_at = clock::now();
        // The age is also checked on the queue clock, which does not jump, so a wrong wall clock
        // releases no recent mail.
        let (now, newest) = (
            host.cluster.clock(wall_time()),
            self.engine.clock.timeline().cutoff_for_age(lifetime),
        );
        let release = move |engine: &Engine, kept: &KeptIndex| {
            let old = kept.rows().take_while(|row| row.id.time() <= newest);
            for row in old.filter(|row| row.kept_until(&state, now.agreed()) <= now.earliest()) {
                engine.host.spool.release_kept(row.id, row.index);
            }
        };
        self.engine.with_kept_index(release).await
    }

    async fn evict(&self) -> Result<(), OperateError> {
        let select = |engine: &Engine, kept: &KeptIndex| {
            let disk = engine.host.spool.disk_bytes();
            match disk.map(|bytes| budget(engine.host.limits.kept_bytes_max, bytes)) {
                Some(budget) if kept.used > budget => select_evictions(kept.rows(), budget),
                Some(_) | None => Vec::new(),
            }
        };
        for ids in self.engine.with_kept_index(select).await?.chunks(EVICTED_AT_ONCE) {
            let mut evicted = Vec::new();
            for id in ids {
                // A message that is busy, gone or unreadable is left to the next round.
                if let Ok(kept) = self.lock_kept_message(*id, |_| true).await {
                    self.release_rows(&kept, Status::Discarded, EVICTED);
                    METRICS.kept_evicted_total.inc();
                    evicted.push(kept);
                }
            }
            self.spool().flush().await?;
        }
        Ok(())
    }

    /// Gives the mail that was kept before cluster version 19 an open record, and so a copy.
    async fn renew(&self) -> Result<(), OperateError> {
        let Ok(version) = self.state().hosts().since(()) else { return Ok(()) };
        let ids = self.engine.with_kept_index(|_, kept| Vec::from_iter(kept.unrenewed.clone()));
        let renew = async |id: &EntryId| {
            let _guard = self.engine.lock_kept(*id)?;
            let message = self.read_queued_or_kept(*id).await?;
            // A crash may have left both messages.
            if message.id == *id {
                let mut draft = self.spool().begin_renewal(&message).map_err(SpoolError::from)?;
                copy_text(&message, &mut draft).await?;
                draft.commit_renewal(&message, version).await?;
            }
            (0..).zip(&message.states).for_each(|(at, _)| self.spool().release_kept(*id, at));
            Ok(self.spool().flush().await?)
        };
        for ids in ids.await?.chunks(PARALLEL_MAX).take_while(|_| !is_stopping()) {
            join_all(ids.iter().map(renew))
                .await
                .into_iter()
                .collect::<Result<(), OperateError>>()?;
        }
        Ok(())
    }
}
