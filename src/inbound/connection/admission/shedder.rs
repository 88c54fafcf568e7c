//! Decides which clients are served while the CPUs cannot keep up with all of them. Does no I/O.
//!
//! The signal is the *lag*: how long a ready session waits for a CPU. While the lag is short,
//! everybody is admitted. Otherwise an admission rate is lowered until the lag is short again, and
//! raised while it stays short. All strangers share that rate, and each known network has the same
//! rate for itself. So a flood, even from a known network, gets no more than any known sender may
//! take.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use mxfleet_base::system::client_network::{provider_network, site_network};

/// The scheduling lag above which the host counts as stressed.
const LAG_MAX: Duration = Duration::from_millis(100);
/// Shedding begins when stress has lasted this long, so that a burst or a pause defers nobody.
const STRESS_FOR: Duration = Duration::from_millis(400);
/// The lag that shedding aims at. A message waits for a processor about ten times.
const LAG_TARGET: Duration = Duration::from_millis(40);
/// Shedding ends after this time without stress and without a client that was turned away.
const CALM_FOR: Duration = Duration::from_secs(5);
/// The lowest admission rate per second for all unknown clients (strangers) together.
const STRANGERS_RATE_MIN: f64 = 5.0;
/// The lowest admission rate per second for each known network.
const KNOWN_RATE_MIN: f64 = 10.0;
/// The attempts per second above which an unknown network gets only the capacity that other unknown
/// clients leave unused.
const MODEST_RATE: f64 = 2.0;
/// The admission rate of all networks of one provider together, as a multiple of one network's
/// rate.
const PROVIDER_MULTIPLE: f64 = 8.0;
/// The minimum number of clients that may arrive at once. At high rates, a burst may be as large as
/// the admissions of a quarter of a second.
const BURST_MIN: f64 = 10.0;

/// The state of load shedding.
#[derive(Debug)]
pub(super) struct Shedder {
    sampled_at: Instant,
    /// The scheduling lag that was measured at `sampled_at`.
    lag: Duration,
    /// The number of clients admitted since `sampled_at`.
    admitted: u32,
    /// The time since which every sample has exceeded `LAG_MAX`, and the admission rate that would
    /// shorten the lag.
    stress: Option<(Instant, f64)>,
    shedding: Option<Shedding>,
}

#[derive(Debug)]
struct Shedding {
    /// The admission rate, in clients per second.
    rate: f64,
    /// When the lag was last too long, or a client was last turned away.
    needed_at: Instant,
    strangers: Bucket,
    /// A bucket for each pair of network and "is known". The buckets count the admissions of known
    /// networks, and the attempts of other networks.
    networks: HashMap<(IpNet, bool), Bucket>,
    swept_at: Instant,
}

/// A leaky bucket whose rate may change.
#[derive(Debug, Clone, Copy)]
struct Bucket {
    level: f64,
    at: Instant,
}

impl Bucket {
    fn new(now: Instant) -> Self {
        Self { level: 0.0, at: now }
    }

    /// Drains the bucket at `rate` until `now`, and returns its level as a fraction of its size,
    /// which may exceed 1.
    fn fullness(&mut self, rate: f64, now: Instant) -> f64 {
        let (leaked, size) = (rate * (now - self.at).as_secs_f64(), BURST_MIN.max(rate / 4.0));
        (self.level, self.at) = ((self.level.min(2.0 * size) - leaked).max(0.0), now);
        self.level / size
    }
}

impl Shedder {
    pub(super) fn new(now: Instant) -> Self {
        Self { sampled_at: now, lag: Duration::ZERO, admitted: 0, stress: None, shedding: None }
    }

    pub(super) fn is_shedding(&self) -> bool {
        self.shedding.is_some()
    }

    /// Adapts the admission rate to a scheduling lag that was just measured.
    pub(super) fn observe(&mut self, lag: Duration, now: Instant) {
        let seconds = (now - std::mem::replace(&mut self.sampled_at, now)).as_secs_f64();
        let admitted = f64::from(std::mem::take(&mut self.admitted)) / seconds.max(0.001);
        let lowered = |rate: f64| {
            let factor = LAG_TARGET.div_duration_f64(lag).clamp(0.1, 0.7);
            (rate * factor).max(STRANGERS_RATE_MIN)
        };
        let since = self.stress.map_or(now, |(since, _)| since);
        self.stress = (lag > LAG_MAX).then(|| (since, lowered(admitted)));
        let is_falling = lag < std::mem::replace(&mut self.lag, lag);
        let Some(shedding) = &mut self.shedding else { return };
        shedding.rate = match lag > LAG_TARGET {
            // The lag is already falling, so the last reduction of the rate was enough.
            true if is_falling && self.stress.is_none() => shedding.rate,
            true => lowered(shedding.rate),
            // The rate doubles every two seconds. A faster rise would overshoot.
            false => shedding.rate * (seconds.min(1.0) / 2.0).exp2(),
        };
        if self.stress.is_some() {
            shedding.needed_at = now;
        }
        if now - shedding.swept_at >= CALM_FOR {
            shedding.swept_at = now;
            shedding.networks.retain(|_, bucket| now - bucket.at < CALM_FOR);
        }
        if now - shedding.needed_at >= CALM_FOR {
            self.shedding = None;
        }
    }

    /// Records the lag of a sample that has not finished. A flood that is not shed delays the end
    /// of a sample by many seconds, so shedding must be able to begin earlier.
    pub(super) fn observe_unfinished(&mut self, lag: Duration, now: Instant) {
        if !self.is_shedding() && lag.min(now - self.sampled_at) > LAG_MAX {
            self.observe(lag, now);
        }
    }

    /// Returns whether `client` is admitted. One admission covers one connection with one message.
    pub(super) fn admit(&mut self, client: IpAddr, is_known: bool, now: Instant) -> bool {
        if let Some((_, rate)) = self.stress.filter(|(since, _)| now - *since >= STRESS_FOR) {
            self.shedding.get_or_insert_with(|| Shedding::new(rate, now));
        }
        let is_admitted = self.shedding.as_mut().is_none_or(|it| it.admit(client, is_known, now));
        self.admitted = self.admitted.saturating_add(is_admitted.into());
        is_admitted
    }
}

impl Shedding {
    fn new(rate: f64, now: Instant) -> Self {
        let (strangers, networks) = (Bucket::new(now), HashMap::new());
        Self { rate, needed_at: now, strangers, networks, swept_at: now }
    }

    fn admit(&mut self, client: IpAddr, is_known: bool, now: Instant) -> bool {
        let own_rate = if is_known { self.rate.max(KNOWN_RATE_MIN) } else { MODEST_RATE };
        let levels = [(site_network(client), 1.0), (provider_network(client), PROVIDER_MULTIPLE)];
        let is_within = levels.into_iter().all(|(network, multiple)| {
            let bucket = self.networks.entry((network, is_known)).or_insert(Bucket::new(now));
            let has_room = bucket.fullness(own_rate * multiple, now) < 1.0;
            // Refused attempts of a stranger count too, so a network that keeps trying stays above
            // `MODEST_RATE`.
            bucket.level += f64::from(has_room || !is_known);
            has_room
        });
        if is_within && is_known {
            return true;
        }
        let is_admitted =
            self.strangers.fullness(self.rate, now) < if is_within { 1.0 } else { 0.5 };
        match is_admitted {
            true => self.strangers.level += 1.0,
            false => self.needed_at = now,
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests;
