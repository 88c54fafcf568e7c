//! Reputable mail overtakes junk that occupies a server.

use super::servers::server;
use super::*;

/// A server whose four connections carry junk for a.test, with more of it due.
fn tarpit() -> (World, Vec<(Permit, Ticket<u32>)>) {
    let mut world = World::new(100);
    world.fresh("a.test", 4);
    let open = world.open();
    for (permit, _) in &open {
        world.schedule.choose_server(permit, &[server(1)], world.now).unwrap();
    }
    world.schedule.set_limits(|_| ConnectionLimit::Default(4), world.now);
    world.fresh("a.test", 30);
    world.is_reputable = true;
    (world, open)
}

#[test]
fn reputable_mail_gets_half_of_the_connections_out_of_turn() {
    let (mut world, open) = tarpit();
    let good = world.fresh("a.test", 10);
    assert!(world.schedule.take_ahead(&open[0].0, 2, world.now).is_none(), "not behind junk");
    let next = open.into_iter().map(|(permit, ticket)| {
        world.delivered(&permit, ticket);
        let next = world.schedule.take_next(&permit, 1, world.now).unwrap();
        next.id
    });
    assert_eq!(next.collect::<Vec<_>>(), [good[0], good[1], 4, 5]);
}

#[test]
fn junk_yields_to_reputable_mail_of_another_domain_that_is_in_the_tarpit_too() {
    let (mut world, mut open) = tarpit();
    let (permit, ticket) = open.remove(0);
    world.is_reputable = false;
    world.fresh("b.test", 1);
    let (other, _junk) = world.open_one();
    world.delivered(&permit, ticket);
    world.schedule.record_close(permit, world.now);
    world.schedule.choose_server(&other, &[server(1)], world.now).unwrap();
    world.fresh("b.test", 5);
    world.is_reputable = true;
    let good = world.add("b.test", Due::Fresh);

    let (permit, ticket) = open.remove(0);
    world.delivered(&permit, ticket);
    assert!(world.schedule.take_next(&permit, 1, world.now).is_none());
    world.schedule.record_close(permit, world.now);
    assert_eq!(world.open_one().1.id, good);
}
