//! The spool of a simulated machine. Its writer and its housekeeping are tasks.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use mxfleet_util::simulation::Machine;
use tokio::time::{sleep, timeout_at};

use super::recover::recover;
use super::shared::Shared;
use super::sim_fs::SimFs;
use super::writer::Writer;
use super::{EntryId, OpenError, Ownership, Recovered, Spool, SpoolConfig, SpoolFs, housekeeping};

/// A message or a copy that would be in a spool after a power loss.
#[derive(Debug, Clone)]
pub struct DurableEntry {
    /// The message's queue ID.
    pub id: EntryId,
    /// Whether the spool's host has to deliver the message, rather than holding a copy.
    pub is_owned: bool,
    /// Whether an operator has put the message on hold.
    pub is_held: bool,
    /// For each recipient, whether it has no outcome yet.
    pub is_waiting: Vec<bool>,
    /// For each recipient, whether the message is kept for it.
    pub is_kept: Vec<bool>,
    /// The queue ID and the recipient indexes of the kept original, if the message was requeued.
    pub requeued_from: Option<(String, Vec<u32>)>,
}

impl Spool {
    /// Returns the entries that the spool in `dir` would have after a start. Recovery changes `fs`,
    /// so pass a copy, such as [`SimFs::synced`].
    ///
    /// # Errors
    ///
    /// Returns [`OpenError::Version`] if a segment has an unknown format, and [`OpenError::Io`] if
    /// recovery cannot read a file.
    pub fn durable_entries(fs: &SimFs, dir: &Path) -> Result<Vec<DurableEntry>, OpenError> {
        let found = recover(fs, dir, 0)?;
        let (index, node) = (found.index, found.writers.last().copied().unwrap_or_default());
        let durable = |(id, ownership): (EntryId, Ownership)| {
            let hold = ownership.hold_for(node);
            let slots = index.get(id)?.slots();
            Some(DurableEntry {
                id,
                is_owned: hold.is_ours(),
                is_held: hold.is_held(),
                is_waiting: slots.iter().map(|slot| slot.outcome.is_none()).collect(),
                is_kept: slots.iter().map(|slot| slot.is_kept()).collect(),
                requeued_from: found.requeued.get(&id).cloned(),
            })
        };
        Ok(index.ownerships().filter_map(durable).collect())
    }

    /// Opens a spool like [`Spool::open`], but starts tasks instead of threads.
    ///
    /// # Errors
    ///
    /// Fails if the spool is locked, a segment has an unknown format, or a call to `fs` fails
    /// during recovery.
    pub fn open_simulated(
        config: SpoolConfig,
        fs: Arc<dyn SpoolFs>,
        machine: Arc<dyn Machine>,
    ) -> Result<(Self, Recovered), OpenError> {
        let (spool, recovered, writer) = Self::open_without_threads(config, fs)?;
        tokio::spawn(keep_house(Arc::clone(&writer.shared), Arc::clone(&machine)));
        tokio::spawn(run(writer, machine));
        Ok((spool, recovered))
    }
}

/// Runs the writer like [`Writer::run`], as a task. Between all steps of a batch, other tasks run
/// and the machine may fail.
async fn run(mut writer: Writer, machine: Arc<dyn Machine>) {
    let (queue, mut requests) = (Arc::clone(&writer.shared.queue), Vec::new());
    loop {
        match writer.deadline() {
            Some(deadline) => drop(timeout_at(deadline.into(), queue.pushed.notified()).await),
            None => queue.pushed.notified().await,
        }
        // With a deadline that has passed, `take` does not block.
        queue.take(&mut requests, Some(Instant::now()));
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

/// Runs housekeeping like its thread, as a task.
async fn keep_house(shared: Arc<Shared>, machine: Arc<dyn Machine>) {
    while !shared.housekeeping.is_stopped() {
        machine.access_disk().await;
        // A step that has failed is repeated after the pause.
        if !housekeeping::step(&shared).await.unwrap_or(false) {
            sleep(housekeeping::TICK).await;
        }
    }
}
