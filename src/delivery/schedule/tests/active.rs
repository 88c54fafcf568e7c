//! Which messages are being delivered, or are next.

use super::*;

#[test]
fn the_next_messages_of_busy_destinations_count_as_active() {
    let mut world = World::new(1);
    let active = |world: &mut World| {
        let active: BTreeSet<u32> =
            world.schedule.jobs.take_active(world.now, |_| true).into_iter().collect();
        Vec::from_iter(active)
    };
    world.fresh("a.test", 9);
    world.fresh("b.test", 9);
    world.add("a.test", Due::At(world.now + Duration::from_hours(1)));
    assert_eq!(active(&mut world), [0_u32; 0]);
    let (permit, ticket) = world.open_one();
    assert_eq!(active(&mut world), [0, 1, 2, 3]);
    assert_eq!(active(&mut world), [0, 1], "the server is slow");
    assert!(world.schedule.jobs.take_active(world.now, |_| false).is_empty());
    world.delivered(&permit, ticket);
    assert_eq!(active(&mut world), [0_u32; 0]);
}
