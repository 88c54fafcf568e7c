//! The spool of a simulated machine. Its writer is a task, and it has no housekeeping:
//! `tests/model.rs` covers compaction.

use std::sync::Arc;
use std::time::Instant;

use mxfleet_cluster::simulation::Machine;
use tokio::time::timeout_at;

use super::queue::CommitRate;
use super::writer::Writer;
use super::{OpenError, Recovered, Spool, SpoolConfig, SpoolFs};

impl Spool {
    /// Like [`Spool::open`], without threads.
    pub fn open_simulated(
        config: SpoolConfig,
        fs: Arc<dyn SpoolFs>,
        machine: Arc<dyn Machine>,
    ) -> Result<(Self, Recovered), OpenError> {
        let (spool, recovered, writer) = Self::open_stopped(config, fs)?;
        tokio::spawn(run(writer, machine));
        Ok((spool, recovered))
    }
}

/// Like [`Writer::run`]. Other tasks run, and the machine may fail, between all steps of a round.
async fn run(mut writer: Writer, machine: Arc<dyn Machine>) {
    let (queue, mut requests) = (Arc::clone(&writer.shared.queue), Vec::new());
    loop {
        match writer.deadline() {
            Some(deadline) => drop(timeout_at(deadline.into(), queue.pushed.notified()).await),
            None => queue.pushed.notified().await,
        }
        // With these arguments it does not block.
        queue.take(&mut requests, &mut CommitRate::new(), Some(Instant::now()));
        let close = writer.begin_round(&mut requests);
        machine.access_disk().await;
        if writer.sync_needed && writer.write() {
            machine.access_disk().await;
        }
        writer.finish_round(close.is_some());
        if let Some(answer) = close {
            return writer.close(answer);
        }
    }
}
