//! Floods against a simulated processor.

use super::*;

/// Clients that the processor serves in a second.
const CAPACITY: u32 = 200;
/// Clients that are accepted in one turn. Then the measurement has its turn.
const BATCH: u32 = 128;
const MILLISECOND: Duration = Duration::from_millis(1);

/// Clients that arrive at a fixed rate.
struct Source {
    per_second: u32,
    is_known: bool,
    /// The number of /24s, each in another /16, and the first of them.
    networks: (u32, u32),
}

struct Host {
    shedder: Shedder,
    now: Instant,
    /// When the processor has served all admitted clients.
    free_at: Instant,
    /// When the next lag is measured, and the lag.
    sample: (Instant, Duration),
    lag_max: Duration,
}

impl Host {
    fn new() -> Self {
        let (now, zero) = (Instant::now(), Duration::ZERO);
        Self { shedder: Shedder::new(now), now, free_at: now, sample: (now, zero), lag_max: zero }
    }

    /// Returns how many clients of each source are admitted.
    fn run<const N: usize>(&mut self, seconds: u32, sources: &[Source; N]) -> [u32; N] {
        let mut admitted = [0; N];
        self.lag_max = Duration::ZERO;
        for ms in 0..seconds * 1000 {
            self.now += MILLISECOND;
            if self.now >= self.sample.0 || self.shedder.admitted >= BATCH {
                self.shedder.observe(self.sample.1, self.now);
                let due = self.now + 50 * MILLISECOND;
                self.sample = (self.free_at.max(due), self.free_at - due);
            }
            for (source, admitted) in sources.iter().zip(&mut admitted) {
                for n in ms * source.per_second / 1000..(ms + 1) * source.per_second / 1000 {
                    let ip = ((source.networks.1 + n % source.networks.0) << 16).to_be_bytes();
                    if self.shedder.admit(ip.into(), source.is_known, self.now) {
                        *admitted += 1;
                        self.free_at = self.free_at.max(self.now) + 1000 * MILLISECOND / CAPACITY;
                    }
                }
            }
            self.lag_max = self.lag_max.max(self.free_at - self.now);
        }
        admitted
    }
}

fn flood(is_known: bool, networks: u32) -> Source {
    Source { per_second: 10 * CAPACITY, is_known, networks: (networks, 100) }
}

fn sender(is_known: bool) -> Source {
    Source { per_second: 1, is_known, networks: (1, 1) }
}

#[test]
fn neither_a_busy_host_nor_a_pause_turns_anybody_away() {
    let (mut host, busy) = (Host::new(), [Source { per_second: 190, ..flood(false, 1) }]);
    assert_eq!(host.run(10, &busy), [1900]);
    host.now += Duration::from_secs(30);
    host.sample.1 = Duration::from_secs(30);
    assert_eq!(host.run(10, &busy), [1900]);
    assert!(!host.shedder.is_shedding());
}

#[test]
fn a_known_sender_is_served_at_once_in_any_flood_which_gets_the_rest() {
    for (is_known, networks) in [(false, 1), (false, 20_000), (true, 1), (true, 5)] {
        let (mut host, sources) = (Host::new(), [flood(is_known, networks), sender(true)]);
        assert_eq!(host.run(40, &sources)[1], 40);
        let [junk, good] = host.run(20, &sources);
        assert_eq!(good, 20);
        assert!(junk > 20 * CAPACITY * 2 / 3, "{is_known} {networks}: {junk}");
        assert!(host.lag_max < 2 * LAG_MAX, "{is_known} {networks}: {:?}", host.lag_max);
        host.run(6, &[]);
        assert!(!host.shedder.is_shedding());
    }
}

#[test]
fn a_flood_from_few_networks_does_not_displace_other_strangers() {
    for is_known in [false, true] {
        let (mut host, sources) = (Host::new(), [flood(is_known, 10), sender(false)]);
        host.run(40, &sources);
        assert!(host.run(20, &sources)[1] >= 18, "{is_known}");
    }
}

#[test]
fn strangers_are_admitted_however_long_the_stress_lasts() {
    let mut host = Host::new();
    host.run(60, &[flood(true, 20_000)]);
    for _ in 0..3 {
        host.shedder.observe(Duration::from_secs(10), host.now);
    }
    assert_eq!(host.run(10, &[flood(true, 20_000), sender(false)])[1], 10);
}

#[test]
fn shedding_begins_although_no_sample_ends() {
    let start = Instant::now();
    let mut shedder = Shedder::new(start);
    let begun = (0..2000).map(Duration::from_millis).find(|lag| {
        shedder.observe_unfinished(*lag, start + *lag);
        shedder.admit(IpAddr::from([192, 0, 2, 1]), false, start + *lag);
        shedder.is_shedding()
    });
    assert_eq!(begun, Some(LAG_MAX + STRESS_FOR + Duration::from_millis(1)));
}
