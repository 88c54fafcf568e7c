//! Which messages are being delivered, or are next.

use super::*;

#[test]
fn the_next_messages_of_a_destination_are_those_that_are_due_and_not_running() {
    let mut world = World::new(1);
    world.fresh("a.test", 4);
    world.fresh("b.test", 9);
    world.add("a.test", Due::At(world.now + Duration::from_hours(1)));
    let (permit, _ticket) = world.open_one();
    let next = |count| {
        BTreeSet::from_iter(world.schedule.jobs.upcoming(permit.destination(), world.now, count))
    };
    assert_eq!(world.schedule.jobs.running_ids(), [0].into());
    assert_eq!((next(2), next(9)), ([1, 2].into(), [1, 2, 3].into()));
}
