//! Servers that leave some or all connections without an answer.

use super::servers::server;
use super::*;

impl World {
    /// Open a connection for a new message, and choose one of two servers for it.
    fn send_to_one_of_two(&mut self) -> (Option<usize>, Permit, Ticket<u32>) {
        self.fresh("a.test", 1);
        let (permit, ticket) = self.open_one();
        let chosen = self.schedule.choose_server(&permit, &[server(1), server(2)], self.now);
        (chosen, permit, ticket)
    }
}

#[test]
fn one_message_probes_a_failing_server_while_others_use_the_next_one() {
    let mut world = World::new(100);
    let (chosen, permit, ticket) = world.send_to_one_of_two();
    assert_eq!(chosen, Some(0));
    world.schedule.record_failure(&permit, &REFUSED, world.now);
    assert_eq!(world.schedule.choose_server(&permit, &[server(2)], world.now), Some(0));
    world.drain(permit, ticket);
    world.advance(Duration::from_secs(7));
    let (chosen, probe, probing) = world.send_to_one_of_two();
    assert_eq!(chosen, Some(0));
    for _ in 0..60 {
        let (chosen, permit, ticket) = world.send_to_one_of_two();
        assert_eq!(chosen, Some(1));
        world.drain(permit, ticket);
        world.advance(Duration::from_secs(1));
    }
    world.schedule.record_greeting(&probe, true, world.now);
    world.delivered(&probe, probing);
    assert_eq!(world.send_to_one_of_two().0, Some(0), "it works again");
}

#[test]
fn a_server_that_does_not_greet_gets_no_more_mail_if_there_is_another() {
    let mut world = World::new(100);
    let mut hanging = Vec::new();
    for _ in 0..30 {
        let (chosen, permit, ticket) = world.send_to_one_of_two();
        if chosen == Some(0) {
            hanging.push((permit, ticket));
        } else {
            world.drain(permit, ticket);
        }
        world.advance(Duration::from_secs(1));
    }
    assert_eq!((hanging.len(), world.schedule.counts().jobs), (3, 3));
}

#[test]
fn mail_goes_to_the_next_server_if_all_transactions_hang() {
    let mut world = World::new(100);
    world.fresh("a.test", 50);
    let hanging = world.open();
    for (permit, _) in &hanging {
        let chosen = world.schedule.choose_server(permit, &[server(1), server(2)], world.now);
        assert_eq!(chosen, Some(0));
        world.schedule.record_greeting(permit, true, world.now);
    }
    // The first server may only be slow, so it gets the first extra connections.
    for _ in 0..3 {
        world.now = world.schedule.next_wake().unwrap();
        let (permit, _ticket) = world.open_one();
        assert_eq!(
            world.schedule.choose_server(&permit, &[server(1), server(2)], world.now),
            Some(0)
        );
        world.schedule.record_greeting(&permit, true, world.now);
    }
    world.now = world.schedule.next_wake().unwrap();
    let (permit, ticket) = world.open_one();
    let chosen = world.schedule.choose_server(&permit, &[server(1), server(2)], world.now);
    assert_eq!((chosen, world.drain(permit, ticket).len()), (Some(1), 42));
    assert_eq!(world.send_to_one_of_two().0, Some(1));
}

#[test]
fn a_server_with_one_allowed_connection_may_hang_as_well() {
    let mut world = World::new(100);
    world.fresh("a.test", 3);
    world.schedule.set_limits(|_| ConnectionLimit::Default(1), world.now);
    let (hanging, _ticket) = world.open_one();
    assert_eq!(world.schedule.choose_server(&hanging, &[server(1)], world.now), Some(0));
    world.advance(Duration::from_secs(10));
    let (permit, ticket) = world.open_one();
    assert_eq!(world.schedule.choose_server(&permit, &[server(1)], world.now), None, "the limit");
    world.schedule.give_back(ticket, world.now);
    world.schedule.record_close(permit, world.now);
    assert!(world.open().is_empty());
    world.advance(Duration::from_secs(10));
    let (permit, ticket) = world.open_one();
    let chosen = world.schedule.choose_server(&permit, &[server(1), server(2)], world.now);
    assert_eq!((chosen, world.drain(permit, ticket).len()), (Some(1), 2));
}

#[test]
fn hanging_transactions_of_one_domain_do_not_stop_another_on_the_same_server() {
    let mut world = World::new(100);
    world.fresh("a.test", 50);
    let hanging = world.open();
    for (permit, _) in &hanging {
        assert_eq!(world.schedule.choose_server(permit, &[server(1)], world.now), Some(0));
        world.schedule.record_greeting(permit, true, world.now);
    }
    world.fresh("b.test", 3);
    for (permit, ticket) in world.open() {
        assert_eq!(world.schedule.choose_server(&permit, &[server(1)], world.now), None);
        world.schedule.give_back(ticket, world.now);
        world.schedule.record_close(permit, world.now);
    }
    let start = world.now;
    world.now = world.schedule.next_wake().unwrap();
    assert_eq!((world.now - start).as_secs(), 3);
    let (permit, ticket) = world.open_one();
    assert_eq!(permit.destination().domain(), "b.test");
    assert_eq!(world.schedule.choose_server(&permit, &[server(1)], world.now), Some(0));
    assert_eq!(world.drain(permit, ticket).len(), 3);
}

#[test]
fn an_extra_connection_never_exceeds_the_limit_of_a_server() {
    let mut world = World::new(100);
    world.fresh("a.test", 1);
    world.schedule.set_limits(|_| ConnectionLimit::Default(1), world.now);
    let (hanging, _ticket) = world.open_one();
    assert_eq!(world.schedule.choose_server(&hanging, &[server(1)], world.now), Some(0));
    world.advance(Duration::from_secs(10));
    world.fresh("b.test", 1);
    world.schedule.set_limits(|_| ConnectionLimit::Default(1), world.now);
    let (permit, _ticket) = world.open_one();
    assert_eq!(permit.destination().domain(), "b.test");
    assert_eq!(world.schedule.choose_server(&permit, &[server(1)], world.now), None);
}
