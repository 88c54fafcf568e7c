//! Takes the place of the trace, which needs SQLite and a thread. Like the real one, it writes
//! twice a second and on request, and drops records if the disk is full.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::telemetry::delivery_log::{
    Acceptance, Attempt, EarlierResult, Observer, Rejection, Status,
};
use mxfleet_fleet::copies::TraceSink;
use mxfleet_reports::trace::FinalResults;
use mxfleet_spool::EntryId;
use mxfleet_state::HostId;
use mxfleet_util::simulation::Machine as _;
use parking_lot::Mutex;
use serde_json::json;

use crate::history::{self, Situation};
use crate::host::Host;
use crate::oracle::{self, RecordId};

const COMMIT_EVERY: Duration = Duration::from_millis(500);
/// How the delivery log begins the text of a transfer.
const MOVED: &str = "moved to";

/// The trace of one process.
pub(crate) struct Trace {
    host: &'static Host,
    /// These records end with the process.
    unwritten: Mutex<Vec<RecordId>>,
    /// The outcomes that this process has logged, for the hosts that delete the copies.
    outcomes: Mutex<Vec<(EntryId, RecordId)>>,
}

impl Trace {
    pub(crate) fn start(host: &'static Host) -> Arc<Self> {
        let trace =
            Arc::new(Self { host, unwritten: Mutex::default(), outcomes: Mutex::default() });
        let writer = Arc::clone(&trace);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(COMMIT_EVERY).await;
                host.access_disk().await;
                writer.write();
            }
        });
        trace
    }

    pub(crate) fn write(&self) {
        let records = std::mem::take(&mut *self.unwritten.lock());
        if !self.host.state.lock().errors.is_full {
            records.into_iter().for_each(oracle::written);
        }
    }
}

impl TraceSink for Trace {
    fn flush(&self, _: Duration) -> bool {
        self.write();
        true
    }

    fn final_results(&self, ids: &[EntryId]) -> Option<FinalResults> {
        let outcomes = self.outcomes.lock();
        let records = outcomes.iter().filter(|(id, _)| ids.contains(id)).map(|(_, record)| record);
        let lines = json!(Vec::from_iter(records)).to_string();
        Some(serde_json::from_value(json!({ "at_us": 0, "lines": lines })).unwrap())
    }

    fn witness(&self, _: HostId, results: FinalResults) {
        let records = serde_json::from_str::<Vec<_>>(json!(results)["lines"].as_str().unwrap());
        self.unwritten.lock().append(&mut records.unwrap());
    }
}

fn number(acceptance: &Acceptance<'_>) -> usize {
    oracle::number_for(acceptance.id.parse().unwrap(), acceptance.envelope)
}

impl Observer for Trace {
    fn accepted(&self, acceptance: &Acceptance<'_>) {
        if let Some((original, _)) = acceptance.envelope.requeued_from.as_deref() {
            oracle::requeued(self.host, number(acceptance), original.parse().unwrap());
        }
    }

    fn transferred(&self, acceptance: &Acceptance<'_>, _: &[EarlierResult<'_>]) {
        history::note(Some(number(acceptance)), "adds it to its queue");
        self.host.activity.notify_waiters();
    }

    fn attempted(&self, attempt: &Attempt<'_>) {
        let record = oracle::logged(self.host, attempt);
        self.unwritten.lock().push(record);
        if attempt.status != Status::Deferred {
            self.outcomes.lock().push((attempt.id.parse().unwrap(), record));
        }
        if attempt.status != Status::Deferred || attempt.duplicate.is_some() {
            self.host.activity.notify_waiters();
        } else if attempt.reply.starts_with(MOVED) {
            history::reach(Situation::MovedToAnotherHost);
            self.host.transfer.notify_waiters();
        }
    }

    fn rejected(&self, _: &Rejection<'_>) {}

    fn counted(&self, _: &Rejection<'_>) {}
}
