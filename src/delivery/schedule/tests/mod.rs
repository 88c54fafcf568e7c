//! The schedule with a simulated clock and scripted servers.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use mxfleet_base::smtp::{Enhanced, Failure};

use mxfleet_base::share::{Author, Party};

use super::*;

mod active;
mod connections;
mod failing;
mod hanging;
mod history;
mod operate;
mod parties;
mod priority;
mod servers;
mod stalled;
mod suspended;
mod suspension;
mod turns;

pub(super) static REFUSED: LazyLock<Failure> = LazyLock::new(|| failure("refused"));

fn failure(text: &str) -> Failure {
    Failure::local(Enhanced(4, 4, 1), text)
}

const BOUNDS: ScheduleLimits = ScheduleLimits {
    connections_max: 100,
    window_start: 5,
    probe_pause_min: Duration::from_secs(5),
    probe_pause_max: Duration::from_mins(5),
};

/// A schedule with a clock that only tests advance.
struct World {
    schedule: Schedule<u32>,
    now: Instant,
    next_id: u32,
    /// Whether the jobs that are added next are reputable.
    is_reputable: bool,
}

/// `NAME#1` belongs to the first customer, and `generated:NAME` gets bounces.
fn party_of(domain: &str) -> Party {
    let destination = Destination::from(domain);
    let is_bounce = destination.relayed_domain().is_none();
    Party::of_mail(destination.owner(), if is_bounce { Author::Reporter } else { Author::Client })
}

impl World {
    fn new(connections_max: usize) -> Self {
        let now = Instant::now();
        let bounds = ScheduleLimits { connections_max, ..BOUNDS };
        Self { schedule: Schedule::new(&bounds, now, 1), now, next_id: 0, is_reputable: false }
    }

    fn advance(&mut self, by: Duration) {
        self.now += by;
    }

    fn add(&mut self, domain: &str, due: Due) -> u32 {
        self.add_to(domain, due, Flow::Recovered, &[0])
    }

    fn add_to(&mut self, domain: &str, due: Due, flow: Flow, recipients: &[u32]) -> u32 {
        let id = self.next_id;
        self.next_id += 1;
        let recipients = Recipients::new(recipients).unwrap();
        let (destination, bytes, limit) = (&domain.into(), 10, ConnectionLimit::Default(20));
        let is_reputable = self.is_reputable;
        let party = party_of(domain);
        let arrival =
            NewJob { id, destination, recipients, bytes, flow, is_reputable, due, limit, party };
        assert!(self.schedule.add(arrival, self.now));
        id
    }

    fn fresh(&mut self, domain: &str, count: usize) -> Vec<u32> {
        (0..count).map(|_| self.add(domain, Due::Fresh)).collect()
    }

    /// All connections that may be opened now.
    fn open(&mut self) -> Vec<(Permit, Ticket<u32>)> {
        std::iter::from_fn(|| self.schedule.next(self.now)).collect()
    }

    fn open_one(&mut self) -> (Permit, Ticket<u32>) {
        let mut opened = self.open();
        assert_eq!(opened.len(), 1);
        opened.remove(0)
    }

    fn delivered(&mut self, permit: &Permit, ticket: Ticket<u32>) {
        self.schedule.record_success(permit, self.now);
        self.schedule.finish(ticket, None, self.now);
    }

    fn unreachable(&mut self, permit: Permit, ticket: Ticket<u32>) {
        self.schedule.record_failure(&permit, &REFUSED, self.now);
        self.schedule.give_back(ticket, self.now);
        self.schedule.record_close(permit, self.now);
    }

    fn deferred(&mut self, permit: &Permit, ticket: Ticket<u32>, pause: Duration) {
        self.schedule.record_success(permit, self.now);
        let left = ticket.recipients.clone();
        self.schedule.finish(ticket, Some(rest(left, self.now + pause)), self.now);
    }

