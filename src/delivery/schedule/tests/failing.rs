//! Destinations that fail, and jobs that expire.

use super::*;

#[test]
fn a_dead_destination_is_probed_by_one_connection() {
    let mut world = World::new(100);
    world.fresh("dead.test", 1000);
    for (permit, ticket) in world.open() {
        world.unreachable(permit, ticket);
    }
    let start = world.now;
    let mut probes = Vec::new();
    while world.now < start + Duration::from_hours(1) {
        for (permit, ticket) in world.open() {
            probes.push((world.now - start).as_secs());
            world.unreachable(permit, ticket);
        }
        let wake = world.schedule.next_wake().expect("it will be probed");
        assert!(wake > world.now, "never a busy loop");
        world.now = wake;
    }
    assert!((12..25).contains(&probes.len()), "{probes:?}");
    assert_eq!(world.schedule.counts().dead, 1);
    let summary = world.destination("dead.test");
    assert_eq!((summary.messages, summary.due), (1000, 1000));
    assert_eq!(summary.failing.map(|f| f.error), Some("refused".to_owned()));
}

#[test]
fn fresh_mail_for_a_dead_destination_does_not_probe_it() {
    let mut world = World::new(100);
    world.fresh("dead.test", 1);
    let (permit, ticket) = world.open_one();
    world.unreachable(permit, ticket);
    world.fresh("dead.test", 100);
    assert!(world.open().is_empty());
}

#[test]
fn new_mail_probes_a_server_whose_pause_has_grown() {
    let mut world = World::new(100);
    world.fresh("back.test", 1);
    for _ in 0..8 {
        let (permit, ticket) = world.open_one();
        world.unreachable(permit, ticket);
        world.advance(Duration::from_mins(7));
    }
    let (permit, ticket) = world.open_one();
    world.unreachable(permit, ticket);
    world.advance(Duration::from_mins(1));
    assert!(world.open().is_empty());
    world.fresh("back.test", 1);
    let (permit, ticket) = world.open_one();
    world.unreachable(permit, ticket);
    world.advance(Duration::from_secs(1));
    world.fresh("back.test", 1);
    assert!(world.open().is_empty(), "the shortest pause still applies");
}

#[test]
fn a_backlog_starts_slowly_when_its_server_recovers() {
    let mut world = World::new(100);
    world.fresh("back.test", 500);
    let mut busy = world.open();
    // All of them work until the window is 20, and then none.
    while busy.len() < 20 {
        let mut next = Vec::new();
        for (permit, ticket) in busy {
            world.delivered(&permit, ticket);
            let ticket = world.schedule.take_next(&permit, 1, world.now).unwrap();
            next.push((permit, ticket));
            next.extend(world.open());
        }
        busy = next;
    }
    for (permit, ticket) in busy {
        world.unreachable(permit, ticket);
    }
    world.advance(Duration::from_secs(10));
    let mut busy = vec![world.open_one()];
    let mut sizes = Vec::new();
    for _ in 0..4 {
        let mut next = Vec::new();
        for (permit, ticket) in busy {
            world.delivered(&permit, ticket);
            let ticket = world.schedule.take_next(&permit, 1, world.now).unwrap();
            next.push((permit, ticket));
            next.extend(world.open());
        }
        busy = next;
        sizes.push(busy.len());
    }
    assert_eq!(sizes, [5, 10, 20, 20], "one more with each result, up to the limit");
}

#[test]
fn a_deferred_message_waits_for_its_time() {
    let mut world = World::new(100);
    world.fresh("a.test", 1);
    let (permit, ticket) = world.open_one();
    world.deferred(&permit, ticket, Duration::from_secs(300));
    world.schedule.record_close(permit, world.now);
    world.advance(Duration::from_millis(299_999));
    assert!(world.schedule.next(world.now).is_none());
    assert_eq!(world.schedule.next_wake(), Some(world.now + Duration::from_millis(1)));
    world.advance(Duration::from_millis(1));
    assert!(world.schedule.next(world.now).is_some());
}

