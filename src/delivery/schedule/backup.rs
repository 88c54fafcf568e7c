//! Keeps a failing backup server from stopping the mail for a server that works.
//!
//! A message that one server defers is offered to the next server. The jobs of its destination then
//! wait for that next server, so that they do not arrive faster than it can accept them.

use std::net::SocketAddr;
use std::time::Instant;

use super::server::Server;
use super::{Id, Permit, Schedule};

/// Reassigns a destination whose jobs wait for a failing server to the first of its `servers` that
/// works. The arguments are those of [`Schedule::choose_server`].
pub(crate) fn avoid_failing<I: Id>(
    schedule: &mut Schedule<I>,
    permit: &Permit,
    servers: &[SocketAddr],
    now: Instant,
) {
    let now = schedule.epoch.floor(now);
    let fails = |schedule: &Schedule<I>, number| {
        schedule.servers.rows.get(number).is_some_and(Server::is_failing)
    };
    let Some(destination) = schedule.jobs.destinations.get(permit.number) else { return };
    if !fails(schedule, destination.server) {
        return;
    }
    let numbers = schedule.servers.find_or_add(servers, destination);
    if let Some(working) = numbers.iter().find(|number| !fails(schedule, **number)) {
        schedule.assign_server(permit.number, *working, now);
    }
    schedule.update(permit.number, now);
    numbers.into_iter().for_each(|number| schedule.servers.update(number, now));
}