    /// Deliver all jobs that this connection gets, then close it.
    fn drain(&mut self, permit: Permit, ticket: Ticket<u32>) -> Vec<u32> {
        let mut order = vec![ticket.id];
        self.delivered(&permit, ticket);
        while let Some(ticket) = self.schedule.take_next(&permit, 0, self.now) {
            order.push(ticket.id);
            self.delivered(&permit, ticket);
        }
        self.schedule.record_close(permit, self.now);
        order
    }

    fn destination(&self, domain: &str) -> DestinationSummary<u32> {
        summary(&self.schedule).find(|d| d.destination == domain.into()).expect("it is known")
    }
}

/// What is left of a job that was deferred because of its message.
fn rest(recipients: Recipients, due: Instant) -> DeferredJob {
    DeferredJob { recipients, due, deferred_by: DeferredBy::Message }
}

#[test]
fn a_fresh_message_starts_at_once() {
    let mut world = World::new(100);
    world.fresh("a.test", 1);
    let (permit, ticket) = world.open_one();
    assert_eq!(&permit.destination().to_string(), "a.test");
    world.delivered(&permit, ticket);
    assert!(world.schedule.take_next(&permit, 1, world.now).is_none());
    world.schedule.record_close(permit, world.now);
    assert!(world.schedule.counts().jobs == 0);
    assert_eq!(summary(&world.schedule).count(), 0);
    assert_eq!(world.schedule.next_wake(), None);
}

#[test]
fn fresh_mail_goes_first_without_starving_the_backlog() {
    let mut world = World::new(100);
    let backlog: BTreeSet<u32> =
        (0..100).map(|_| world.add("a.test", Due::At(world.now))).collect();
    world.schedule.set_limits(|_| ConnectionLimit::Default(1), world.now);
    let fresh: BTreeSet<u32> = world.fresh("a.test", 100).into_iter().collect();
    let (permit, ticket) = world.open_one();
    let order = world.drain(permit, ticket);
    assert_eq!(order.len(), 200);
    assert!(fresh.contains(&order[0]));
    let fresh_served = order[..90].iter().filter(|id| fresh.contains(id)).count();
    assert_eq!(fresh_served, 60, "two of three while both are there");
    let old: Vec<u32> = order.iter().copied().filter(|id| backlog.contains(id)).collect();
    assert!(old.is_sorted(), "the oldest of the backlog goes first");
}

#[test]
fn recovered_jobs_keep_their_due_time() {
    let mut world = World::new(100);
    world.advance(Duration::from_hours(1));
    let later = world.add("a.test", Due::At(world.now + Duration::from_mins(10)));
    let past = world.add("a.test", Due::At(world.now - Duration::from_mins(10)));
    let (permit, ticket) = world.open_one();
    assert_eq!(world.drain(permit, ticket), [past]);
    world.advance(Duration::from_mins(10));
    let (permit, ticket) = world.open_one();
    assert_eq!(world.drain(permit, ticket), [later]);
}

#[test]
fn a_message_is_queued_once_for_each_of_its_destinations() {
    let mut world = World::new(100);
    let id = world.fresh("a.test", 1)[0];
    let mut add = |destination: &Destination| {
        let recipients = Recipients::One(1);
        let (bytes, due, limit) = (10, Due::Fresh, ConnectionLimit::Default(1));
        let arrival = NewJob {
            party: Party::RoleMail,
            id,
            destination,
            recipients,
            bytes,
            flow: Flow::Recovered,
            is_reputable: false,
            due,
            limit,
        };
        world.schedule.add(arrival, world.now)
    };
    assert!(add(&"b.test".into()));
    assert!(!add(&"b.test".into()));
    assert!(!add(&"a.test".into()));
    assert_eq!(world.schedule.counts().jobs, 2);
    assert_eq!(world.schedule.retry_where(|_| true, world.now), (1, 0), "it is still one message");
}

