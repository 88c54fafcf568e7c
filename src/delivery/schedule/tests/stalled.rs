//! A destination has stalled when its due mail is not attempted although no server fails.

use super::*;

const AFTER: Duration = Duration::from_mins(15);
const LATER: Duration = Duration::from_hours(10);

impl World {
    fn stalled(&self) -> usize {
        count_destinations(&self.schedule, self.now, AFTER).stalled
    }
}

#[test]
fn due_mail_stalls_and_waiting_mail_does_not() {
    let mut world = World::new(1);
    world.fresh("hangs.test", 1);
    let (permit, ticket) = world.open_one();
    world.fresh("due.test", 1);
    world.add("waits.test", Due::At(world.now + LATER));
    world.advance(AFTER - Duration::from_secs(1));
    assert_eq!(world.stalled(), 0);
    world.advance(Duration::from_secs(1));
    let census = count_destinations(&world.schedule, world.now, AFTER);
    assert_eq!(census, DestinationCounts { all: 3, throttled: 0, dead: 0, stalled: 1 });
    world.drain(permit, ticket);
    let (permit, ticket) = world.open_one();
    assert_eq!(world.stalled(), 0, "it was started");
    world.drain(permit, ticket);
}

#[test]
fn a_job_that_finds_no_connection_was_not_attempted() {
    let mut world = World::new(1);
    world.fresh("a.test", 2);
    world.advance(AFTER);
    let (permit, ticket) = world.open_one();
    world.schedule.give_back(ticket, world.now);
    world.schedule.record_close(permit, world.now);
    assert_eq!(world.stalled(), 1);
    let (permit, ticket) = world.open_one();
    world.deferred(&permit, ticket, LATER);
    assert_eq!(world.stalled(), 0);
    world.schedule.record_close(permit, world.now);
}
