//! The interface through which the code for copies uses the trace. The simulator has its own
//! implementation.

use std::time::Duration;

use mxfleet_reports::trace::{FinalResults, Trace};
use mxfleet_spool::EntryId;
use mxfleet_state::HostId;

/// Keeps the marks of possible duplicates, and the results of ended messages.
pub trait TraceSink: Send + Sync {
    /// Waits up to `timeout` until the pending events are written, and returns whether they are.
    /// See [`Trace::flush`].
    fn flush(&self, timeout: Duration) -> bool;
    /// Returns the final delivery results of messages, to be sent to another host. See
    /// [`Trace::final_results`].
    fn final_results(&self, ids: &[EntryId]) -> Option<FinalResults>;
    /// Keeps the final delivery results of the messages of `owner`, in case that host loses its
    /// disk. See [`Trace::witness`].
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
