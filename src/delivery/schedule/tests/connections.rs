//! Limits of connections, and the shares of destinations.

use super::*;

#[test]
fn the_window_limits_connections_and_grows_with_success() {
    let mut world = World::new(100);
    world.fresh("a.test", 1000);
    let mut opened = world.open();
    assert_eq!(opened.len(), 5);
    for _ in 0..100 {
        let mut busy = Vec::new();
        for (permit, ticket) in opened {
            world.delivered(&permit, ticket);
            if let Some(ticket) = world.schedule.take_next(&permit, 1, world.now) {
                busy.push((permit, ticket));
            }
        }
        busy.extend(world.open());
        opened = busy;
        if opened.len() == 20 {
            break;
        }
    }
    assert_eq!(opened.len(), 20, "the domain's limit");
    assert!(world.schedule.counts().jobs > 500, "and it got there soon");
}

#[test]
fn a_lower_limit_closes_connections_at_once() {
    let mut world = World::new(100);
    world.fresh("a.test", 100);
    let opened = world.open();
    world.schedule.set_limits(|_| ConnectionLimit::Default(2), world.now);
    let mut open = opened.len();
    for (permit, ticket) in opened {
        world.delivered(&permit, ticket);
        if world.schedule.take_next(&permit, 1, world.now).is_none() {
            world.schedule.record_close(permit, world.now);
            open -= 1;
        }
    }
    assert_eq!(open, 2);
    assert!(world.open().is_empty());
}

#[test]
fn one_slow_destination_among_a_thousand_delays_no_other() {
    let mut world = World::new(100);
    let mut slow = Vec::new();
    world.fresh("slow.test", 5000);
    for domain in 0..1000 {
        world.fresh(&format!("d{domain}.test"), 3);
    }
    // Each round is one transaction; the slow ones never end theirs.
    let mut done = 0;
    for _ in 0..40 {
        for (permit, ticket) in world.open() {
            if &permit.destination().to_string() == "slow.test" {
                slow.push((permit, ticket));
            } else {
                done += world.drain(permit, ticket).len();
            }
        }
    }
    assert_eq!(done, 3000);
    assert_eq!(slow.len(), 5, "the window of a destination of which nothing is known");
}

#[test]
fn destinations_share_the_connections_when_all_are_in_use() {
    let mut world = World::new(80); // their party gets 40
    world.schedule.set_limits(|_| ConnectionLimit::Default(1000), world.now);
    for domain in ["a.test", "b.test"] {
        world.fresh(domain, 100_000);
    }
    let mut busy = world.open();
    let mut served: BTreeMap<String, usize> = BTreeMap::new();
    for round in 0..400 {
        if round == 100 {
            for domain in 0..18 {
                world.fresh(&format!("late{domain}.test"), 20_000);
            }
        }
        let mut next_round = Vec::new();
        for (permit, ticket) in busy {
            if round >= 200 {
                *served.entry(permit.destination().to_string()).or_default() += 1;
            }
            world.delivered(&permit, ticket);
            match world.schedule.take_next(&permit, 1, world.now) {
                Some(ticket) => next_round.push((permit, ticket)),
                _ => world.schedule.record_close(permit, world.now),
            }
        }
        next_round.extend(world.open());
        assert!(next_round.len() <= 40);
        busy = next_round;
    }
    assert_eq!(served.len(), 20);
    let (least, most) = (served.values().min().unwrap(), served.values().max().unwrap());
    assert!(*most <= least * 2, "{served:?}");
}

#[test]
fn more_destinations_than_connections_take_turns() {
    let mut world = World::new(10);
    for domain in 0..100 {
        world.fresh(&format!("d{domain}.test"), 1000);
    }
    let mut busy: Vec<_> = world.open().into_iter().map(|(p, t)| (p, t, 0)).collect();
    let mut seen = BTreeSet::new();
    for _ in 0..400 {
        let mut next_round = Vec::new();
        for (permit, ticket, carried) in busy {
            seen.insert(permit.destination().to_string());
            world.delivered(&permit, ticket);
            match world.schedule.take_next(&permit, carried + 1, world.now) {
                Some(ticket) => next_round.push((permit, ticket, carried + 1)),
                _ => world.schedule.record_close(permit, world.now),
            }
        }
        next_round.extend(world.open().into_iter().map(|(p, t)| (p, t, 0)));
        busy = next_round;
    }
    assert_eq!(seen.len(), 100);
}