#[test]
fn jobs_expire_while_they_wait_or_their_destination_fails() {
    let mut world = World::new(100);
    world.fresh("dead.test", 10);
    for (permit, ticket) in world.open() {
        world.unreachable(permit, ticket);
    }
    world.fresh("greylisted.test", 1);
    let (permit, ticket) = world.open_one();
    world.deferred(&permit, ticket, Duration::from_hours(1));
    world.schedule.record_close(permit, world.now);
    let due = world.fresh("well.test", 1)[0];
    assert!(world.schedule.take_expired(|_, _| false, 1000).is_empty());
    let expired = world.schedule.take_expired(|_, id| !(5..10).contains(&id), 1000);
    let mut ids: Vec<u32> = expired.iter().map(|ticket| ticket.id).collect();
    ids.sort_unstable();
    assert_eq!(ids, [0, 1, 2, 3, 4, 10], "not {due}, which is about to be tried");
    for ticket in expired {
        world.schedule.finish(ticket, None, world.now);
    }
    assert_eq!(world.schedule.counts().jobs, 6);
}

#[test]
fn the_search_for_expired_jobs_is_limited_and_covers_all() {
    let mut world = World::new(1);
    for domain in 0..100 {
        let later = Due::At(world.now + Duration::from_hours(1));
        world.add(&format!("d{domain}.test"), later);
    }
    let mut found = 0;
    for _ in 0..30 {
        for ticket in world.schedule.take_expired(|_, _| true, 10) {
            found += 1;
            world.schedule.finish(ticket, None, world.now);
        }
    }
    assert_eq!(found, 100);
    // What cannot be ended now comes back, and does not stand before all others.
    let later = world.now + Duration::from_hours(1);
    let names = ["b.test", "c.test"].into_iter().chain(["a.test"; 20]).chain(["d.test"]);
    names.for_each(|name| _ = world.add(name, Due::At(later)));
    let mut seen = BTreeSet::new();
    for _ in 0..40 {
        for ticket in world.schedule.take_expired(|_, _| true, 10) {
            seen.insert(ticket.destination.clone());
            let left = Some(rest(ticket.recipients.clone(), later));
            world.schedule.finish(ticket, left, world.now);
        }
    }
    assert_eq!(seen.len(), 4);
}

#[test]
fn a_probe_without_a_result_is_repeated_after_a_pause() {
    let mut world = World::new(100);
    world.fresh("odd.test", 20);
    for (permit, ticket) in world.open() {
        world.unreachable(permit, ticket);
    }
    let start = world.now;
    let mut attempts = 0;
    while world.now < start + Duration::from_mins(1) {
        for (permit, ticket) in world.open() {
            attempts += 1;
            let left = Some(rest(ticket.recipients.clone(), world.now));
            world.schedule.finish(ticket, left, world.now);
            world.schedule.record_close(permit, world.now);
        }
        let wake = world.schedule.next_wake().expect("it will be probed");
        assert!(wake > world.now, "never a busy loop");
        world.now = wake;
    }
    assert!(attempts <= 20, "{attempts}");
}

#[test]
fn refused_connections_are_no_reason_for_expiry_while_another_one_is_busy() {
    let mut world = World::new(8); // a destination gets two
    world.fresh("a.test", 10);
    let mut opened = world.open();
    let (busy, its_ticket) = opened.remove(0);
    let (mut permit, mut ticket) = opened.remove(0);
    for _ in 0..5 {
        world.unreachable(permit, ticket);
        assert_eq!(world.schedule.last_failure(&"a.test".into()), None);
        world.advance(Duration::from_mins(6));
        (permit, ticket) = world.open_one();
    }
    world.unreachable(permit, ticket);
    world.unreachable(busy, its_ticket);
    assert_eq!(world.schedule.last_failure(&"a.test".into()), Some(world.now));
}