#[test]
fn a_job_keeps_only_its_remaining_recipients() {
    let mut world = World::new(100);
    let recipients = Recipients::new(&[0, 1, 2]).unwrap();
    let (destination, limit) = (&"a.test".into(), ConnectionLimit::Default(1));
    let arrival = NewJob {
        party: Party::RoleMail,
        id: 9,
        destination,
        recipients,
        bytes: 10,
        flow: Flow::Recovered,
        is_reputable: false,
        due: Due::Fresh,
        limit,
    };
    world.schedule.add(arrival, world.now);
    let (permit, ticket) = world.open_one();
    assert_eq!(ticket.recipients.as_slice(), [0, 1, 2]);
    world.schedule.record_success(&permit, world.now);
    world.schedule.finish(ticket, Some(rest(Recipients::One(1), world.now)), world.now);
    assert_eq!(world.destination("a.test").recipients, 1);
    let ticket = world.schedule.take_next(&permit, 1, world.now).unwrap();
    assert_eq!(ticket.recipients.as_slice(), [1]);
}

#[test]
fn jobs_are_listed_page_by_page_in_order_of_id() {
    let mut world = World::new(100);
    for n in 0..10 {
        world.fresh(if n % 2 == 0 { "even.test" } else { "odd.test" }, 1);
    }
    let ids = |jobs: Vec<JobSummary<u32>>| jobs.iter().map(|j| j.id).collect::<Vec<_>>();
    assert_eq!(ids(world.schedule.jobs.list(None, None, 3)), [0, 1, 2]);
    assert_eq!(ids(world.schedule.jobs.list(None, Some(2), 3)), [3, 4, 5]);
    assert_eq!(ids(world.schedule.jobs.list(Some(&"odd.test".into()), Some(2), 9)), [3, 5, 7, 9]);
    assert!(world.schedule.jobs.list(Some(&"other.test".into()), None, 9).is_empty());
}

#[test]
fn a_job_uses_at_most_seventy_bytes() {
    // One more than fits in the index before it doubles.
    const JOBS: u32 = (1 << 18) / 8 * 7 + 1;
    let now = Instant::now();
    let mut schedule = Schedule::new(&BOUNDS, now, 1);
    for n in 0..JOBS {
        let arrival = NewJob {
            party: Party::RoleMail,
            flow: Flow::Recovered,
            is_reputable: false,
            id: mxfleet_spool::EntryId::new(n.into(), 1).unwrap(),
            destination: &"a.test".into(),
            recipients: Recipients::One(0),
            bytes: 1000,
            due: Due::At(now + Duration::from_secs(u64::from(n) % 3600)),
            limit: ConnectionLimit::Default(20),
        };
        schedule.add(arrival, now);
    }
    let bytes = schedule.jobs.bytes() / JOBS as usize;
    assert!((60..70).contains(&bytes), "{bytes}");
}

#[test]
fn the_size_of_a_destination_is_the_sum_of_its_messages() {
    let mut world = World::new(100);
    let held = world.add("a.test", Due::Held);
    world.fresh("a.test", 1);
    let size = |world: &World| summary(&world.schedule).map(|queue| queue.bytes).sum::<u64>();
    assert_eq!(size(&world), 20);
    assert!(matches!(
        world.schedule.remove(held, &"a.test".into(), world.now),
        Removal::Removed(_)
    ));
    let (permit, ticket) = world.open_one();
    assert_eq!(size(&world), 10, "what is being delivered is still there");
    world.schedule.finish(ticket, Some(rest(Recipients::One(0), world.now)), world.now);
    assert_eq!(size(&world), 10);
    let ticket = world.schedule.take_next(&permit, 1, world.now).unwrap();
    world.schedule.finish(ticket, None, world.now);
    assert_eq!(size(&world), 0);
}

impl Id for u32 {
    fn origin(self) -> mxfleet_state::HostId {
        u16::from(self % 2 == 1)
    }
}
