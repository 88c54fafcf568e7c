//! A destination has stalled when its server answers but none of its mail is delivered.

use super::*;

const AFTER: Duration = Duration::from_mins(15);
const LATER: Duration = Duration::from_hours(10);

impl World {
    fn stalled(&self) -> usize {
        census(&self.schedule, self.now, AFTER).stalled
    }

    /// The server defers `count` messages without a reason.
    fn defer_all(&mut self, count: usize) -> Permit {
        self.fresh("a.test", count);
        let mut last = None;
        for (permit, ticket) in self.open() {
            self.schedule.record_deferral(&permit, self.now);
            let left = ticket.recipients.clone();
            self.schedule.finish(ticket, Some(rest(left, self.now + LATER)), self.now);
            last = Some(permit);
        }
        last.unwrap()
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
    let census = census(&world.schedule, world.now, AFTER);
    assert_eq!(census, Census { all: 3, throttled: 0, dead: 0, stalled: 1 });
    world.drain(permit, ticket);
    let (permit, ticket) = world.open_one();
    assert_eq!(world.stalled(), 0, "it was started");
    world.drain(permit, ticket);
}

#[test]
fn a_server_that_defers_everything_stalls() {
    let mut world = World::new(10);
    let permit = world.defer_all(3);
    world.advance(AFTER);
    assert_eq!(world.stalled(), 1);
    assert!(world.destination("a.test").stuck_since.is_some());
    world.schedule.record_success(&permit, world.now);
    assert_eq!(world.stalled(), 0);
}

#[test]
fn one_deferred_message_or_a_failing_server_is_not_stalled() {
    let mut world = World::new(10);
    let _permit = world.defer_all(2);
    world.advance(AFTER);
    assert_eq!(world.stalled(), 0);
    let mut world = World::new(10);
    let permit = world.defer_all(3);
    world.advance(AFTER);
    world.schedule.record_failure(&permit, &REFUSED, world.now);
    let census = census(&world.schedule, world.now, AFTER);
    assert_eq!(census, Census { all: 1, throttled: 1, dead: 0, stalled: 0 });
}

#[test]
fn a_backup_server_that_is_down_does_not_hide_that_the_first_one_defers_everything() {
    let servers: [SocketAddr; 2] = [1, 2].map(|last| ([192, 0, 2, last], 25).into());
    let all = |_, limit| limit;
    let mut world = World::new(10);
    let permit = world.defer_all(3);
    world.schedule.enter(&permit, &servers[1..], all, world.now);
    world.schedule.record_failure(&permit, &REFUSED, world.now);
    avoid_failing(&mut world.schedule, &permit, &servers, all, world.now);
    world.advance(AFTER);
    assert_eq!(world.stalled(), 1);
}
