//! Changes by operators.

use super::*;

#[test]
fn a_held_job_is_neither_tried_nor_expired_until_it_is_released() {
    let mut world = World::new(100);
    let id = world.fresh("a.test", 1)[0];
    assert!(!world.schedule.release(id, &"a.test".into(), world.now), "it is not held");
    assert!(world.schedule.jobs.hold(id, &"a.test".into()));
    assert!(!world.schedule.jobs.hold(id, &"a.test".into()), "it is held already");
    assert!(world.open().is_empty());
    assert!(world.schedule.take_expired(|_, _| true, 10).is_empty());
    assert!(!world.schedule.retry(id, &"a.test".into(), world.now), "retry does not release");
    assert_eq!(world.schedule.retry_destination(&"a.test".into(), world.now), (0, 1));
    assert_eq!(world.schedule.retry_where(|_| true, world.now), (0, 1), "neither does that");
    assert_eq!(world.schedule.jobs.state(id, &"a.test".into()), Some(JobState::Held));
    assert!(world.schedule.release(id, &"a.test".into(), world.now));
    assert_eq!(world.open_one().1.id, id);
}

#[test]
fn a_running_job_is_held_when_it_comes_back() {
    let mut world = World::new(100);
    let id = world.fresh("a.test", 1)[0];
    let (permit, ticket) = world.open_one();
    assert!(world.schedule.jobs.hold(id, &"a.test".into()));
    world.deferred(&permit, ticket, Duration::ZERO);
    assert_eq!(world.schedule.jobs.state(id, &"a.test".into()), Some(JobState::Held));
}

#[test]
fn a_running_job_that_is_retried_gets_another_attempt_at_once() {
    for by_destination in [true, false] {
        let mut world = World::new(100);
        let id = world.fresh("a.test", 1)[0];
        let retry = |world: &mut World| match by_destination {
            true => assert_eq!(world.schedule.retry_destination(&"a.test".into(), world.now).1, 0),
            false => assert!(world.schedule.retry(id, &"a.test".into(), world.now)),
        };
        let (permit, ticket) = world.open_one();
        retry(&mut world);
        world.deferred(&permit, ticket, Duration::from_hours(1));
        world.schedule.record_close(permit, world.now);
        let (permit, ticket) = world.open_one();
        retry(&mut world);
        world.unreachable(permit, ticket);
        let (permit, ticket) = world.open_one();
        retry(&mut world);
        world.schedule.record_failure(&permit, &REFUSED, world.now);
        let due = world.now + Duration::from_hours(1);
        world.schedule.finish(ticket, Some(rest(Recipients::One(0), due)), world.now);
        world.schedule.record_close(permit, world.now);
        let (permit, ticket) = world.open_one();
        world.deferred(&permit, ticket, Duration::from_hours(1));
        world.schedule.record_close(permit, world.now);
        assert!(world.open().is_empty(), "only once for each command");
    }
}

#[test]
fn a_job_can_be_removed_unless_it_runs() {
    let mut world = World::new(100);
    let ids = world.fresh("a.test", 6);
    let _opened = world.open();
    assert_eq!(world.schedule.remove(ids[0], &"a.test".into(), world.now), Removal::Running);
    let removed = world.schedule.remove(ids[5], &"a.test".into(), world.now);
    assert_eq!(removed, Removal::Removed(Recipients::One(0)));
    assert_eq!(world.schedule.remove(ids[5], &"a.test".into(), world.now), Removal::Absent);
    assert_eq!(world.schedule.remove(ids[0], &"b.test".into(), world.now), Removal::Absent);
    assert_eq!(world.schedule.counts().jobs, 5);
}

#[test]
fn a_message_or_a_destination_can_be_retried_now() {
    let mut world = World::new(100);
    let ids = world.fresh("a.test", 3);
    for (permit, ticket) in world.open() {
        world.deferred(&permit, ticket, Duration::from_hours(1));
        world.schedule.record_close(permit, world.now);
    }
    assert!(world.schedule.retry(ids[1], &"a.test".into(), world.now));
    let (permit, ticket) = world.open_one();
    assert_eq!(ticket.id, ids[1]);
    world.unreachable(permit, ticket);
    assert!(world.open().is_empty());
    assert_eq!(world.schedule.retry_destination(&"a.test".into(), world.now), (3, 0));
    let (permit, ticket) = world.open_one();
    world.unreachable(permit, ticket);
    assert_eq!(world.schedule.retry_where(|_| true, world.now), (3, 0));
    assert_eq!(world.open().len(), 1, "a failing destination is probed by one connection");
}

#[test]
fn a_short_summary_has_the_largest_wanted_queues_and_counts_the_others() {
    let mut world = World::new(100);
    for (domain, messages) in
        [("d.test", 2), ("c.test", 3), ("b.test", 2), ("a.test", 1), ("x.test", 9)]
    {
        world.fresh(domain, messages);
    }
    let chosen = |count| largest_destinations(&world.schedule, |to| to.domain() != "x.test", count);
    assert_eq!(chosen(2), (["c.test".into(), "b.test".into()].into(), 2));
    assert_eq!((chosen(4).0.len(), chosen(4).1), (4, 0));
}

#[test]
fn a_job_that_is_taken_and_restored_keeps_its_due_time() {
    let (mut world, to) = (World::new(100), Destination::from("a.test"));
    let waits = world.add("a.test", Due::At(world.now + Duration::from_mins(1)));
    let (held, due) = (world.add("a.test", Due::Held), world.add("a.test", Due::Fresh));
    assert!(world.schedule.jobs.take_waiting(held, &to).is_none());
    for id in [waits, due] {
        let ticket = world.schedule.jobs.take_waiting(id, &to).unwrap();
        assert!(world.schedule.jobs.take_waiting(id, &to).is_none(), "it is running");
        world.schedule.restore(ticket, world.now);
    }
    assert_eq!(world.open_one().1.id, due);
    assert_eq!(world.schedule.next_wake(), Some(world.now + Duration::from_mins(1)));
}
