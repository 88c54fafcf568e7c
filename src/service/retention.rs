//! Deletes personal data: expired records every hour, and the records about one mail address on
//! request.

use std::io;
use std::time::Duration;

use mxfleet_base::system::clock::timestamp;
use mxfleet_cluster::{Cluster, Topic};
use mxfleet_delivery::worker::QueueManager;
use mxfleet_fleet::copies::Copies;
use mxfleet_fleet::peers::QueryHandler;
use mxfleet_reports::bounce::verp::VerpRecords;
use mxfleet_reports::stats::Stats;
use mxfleet_reports::trace::{ErasedRecords, Trace};
use mxfleet_state::{Person, settings};
use mxfleet_util::{Clock, Ticks};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Interval between two deletions of old records.
const EXPIRY_INTERVAL: Duration = Duration::from_hours(1);

/// The stores of this node that hold personal data, for expiry and erasure. Clones share them.
#[derive(Clone)]
pub struct Retention {
    /// The replicated state, for the setting `trace.retention`.
    pub cluster: Cluster,
    /// The trace, which records the senders and recipients of all mail.
    pub trace: Trace,
    /// The statistics, which have a hash of each mailbox that has received mail.
    pub stats: Stats,
    /// The queue, which holds the mail that is kept after a failure.
    pub queue: QueueManager,
    /// Passes the erasure of kept mail on to the hosts that hold its copies.
    pub copies: Copies,
    /// The original senders of the mail that was relayed with a VERP return path.
    pub returns: VerpRecords,
    /// The fleet's time, which decides which records are old.
    pub clock: Clock,
}

/// A request to erase all records about a mail address.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Forget {
    /// All spellings of the address to erase.
    pub person: Person,
    /// The number of this erasure in the replicated state.
    pub number: u64,
}

/// The number of records that a node has erased, by store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Erased {
    /// The number of trace records erased, including those that the node keeps for other hosts.
    pub trace: u64,
    /// The number of days whose whole trace was deleted, because it was damaged and might have
    /// contained the address.
    pub damaged_days: u64,
    /// The number of erased records of VERP return paths.
    pub returns: u64,
    /// The number of recipients erased from the mail that was kept after a failure.
    pub kept: u64,
    /// The number of erased records that the mailbox has received mail, which serve for billing.
    #[serde(default)]
    pub mailboxes: u64,
}

impl Retention {
    /// Deletes expired records every hour, until the stop.
    pub async fn run(self) {
        let mut ticks = Ticks::new(EXPIRY_INTERVAL);
        while ticks.tick().await {
            let this = self.clone();
            match tokio::task::spawn_blocking(move || this.expire()).await {
                Ok(Ok(())) => {}
                Ok(Err(error)) => tracing::warn!(%error, "cannot delete old records"),
                Err(error) => tracing::error!(%error, "the deletion of old records failed"),
            }
        }
    }

    fn expire(&self) -> io::Result<()> {
        let now = (self.clock)();
        let kept = self.cluster.view().settings().get(settings::trace::RETENTION);
        let first_at = now - kept;
        self.trace.expire(&timestamp(first_at).to_string()[.."2010-05-31".len()]);
        self.returns.expire()
    }

    fn erase(&self, request: &Forget, kept: u64) -> io::Result<Erased> {
        let Forget { person, number, .. } = request;
        let ErasedRecords { records, damaged_days } = self.trace.erase(person, Some(*number))?;
        let (returns, mailboxes) = (self.returns.erase(person)?, self.stats.erase(person)?);
        Ok(Erased { trace: records, damaged_days, returns, kept, mailboxes })
    }
}

impl QueryHandler for Retention {
    const TOPIC: Topic = Topic::FORGET;
    const INCLUDES_RETIRED: bool = true;
    type Query = Forget;
    type Answer = Erased;

    async fn answer(&self, question: Forget) -> Result<Erased, String> {
        let kept = self.queue.erase_kept(question.person.clone()).await;
        let (this, mut ids) = (self.clone(), kept.map_err(|error| error.to_string())?);
        let kept = ids.len() as u64;
        ids.dedup();
        // A holder erases its copies itself, but may not know yet that a message has failed. If it
        // does not confirm, it is also missing from the answers to this query.
        let erase = tokio::task::spawn_blocking(move || this.erase(&question, kept));
        let (erased, _) = tokio::join!(erase, self.copies.sync_records(&ids));
        erased.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}
