//! Failures of one destination, which do not affect the others on its server.
//!
//! A server fails only if it cannot be reached or does not greet. Other failures before MAIL
//! depend on the domain: its route, its TLS policy, its options. So they suspend only that
//! destination, which is then probed as a server is (`concurrency.rs`), over connections that count
//! at its server. Nothing that happens from MAIL on suspends anything.

use std::sync::Arc;
use std::time::Instant;

use mxfleet_base::smtp::Failure;

use super::concurrency::{ConcurrencyWindow, ConnectionFailure};
use super::destination::Throttle;
use super::{Addressing, Id, Permit, Schedule};

/// Records a destination's names for its servers, and whether it uses the PROXY protocol. Call this
/// before [`Schedule::choose_server`].
pub(crate) fn set_addressing<I: Id>(
    schedule: &mut Schedule<I>,
    permit: &Permit,
    addressing: Addressing,
) {
    if let Some(destination) = schedule.jobs.destinations.get_mut(permit.number) {
        destination.addressing = addressing;
    }
}

/// Suspends the destination of `permit`, so that all its mail waits until a probe succeeds. `relay`
/// is the server name that is shown before the error.
pub fn suspend<I: Id>(
    schedule: &mut Schedule<I>,
    permit: &Permit,
    (relay, error): (Option<Arc<str>>, &Failure),
    now: Instant,
) {
    let now = schedule.epoch.floor(now);
    let (entropy, bounds) = (jitter_seed(schedule, permit), schedule.servers.bounds);
    let Some(destination) = schedule.jobs.destinations.get_mut(permit.number) else { return };
    let new = || Throttle {
        concurrency: ConcurrencyWindow::with_connections(&bounds, destination.connections),
        relay: None,
    };
    let mut throttle = destination.throttle.take().unwrap_or_else(|| Box::new(new()));
    let failure = ConnectionFailure { bounds: &bounds, error, now, entropy };
    throttle.concurrency.record_failure(permit.serial, schedule.serial, &failure);
    throttle.relay = relay;
    if throttle.concurrency.is_dead() {
        schedule.dead.insert(permit.number);
    }
    destination.throttle = Some(throttle);
    schedule.update(permit.number, now);
}

/// Returns the seed for the jitter of the pause that follows a failure of this connection.
pub(super) fn jitter_seed<I>(schedule: &Schedule<I>, permit: &Permit) -> u64 {
    schedule.seed ^ schedule.serial.rotate_left(32) ^ permit.serial
}
