//! Mail for servers with announced maintenance waits until it ends.

use std::sync::Arc;
use std::time::Duration;

use mxfleet_base::smtp::{Destination, Enhanced, Failure};
use mxfleet_base::system::clock::{self, format_time, wall_time};
use mxfleet_cluster::Cluster;
use mxfleet_util::UnixTime;

use super::Engine;
use super::state::Job;
use crate::attempt::AttemptResults;
use crate::schedule::{DeferredBy, DeferredJob, Permit, Recipients};
use crate::verdict::{DeferralScope, Verdict};

/// The longest that a message waits before it is checked again, since maintenance may end early.
const WAIT_MAX: Duration = Duration::from_mins(15);
/// The status code for "system not accepting network messages" (RFC 3463 section 3.4).
const NOT_ACCEPTING: Enhanced = Enhanced(4, 3, 2);

/// Returns the remaining duration and the end of a destination's maintenance, if any is in
/// progress.
pub(super) fn current_maintenance(
    cluster: &Cluster,
    destination: &Destination,
) -> Option<(Duration, UnixTime)> {
    let now = cluster.clock(wall_time()).agreed();
    let view = cluster.view();
    let ends_at = view.incidents().maintenance_until(&destination.row(&view)?.name, now)?;
    Some((ends_at - now.time(), ends_at))
}

impl Engine {
    /// Defers a message without an attempt until the maintenance ends, but for at most `WAIT_MAX`.
    pub(super) async fn wait_for_maintenance(
        self: &Arc<Self>,
        permit: &Permit,
        mut job: Job,
        (left, ends_at): (Duration, UnixTime),
    ) {
        let message = match self.load(&mut job).await {
            Ok(message) => message,
            Err(error) => return drop(self.skip_job(permit, job, &error, None)),
        };
        let attempt = self.describe_attempt(&job, message, None, clock::now());
        let text = format!("the server is in maintenance until {}", format_time(ends_at));
        let why = Verdict::Retry {
            scope: DeferralScope::Message,
            failure: Failure::local(NOT_ACCEPTING, text),
        };
        let recipients = job.ticket.recipients.as_slice();
        AttemptResults::with_verdict(recipients, &why)
            .results
            .iter()
            .for_each(|r| self.log(&attempt, r));
        let remaining = Recipients::new(recipients);
        self.update(|state, now| {
            let due = now + left.min(WAIT_MAX);
            let rest =
                |recipients| DeferredJob { recipients, due, deferred_by: DeferredBy::Message };
            state.schedule.finish(job.ticket, remaining.map(rest), now);
        });
    }
}
