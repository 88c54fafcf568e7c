//! Destinations that share a server.

use super::*;

pub(super) fn server(number: usize) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, u8::try_from(number).unwrap()], 25))
}

/// A server that accepts a limited number of connections.
struct Small {
    most: usize,
    open: Vec<(Permit, Ticket<u32>)>,
    open_max: usize,
    refused: usize,
}

impl Small {
    fn new(most: usize) -> Self {
        Self { most, open: Vec::new(), open_max: 0, refused: 0 }
    }

    /// Open all connections that the schedule allows.
    fn connect(&mut self, world: &mut World) {
        for (permit, ticket) in world.open() {
            if world.schedule.choose_server(&permit, &[server(1)], world.now).is_none() {
                world.schedule.give_back(ticket, world.now);
                world.schedule.record_close(permit, world.now);
            } else if self.open.len() == self.most {
                self.refused += 1;
                world.unreachable(permit, ticket);
            } else {
                self.open.push((permit, ticket));
            }
            self.open_max = self.open_max.max(self.open.len());
        }
    }

    /// End all transactions. Returns the number of messages for each destination.
    fn deliver(&mut self, world: &mut World) -> BTreeMap<String, usize> {
        let mut delivered = BTreeMap::new();
        for (permit, ticket) in std::mem::take(&mut self.open) {
            *delivered.entry(permit.destination().to_string()).or_default() += 1;
            world.delivered(&permit, ticket);
            match world.schedule.take_next(&permit, 20, world.now) {
                Some(ticket) => self.open.push((permit, ticket)),
                None => world.schedule.record_close(permit, world.now),
            }
        }
        delivered
    }
}

#[test]
fn sixty_domains_on_one_server_share_its_connections() {
    let mut world = World::new(1000);
    for domain in 0..60 {
        world.fresh(&format!("d{domain}.test"), 2);
    }
    let mut small = Small::new(10);
    let mut rounds = 0;
    while world.schedule.counts().jobs > 0 {
        small.connect(&mut world);
        small.deliver(&mut world);
        rounds += 1;
        assert!(rounds < 30, "{} jobs are left", world.schedule.counts().jobs);
    }
    assert!(small.refused <= 1 && small.open_max > 5, "{} {}", small.refused, small.open_max);
}

#[test]
fn a_server_that_refuses_some_connections_keeps_the_others_busy() {
    let mut world = World::new(1000);
    world.fresh("a.test", 1000);
    let mut small = Small::new(3);
    for _ in 0..300 {
        small.connect(&mut world);
        assert!(!small.deliver(&mut world).is_empty());
        world.advance(Duration::from_secs(1));
    }
    // It is asked for more once a minute.
    assert!(small.refused < 10, "{}", small.refused);
    assert!(world.schedule.counts().jobs < 120, "{}", world.schedule.counts().jobs);
    assert_eq!(world.schedule.counts().dead, 0);
}

#[test]
fn domains_of_one_server_take_turns() {
    let mut world = World::new(1000);
    world.schedule.set_limits(|_| ConnectionLimit::Default(2), world.now);
    world.fresh("large.test", 1000);
    let mut small = Small::new(20);
    small.connect(&mut world);
    for domain in 0..10 {
        world.fresh(&format!("d{domain}.test"), 1);
    }
    let mut delivered = BTreeSet::new();
    for _ in 0..12 {
        delivered.extend(small.deliver(&mut world).into_keys());
        small.connect(&mut world);
    }
    assert_eq!(delivered.len(), 11);
}

#[test]
fn a_server_has_the_strictest_limit_of_its_domains() {
    let mut world = World::new(1000);
    let limit = |to: &Destination| match to.domain() {
        "strict.test" => ConnectionLimit::Own(2),
        "loose.test" => ConnectionLimit::Own(50),
        _ => ConnectionLimit::Default(4),
    };
    for (domains, expected) in [
        (&["a.test", "b.test"][..], 4),
        (&["a.test", "loose.test"], 5),
        (&["a.test", "loose.test", "strict.test"], 2),
    ] {
        domains.iter().for_each(|domain| _ = world.fresh(domain, 100));
        world.schedule.set_limits(limit, world.now);
        let mut small = Small::new(100);
        small.connect(&mut world);
        world.schedule.set_limits(limit, world.now);
        let window = world.destination("a.test").server.unwrap().window;
        assert_eq!(window, expected, "{domains:?}");
        for (permit, ticket) in small.open {
            world.schedule.give_back(ticket, world.now);
            world.schedule.record_close(permit, world.now);
        }
    }
}

#[test]
fn a_domain_with_a_second_server_does_not_wait_for_the_first() {
    let mut world = World::new(1000);
    world.fresh("one.test", 10);
    world.fresh("two.test", 10);
    let (mut delivered, mut tried) = (0, 0);
    for (permit, ticket) in world.open() {
        let has_second = permit.destination().domain() == "two.test";
        let mut servers = if has_second { vec![server(1), server(2)] } else { vec![server(1)] };
        let mut chosen = world.schedule.choose_server(&permit, &servers, world.now);
        if chosen == Some(0) {
            tried += 1;
            world.schedule.record_failure(&permit, &REFUSED, world.now);
            servers.remove(0);
            chosen = world.schedule.choose_server(&permit, &servers, world.now);
        }
        if chosen.is_some() {
            delivered += world.drain(permit, ticket).len();
        } else {
            world.schedule.give_back(ticket, world.now);
            world.schedule.record_close(permit, world.now);
        }
    }
    assert_eq!((tried, delivered), (1, 10), "the first server was tried once");
    assert!(world.destination("one.test").failing.is_some());
    assert!(world.open().is_empty());
}

#[test]
fn a_domain_with_equal_servers_uses_the_one_with_a_free_connection() {
    let mut world = World::new(1000);
    world.fresh("busy.test", 1);
    world.fresh("a.test", 2);
    world.schedule.set_limits(|_| ConnectionLimit::Default(1), world.now);
    let mut opened = world.open();
    let ((first, ticket), (busy, _ticket)) = (opened.pop().unwrap(), opened.pop().unwrap());
    assert_eq!(world.schedule.choose_server(&busy, &[server(2)], world.now), Some(0));
    assert_eq!(world.schedule.choose_server(&first, &[server(1), server(2)], world.now), Some(0));
    world.delivered(&first, ticket);
    world.schedule.record_close(first, world.now);
    let (second, _ticket) = world.open_one();
    assert_eq!(world.schedule.choose_server(&second, &[server(2), server(1)], world.now), Some(1));
}
