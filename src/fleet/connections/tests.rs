//! Three hosts whose views of the replicated state lag behind, and whose reports are delayed.

use mxfleet_cluster::{ClusterCommand, HostCommand, HostId, NewHost, Request, UnixTime};
use mxfleet_delivery::schedule::ServerLoad;
use mxfleet_delivery::schedule::retry::splitmix64;

use super::*;

const HOSTS: usize = 3;

/// A host with its connections to one server.
struct Host {
    shares: HostShares,
    view: mxfleet_cluster::State,
    /// The share that its queue manager applies.
    share: u32,
    connections: u32,
    /// Messages; each needs a connection for one step.
    queue: u32,
    is_down: bool,
}

struct World {
    state: mxfleet_cluster::State,
    index: u64,
    hosts: Vec<Host>,
    limit: u32,
    now: Instant,
    elapsed: Duration,
    /// Commands that are not applied yet.
    sent: Vec<Command>,
    numbers: u64,
    commands: usize,
    /// Percentage of commands and updates that are delayed in each step.
    delayed: u64,
}

fn server() -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 1], 25))
}

fn new_host(n: usize) -> NewHost {
    let (name, version) = (format!("mx{n}"), "1".to_owned());
    let key = [u8::try_from(n).unwrap(); 32];
    NewHost { address: format!("192.0.2.{n}:7946"), name, version, key, protocol_version: 1 }
}

impl World {
    fn new(limit: u32, delayed: u64, seed: u64) -> Self {
        let mut world = Self {
            state: mxfleet_cluster::State::default(),
            index: 0,
            hosts: Vec::new(),
            limit,
            now: Instant::now(),
            elapsed: Duration::ZERO,
            sent: Vec::new(),
            numbers: seed * 1_000_003,
            commands: 0,
            delayed,
        };
        world.apply(ClusterCommand::Bootstrap { host: new_host(1), seed: 9 }.into());
        for n in 2..=HOSTS {
            let (hash, name) = ([u8::try_from(n).unwrap(); 32], format!("mx{n}"));
            world.apply(
                ClusterCommand::IssueToken { hash, name, expires_at: UnixTime::from_ms(60_000) }
                    .into(),
            );
            world.apply(ClusterCommand::Join { token: hash, host: new_host(n) }.into());
        }
        for n in 1..=HOSTS {
            let addresses = vec![format!("192.0.2.{n}").parse().unwrap()];
            world.apply(HostCommand::Set { name: format!("mx{n}"), addresses }.into());
        }
        let (view, shares) = (&world.state, HostShares::default);
        let host = |_| Host {
            shares: shares(),
            view: view.clone(),
            share: 0,
            connections: 0,
            queue: 0,
            is_down: false,
        };
        world.hosts = (0..HOSTS).map(host).collect();
        world
    }

    fn apply(&mut self, command: Command) {
        self.index += 1;
        let at = UnixTime::from_secs(1) + self.elapsed;
        let request = Request::new(self.index.into(), "test", at, command);
        self.state.apply(self.index, &request).unwrap();
    }

    fn is_delayed(&mut self) -> bool {
        self.numbers += 1;
        splitmix64(self.numbers) % 100 < self.delayed
    }

    fn allowed(&self, at: usize) -> u32 {
        let host = &self.hosts[at];
        let share =
            host.view.connections().share(server(), HostId::try_from(at + 1).unwrap(), self.limit);
        host.shares.allowed(server(), &share, true).min(self.limit)
    }

