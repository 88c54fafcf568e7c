//! Random histories.

use super::servers::server;
use super::*;

/// A random sequence of operations.
struct History {
    world: World,
    numbers: u64,
    busy: Vec<(Permit, Ticket<u32>)>,
    alive: BTreeSet<u32>,
}

impl History {
    fn new(seed: u64) -> Self {
        let numbers = seed * 1_000_003;
        let world = World::new(12);
        Self { world, numbers, busy: Vec::new(), alive: BTreeSet::new() }
    }

    fn pick(&mut self, below: usize) -> usize {
        self.numbers += 1;
        usize::try_from(retry::splitmix64(self.numbers) >> 16).unwrap() % below.max(1)
    }

    fn seconds(&mut self, below: usize) -> Duration {
        Duration::from_secs(self.pick(below) as u64)
    }

    fn step(&mut self) {
        let domain = format!("d{}.test", self.pick(8));
        match self.pick(11) {
            0..=2 => _ = self.alive.insert(self.world.add(&domain, Due::Fresh)),
            3 => {
                let later = Due::At(self.world.now + self.seconds(100));
                self.alive.insert(self.world.add(&domain, later));
            }
            4 | 5 => {
                let by = self.seconds(20);
                self.world.advance(by);
            }
            6 => self.operate(&domain),
            7 => _ = self.world.schedule.retry_destination(&domain.as_str().into(), self.world.now),
            8 => self.visit(&domain),
            _ if !self.busy.is_empty() => self.end_one(),
            _ => {}
        }
        while let Some((permit, ticket)) = self.world.schedule.next(self.world.now) {
            self.connect(permit, ticket);
        }
    }

    /// Eight destinations lead to three servers, but not always to the same ones.
    fn connect(&mut self, permit: Permit, ticket: Ticket<u32>) {
        let choice = self.pick(20);
        let first = server(permit.destination().domain().as_bytes()[1] as usize % 3);
        let servers = match choice {
            0 => vec![],
            1 => vec![server(self.pick(3))],
            2..9 => vec![first, server(3)],
            _ => vec![first],
        };
        let World { schedule, now, .. } = &mut self.world;
        if schedule.choose_server(&permit, &servers, *now).is_some() {
            self.busy.push((permit, ticket));
        } else if servers.is_empty() {
            self.world.unreachable(permit, ticket);
        } else {
            schedule.give_back(ticket, *now);
            schedule.record_close(permit, *now);
        }
    }

    /// Takes a job, and restores it unchanged.
    fn visit(&mut self, domain: &str) {
        let id = u32::try_from(self.pick(self.world.next_id as usize)).unwrap();
        if let Some(ticket) = self.world.schedule.jobs.take_waiting(id, &domain.into()) {
            self.world.schedule.restore(ticket, self.world.now);
        }
    }

    fn operate(&mut self, domain: &str) {
        let id = u32::try_from(self.pick(self.world.next_id as usize)).unwrap();
        let choice = self.pick(4);
        let destination = &Destination::from(domain);
        let World { schedule, now, .. } = &mut self.world;
        match choice {
            0 => _ = schedule.jobs.hold(id, destination),
            1 => _ = schedule.release(id, destination, *now),
            2 => _ = schedule.retry(id, destination, *now),
            _ => {
                if let Removal::Removed(_) = schedule.remove(id, destination, *now) {
                    self.alive.remove(&id);
                }
            }
        }
    }

    fn end_one(&mut self) {
        let at = self.pick(self.busy.len());
        let (permit, ticket) = self.busy.swap_remove(at);
        match self.pick(4) {
            0 => return self.world.unreachable(permit, ticket),
            1 => self.world.deferred(&permit, ticket, Duration::from_secs(30)),
            _ => {
                self.alive.remove(&ticket.id);
                self.world.delivered(&permit, ticket);
            }
        }
        match self.world.schedule.take_next(&permit, 0, self.world.now) {
            Some(ticket) => self.busy.push((permit, ticket)),
            None => self.world.schedule.record_close(permit, self.world.now),
        }
    }

    fn check(&self) {
        let schedule = &self.world.schedule;
        assert_eq!(schedule.counts().jobs, self.alive.len());
        assert_eq!(schedule.counts().connections, self.busy.len());
        let mut doubtful = schedule.servers.rows.iter().flat_map(|server| &server.doubtful);
        let junk = self.busy.iter().filter(|(_, ticket)| !ticket.is_reputable);
        let mut junk: BTreeSet<u64> = junk.map(|(permit, _)| permit.serial()).collect();
        assert!(doubtful.all(|serial| junk.remove(serial)) && junk.is_empty());
        let messages: usize = summary(schedule).map(|d| d.messages).sum();
        let recipients: u64 = summary(schedule).map(|d| d.recipients).sum();
        assert_eq!((messages, recipients), (self.alive.len(), self.alive.len() as u64));
    }
}

#[test]
fn random_histories_lose_nothing() {
    for seed in 0..12 {
        let mut history = History::new(seed);
        for _ in 0..3000 {
            history.world.is_reputable = history.pick(3) == 0;
            history.step();
            history.check();
        }
        let History { mut world, busy, alive, .. } = history;
        let jobs = world.schedule.jobs.list(None, None, usize::MAX);
        assert_eq!(jobs.iter().map(|job| job.id).collect::<BTreeSet<u32>>(), alive);
        settle(&mut world, busy);
    }
}

/// Finish a history with servers that work: everything is delivered.
fn settle(world: &mut World, busy: Vec<(Permit, Ticket<u32>)>) {
    for (permit, ticket) in busy {
        world.drain(permit, ticket);
    }
    for job in world.schedule.jobs.list(None, None, usize::MAX) {
        if job.state == JobState::Held {
            world.schedule.release(job.id, &job.destination, world.now);
        }
    }
    for _ in 0..10_000 {
        let opened = world.open();
        if opened.is_empty() {
            let Some(wake) = world.schedule.next_wake() else { break };
            world.now = wake.max(world.now);
        }
        for (permit, ticket) in opened {
            world.drain(permit, ticket);
        }
    }
    assert_eq!(summary(&world.schedule).collect::<Vec<_>>(), []);
    assert_eq!((world.schedule.counts().connections, world.schedule.counts().dead), (0, 0));
    assert_eq!(summary(&world.schedule).count(), 0);
}
