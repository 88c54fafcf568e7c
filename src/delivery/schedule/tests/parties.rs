//! The shares of the host's connections.

use super::*;

/// Adds a job for each of `count` domains, whose names are `pattern` with a number for `N`.
fn spread(world: &mut World, pattern: &str, count: usize) {
    for number in 0..count {
        world.add(&pattern.replace('N', &number.to_string()), Due::Fresh);
    }
}

#[test]
fn servers_that_hang_leave_connections_for_other_parties() {
    let mut world = World::new(100);
    let hanging = ["generated:N.test", "N.test#1", "N.test#2"].map(|pattern| {
        spread(&mut world, pattern, 200);
        world.open()
    });
    assert_eq!(hanging.each_ref().map(Vec::len), [25, 38, 19]);
    assert_eq!(world.schedule.limited_parties().len(), 3);
    let id = world.add("good.test#3", Due::Fresh);
    assert_eq!(world.open_one().1.id, id);
}

#[test]
fn bounces_give_way_when_customers_need_connections() {
    let mut world = World::new(16);
    for domain in 0..4 {
        world.fresh(&format!("generated:{domain}.test"), 100);
    }
    let (permit, ticket) = world.open().swap_remove(0);
    world.delivered(&permit, ticket);
    let ticket = world.schedule.take_next(&permit, 1, world.now).unwrap();
    spread(&mut world, "N.test#1", 20);
    assert_eq!(world.open().len(), 6);
    world.delivered(&permit, ticket);
    assert!(world.schedule.take_next(&permit, 2, world.now).is_none());
}

#[test]
fn the_destinations_of_a_party_at_its_share_take_turns() {
    let mut world = World::new(2);
    for domain in ["a.test#1", "b.test#1", "c.test#1"] {
        world.fresh(domain, 3);
    }
    let mut served = Vec::new();
    for _ in 0..9 {
        let (permit, ticket) = world.open_one();
        served.push(permit.destination().domain().to_owned());
        world.delivered(&permit, ticket);
        world.schedule.record_close(permit, world.now);
    }
    assert!(served.windows(2).all(|pair| pair[0] != pair[1]), "{served:?}");
    assert!(world.open().is_empty() && world.schedule.limited_parties().is_empty());
}

#[test]
fn a_notification_does_not_wait_among_the_bounces_to_its_domain() {
    let mut world = World::new(4);
    spread(&mut world, "generated:N.test", 10);
    let _hanging = world.open_one();
    let destination = &"generated:9.test".into();
    let notification = NewJob {
        id: 99,
        destination,
        recipients: Recipients::One(0),
        bytes: 10,
        flow: Flow::Recovered,
        is_reputable: false,
        due: Due::Fresh,
        limit: ConnectionLimit::Default(2),
        party: Party::Notifications,
    };
    world.schedule.add(notification, world.now);
    let (permit, ticket) = world.open_one();
    assert!(world.drain(permit, ticket).contains(&99));
}
