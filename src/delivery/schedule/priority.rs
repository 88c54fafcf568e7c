//! Lets reputable mail go first while junk occupies the connections to its server.
//!
//! Turns (`turns.rs`) count jobs, not time. A server that delays each rejection by seconds keeps
//! all connections busy with junk, and then even a few turns are a long wait. So while at least
//! half of a server's connections carry mail that is not reputable, the next free one takes a
//! reputable job out of turn, for whichever destination. Other mail keeps the other half, so that a
//! spammer who passes SPF cannot starve it.

use super::server::Server;
use super::{Jobs, Schedule};

impl Server {
    /// Returns whether reputable jobs start out of turn, because at least half of the connections
    /// carry other mail.
    pub(super) fn prefers_reputable(&self) -> bool {
        2 * self.doubtful.len() >= self.concurrency.connections.max(1) as usize
    }

    /// Returns the position of the first waiting destination that has a reputable job to start out
    /// of turn.
    pub(super) fn first_preferred<I>(&self, jobs: &Jobs<I>) -> Option<usize> {
        let has_job = |number: &u32| {
            jobs.destinations.get(*number).is_some_and(|queue| !queue.preferred.is_empty())
        };
        self.prefers_reputable().then(|| self.waiting.iter().position(has_job))?
    }
}

/// Records whether a connection carries a job that is not reputable. Returns the previous value.
pub(super) fn set_non_reputable<I>(
    schedule: &mut Schedule<I>,
    serial: u64,
    is_doubtful: bool,
) -> bool {
    let server =
        schedule.open.get(&serial).and_then(|number| schedule.servers.rows.get_mut(*number));
    server.is_some_and(|server| match is_doubtful {
        true => !server.doubtful.insert(serial),
        false => server.doubtful.remove(&serial),
    })
}
