//! Jobs that wait without an attempt.

use super::servers::server;
use super::*;

#[test]
fn a_job_that_waits_for_a_failed_destination_is_found_once() {
    let mut world = World::new(100);
    world.fresh("well.test", 20);
    let ids = world.fresh("dead.test", 20);
    let started: Vec<_> = world.open();
    assert!(world.schedule.newly_suspended_jobs(100).is_empty(), "both work");
    let mut tried = Vec::new();
    for (permit, ticket) in started {
        if ids.contains(&ticket.id) {
            tried.push(ticket.id);
            world.unreachable(permit, ticket);
        }
    }
    let mut found = world.schedule.newly_suspended_jobs(10);
    found.extend(world.schedule.newly_suspended_jobs(100));
    assert!(found.iter().all(|job| job.error == "refused"));
    let mut all: Vec<u32> = found.into_iter().map(|job| job.id).chain(tried).collect();
    all.sort_unstable();
    assert_eq!(all, ids);
    assert_eq!(world.destination("dead.test").due, 20);
    assert!(world.schedule.newly_suspended_jobs(100).is_empty());
}

#[test]
fn a_server_that_fails_or_recovers_changes_all_of_its_destinations_and_no_others() {
    let mut world = World::new(100);
    world.fresh("other.test", 1);
    let _busy = world.open_one();
    let mut started = Vec::new();
    for domain in ["a.test", "b.test"] {
        world.fresh(domain, 1);
        let (permit, ticket) = world.schedule.next(world.now).unwrap();
        assert_eq!(world.schedule.choose_server(&permit, &[server(200)], world.now), Some(0));
        started.push((permit, ticket));
    }
    assert_eq!(world.schedule.take_changed().len(), 3);
    assert!(world.schedule.take_changed().is_empty());
    let (permit, ticket) = started.remove(0);
    world.unreachable(permit, ticket);
    assert_eq!(world.schedule.take_changed(), ["a.test".into(), "b.test".into()].into());
    let (permit, ticket) = started.remove(0);
    world.delivered(&permit, ticket);
    assert_eq!(world.schedule.take_changed(), ["a.test".into(), "b.test".into()].into());
}
