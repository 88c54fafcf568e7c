//! What copies need from the trace. The simulator has another implementation.

use std::time::Duration;

use mxfleet_cluster::HostId;
use mxfleet_reports::trace::{FinalResults, Trace};
use mxfleet_spool::EntryId;

/// Keeps the marks of possible duplicates, and the results of ended messages.
pub trait TraceSink: Send + Sync {
    /// See [`Trace::flush`].
    fn flush(&self, timeout: Duration) -> bool;
    /// See [`Trace::final_results`].
    fn final_results(&self, ids: &[EntryId]) -> Option<FinalResults>;
    /// See [`Trace::witness`].
    fn witness(&self, owner: HostId, results: FinalResults);
}

impl TraceSink for Trace {
    fn flush(&self, timeout: Duration) -> bool {
        Self::flush(self, timeout)
    }

    fn final_results(&self, ids: &[EntryId]) -> Option<FinalResults> {
        Self::final_results(self, ids)
    }

    fn witness(&self, owner: HostId, results: FinalResults) {
        Self::witness(self, owner, results);
    }
}
