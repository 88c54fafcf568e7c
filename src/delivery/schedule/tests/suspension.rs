//! Destinations that fail while their server works.

use super::servers::server;
use super::*;

/// The only connection that may be opened now. It leads to the shared server.
fn connect(world: &mut World) -> (Permit, Ticket<u32>) {
    let (permit, ticket) = world.open_one();
    assert_eq!(world.schedule.choose_server(&permit, &[server(1)], world.now), Some(0));
    (permit, ticket)
}

fn reject(world: &mut World, (permit, ticket): (Permit, Ticket<u32>)) {
    world.schedule.record_answer(&permit, world.now);
    suspend(&mut world.schedule, &permit, (None, &failure("no relaying")), world.now);
    world.schedule.give_back(ticket, world.now);
    world.schedule.record_close(permit, world.now);
}

#[test]
fn a_suspended_destination_is_probed_while_others_are_delivered() {
    let mut world = World::new(100);
    world.fresh("bad.test", 1);
    let start = world.now;
    for _ in 0..5 {
        let probe = connect(&mut world);
        reject(&mut world, probe);
        world.fresh("bad.test", 10);
        world.fresh("good.test", 1);
        let (permit, ticket) = connect(&mut world);
        assert_eq!(world.destination("good.test").failing, None);
        world.drain(permit, ticket);
        assert!(world.open().is_empty(), "the success of another one shows nothing");
        world.now = world.destination("bad.test").failing.unwrap().next_probe;
        assert_eq!(world.schedule.next_wake(), Some(world.now));
    }
    assert!(world.now - start > Duration::from_mins(2), "the pauses double");
    assert_eq!(world.schedule.counts().dead, 1);
    let (permit, ticket) = connect(&mut world);
    assert_eq!(world.drain(permit, ticket).len(), 51);
    assert_eq!(world.schedule.counts().dead, 0);
}

#[test]
fn a_server_is_back_even_if_it_rejects_the_destination_that_probes_it() {
    let mut world = World::new(100);
    world.fresh("bad.test", 1);
    let (permit, ticket) = connect(&mut world);
    world.unreachable(permit, ticket);
    world.fresh("good.test", 1);
    let (permit, ticket) = world.open_one();
    assert_eq!(world.schedule.choose_server(&permit, &[server(1)], world.now), None);
    world.schedule.give_back(ticket, world.now);
    world.schedule.record_close(permit, world.now);
    world.advance(Duration::from_secs(10));
    let probe = connect(&mut world);
    assert_eq!(probe.0.destination().domain(), "bad.test");
    reject(&mut world, probe);
    assert_eq!(connect(&mut world).0.destination().domain(), "good.test");
}

#[test]
fn a_destination_with_all_connections_gives_one_up_after_its_next_message() {
    let mut world = World::new(100);
    world.fresh("slow.test", 100);
    let mut busy = world.open();
    for (permit, _) in &busy {
        assert_eq!(world.schedule.choose_server(permit, &[server(1)], world.now), Some(0));
    }
    world.fresh("good.test", 1);
    let (permit, ticket) = world.open_one();
    assert_eq!(world.schedule.choose_server(&permit, &[server(1)], world.now), None);
    world.schedule.give_back(ticket, world.now);
    world.schedule.record_close(permit, world.now);
    world.schedule.set_limits(|_| ConnectionLimit::Default(5), world.now);
    let (permit, ticket) = busy.remove(0);
    world.delivered(&permit, ticket);
    assert!(world.schedule.take_next(&permit, 1, world.now).is_none());
    world.schedule.record_close(permit, world.now);
    assert_eq!(connect(&mut world).0.destination().domain(), "good.test");
}