    /// A quarter of a second. Returns the number of connections that delivered a message.
    fn step(&mut self) -> u32 {
        self.elapsed += INTERVAL;
        for command in std::mem::take(&mut self.sent) {
            if self.is_delayed() {
                self.sent.push(command);
            } else {
                self.apply(command);
                self.commands += 1;
            }
        }
        for at in 0..HOSTS {
            if self.hosts[at].is_down {
                self.hosts[at].connections = 0;
                continue;
            }
            if !self.is_delayed() {
                self.hosts[at].view = self.state.clone();
            }
            self.hosts[at].share = self.allowed(at);
            let host = &mut self.hosts[at];
            host.queue = host.queue.saturating_sub(host.connections);
            // Some connections are still busy when the share becomes smaller.
            let wanted = host.queue.min(host.share);
            host.connections = wanted.max(host.connections.saturating_sub(1));
            let load = ServerLoad {
                address: server(),
                limit: self.limit,
                share: host.share,
                connections: host.connections,
                needed: host.queue.min(self.limit),
                is_short: host.queue > host.share && host.share < self.limit,
            };
            let loads = if host.connections + host.queue > 0 { vec![load] } else { Vec::new() };
            let now = self.now + self.elapsed;
            let step = host.shares.step(&host.view, HostId::try_from(at + 1).unwrap(), &loads, now);
            if !step.reports.is_empty() {
                let host = HostId::try_from(at + 1).unwrap();
                self.sent.push(Command::Connections { host, reports: step.reports });
            }
        }
        let open = self.hosts.iter().map(|host| host.connections).sum();
        assert!(open <= self.limit, "{open} connections");
        open
    }
}

#[test]
fn the_hosts_together_never_exceed_the_limit() {
    for seed in 0..20 {
        let limit = [1, 2, 5, 20][usize::try_from(seed % 4).unwrap()];
        let mut world = World::new(limit, 30, seed);
        for step in 0..1500 {
            if step % 40 == 0 {
                let at = usize::try_from(splitmix64(seed ^ step)).unwrap() % HOSTS;
                world.hosts[at].queue += limit * u32::try_from(splitmix64(step) % 60).unwrap();
            }
            world.step();
        }
        (0..4000).for_each(|_| _ = world.step());
        let left: Vec<u32> = world.hosts.iter().map(|host| host.queue).collect();
        assert_eq!(left, [0, 0, 0], "limit {limit}, seed {seed}");
        assert_eq!(world.state.connections().servers().count(), 0, "limit {limit}, seed {seed}");
    }
}

#[test]
fn a_backlog_on_one_host_uses_all_connections() {
    for (limit, queues) in [(5, [2000, 0, 0]), (5, [700, 700, 700]), (20, [0, 8000, 9])] {
        let mut world = World::new(limit, 0, 1);
        let total: u32 = queues.iter().sum();
        world.hosts.iter_mut().zip(queues).for_each(|(host, queue)| host.queue = queue);
        let mut steps = 0;
        while world.hosts.iter().any(|host| host.queue > 0) {
            world.step();
            steps += 1;
        }
        let alone = total.div_ceil(limit);
        assert!(steps * 10 <= alone * 12, "{steps} steps instead of {alone}: {queues:?}");
        assert!(world.commands < 40, "{} commands", world.commands);
    }
}

#[test]
fn other_hosts_receive_the_connections_of_a_host_that_is_down() {
    let mut world = World::new(5, 0, 1);
    world.hosts[0].queue = 1000;
    (0..80).for_each(|_| _ = world.step());
    assert_eq!(world.hosts[0].connections, 5);
    world.hosts[0].is_down = true;
    world.hosts[1].queue = 1000;
    let minutes = (1..).find(|_| {
        (0..240).for_each(|_| _ = world.step());
        world.hosts[1].connections == 5 || world.hosts[1].queue == 0
    });
    assert!(minutes <= Some(4), "{minutes:?}");
    world.hosts[0].is_down = false;
    (0..4000).for_each(|_| _ = world.step());
    assert_eq!(world.hosts[0].queue + world.hosts[1].queue, 0);
}

#[test]
fn a_host_without_a_quorum_keeps_its_share_or_uses_one_connection() {
    let world = World::new(2, 0, 1);
    let allowed = |at: HostId, is_current| {
        let share = world.state.connections().share(server(), at, 2);
        HostShares::default().allowed(server(), &share, is_current)
    };
    let mut shares: Vec<(u32, u32)> =
        (1..=3).map(|at| (allowed(at, true), allowed(at, false))).collect();
    shares.sort_unstable();
    assert_eq!(shares, [(0, 1), (1, 1), (1, 1)]);
}
