//! Detects domains whose valid recipients are suddenly rejected.
//!
//! Most mail to customers is for recipients that do not exist, so only those that have received
//! mail are counted. A domain is abnormal if the number of its accepted recipients falls (a flood of
//! rejections does not change it) and their share as well (a quiet night does not change it).
//! Memory is bounded: only domains with accepted recipients are tracked, and idle ones are removed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// Number of locks, so that sessions rarely wait for each other.
const SHARDS: usize = 16;
/// Domains of one shard; more are not tracked.
const DOMAINS_MAX: usize = 8192;
/// Windows without traffic until a domain is removed: a day with the default window.
const IDLE_WINDOWS_MAX: u16 = 288;
/// Windows with traffic until the averages are reliable.
const WARMUP_WINDOWS: u32 = 3;
/// Domains with fewer accepted recipients per window are too small to judge.
const ACCEPTED_AVERAGE_MIN: f64 = 5.0;
/// Windows with fewer rejections are not judged.
const REJECTED_MIN: u32 = 10;
/// A value below this part of its average has collapsed.
const COLLAPSED: f64 = 0.25;
/// Weight of a window in the averages. That of an abnormal window is small, so that a change
/// becomes normal after a day.
const WEIGHT: f64 = 0.2;
const WEIGHT_ABNORMAL: f64 = 0.005;

/// Counts recipients by domain.
#[derive(Debug)]
pub struct RejectionMonitor {
    shards: [Mutex<HashMap<Box<str>, Domain>>; SHARDS],
    window: Duration,
    window_began: Mutex<Instant>,
}

/// A domain whose rejections have become abnormal, or normal again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateChange {
    pub domain: String,
    /// Whether it has become abnormal.
    pub is_abnormal: bool,
    /// Recipients accepted in the last window.
    pub accepted: u32,
    /// Recipients rejected in the last window.
    pub rejected: u32,
}

#[derive(Debug, Default)]
struct Domain {
    accepted: u32,
    rejected: u32,
    idle_windows: u16,
    active_windows: u32,
    accepted_average: f64,
    share_average: f64,
    is_abnormal: bool,
}

impl RejectionMonitor {
    /// A monitor with this window. The first one begins at `now`.
    pub fn new(window: Duration, now: Instant) -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self { shards, window, window_began: Mutex::new(now) }
    }

    /// Count a recipient of this domain.
    pub fn count(&self, domain: &str, accepted: bool) {
        let mut shard = self.shard(domain);
        if let Some(known) = shard.get_mut(domain) {
            let counter = if accepted { &mut known.accepted } else { &mut known.rejected };
            *counter = counter.saturating_add(1);
        } else if accepted && shard.len() < DOMAINS_MAX {
            shard.insert(domain.into(), Domain { accepted: 1, ..Domain::default() });
        }
    }

    /// At the end of a window, compare it with the averages and return all changes.
    pub fn compare(&self, now: Instant) -> Vec<RateChange> {
        {
            let mut began = self.window_began.lock();
            if now.saturating_duration_since(*began) < self.window {
                return Vec::new();
            }
            *began = now;
        }
        let mut changes = Vec::new();
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.retain(|name, domain| {
                let (accepted, rejected) = (domain.accepted, domain.rejected);
                if domain.close_window() {
                    let (domain, is_abnormal) = (name.to_string(), domain.is_abnormal);
                    changes.push(RateChange { domain, is_abnormal, accepted, rejected });
                }
                domain.idle_windows < IDLE_WINDOWS_MAX
            });
        }
        changes
    }

    /// The number of domains with abnormal rejections.
    pub fn abnormal(&self) -> usize {
        let count = |shard: &Mutex<HashMap<_, Domain>>| {
            let shard = shard.lock();
            shard.values().filter(|domain| domain.is_abnormal).count()
        };
        self.shards.iter().map(count).sum()
    }

    fn shard(&self, domain: &str) -> MutexGuard<'_, HashMap<Box<str>, Domain>> {
        // Hash all bytes, since many names have the same end.
        let sum = domain.bytes().fold(0_usize, |sum, b| sum.wrapping_mul(31) ^ usize::from(b));
        self.shards[sum % SHARDS].lock()
    }
}

impl Domain {
    /// End the window. Returns whether the domain has become abnormal or normal.
    fn close_window(&mut self) -> bool {
        let (accepted, rejected) = (std::mem::take(&mut self.accepted), self.rejected);
        self.rejected = 0;
        if accepted == 0 && rejected == 0 {
            self.idle_windows += 1;
            return false;
        }
        self.idle_windows = 0;
        let share = f64::from(accepted) / (f64::from(accepted) + f64::from(rejected));
        let is_known = self.active_windows >= WARMUP_WINDOWS;
        let is_abnormal = is_known
            && rejected >= REJECTED_MIN
            && self.accepted_average >= ACCEPTED_AVERAGE_MIN
            && f64::from(accepted) < COLLAPSED * self.accepted_average
            && share < COLLAPSED * self.share_average;
        let weight = match (self.active_windows, is_abnormal) {
            (0, _) => 1.0,
            (_, true) => WEIGHT_ABNORMAL,
            (_, false) => WEIGHT,
        };
        self.active_windows = self.active_windows.saturating_add(1);
        self.accepted_average += weight * (f64::from(accepted) - self.accepted_average);
        self.share_average += weight * (share - self.share_average);
        std::mem::replace(&mut self.is_abnormal, is_abnormal) != is_abnormal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_mins(5);

    struct Story {
        monitor: RejectionMonitor,
        now: Instant,
    }

    impl Story {
        /// A domain with 20 accepted and 80 rejected recipients per window.
        fn normal() -> Self {
            let now = Instant::now();
            let mut story = Self { monitor: RejectionMonitor::new(WINDOW, now), now };
            for _ in 0..4 {
                assert_eq!(story.window(20, 80), None);
            }
            story
        }

        fn window(&mut self, accepted: u32, rejected: u32) -> Option<bool> {
            (0..accepted).for_each(|_| self.monitor.count("acme.test", true));
            (0..rejected).for_each(|_| self.monitor.count("acme.test", false));
            self.now += WINDOW;
            self.monitor.compare(self.now).first().map(|change| change.is_abnormal)
        }
    }

    #[test]
    fn sudden_rejections_are_abnormal_until_mail_is_accepted_again() {
        let mut story = Story::normal();
        assert_eq!(story.window(1, 100), Some(true));
        assert_eq!(story.monitor.abnormal(), 1);
        assert_eq!(story.window(0, 100), None, "reported once");
        assert_eq!(story.window(20, 80), Some(false));
        assert_eq!(story.monitor.abnormal(), 0);
    }

    #[test]
    fn neither_a_flood_of_rejections_nor_a_quiet_night_is_abnormal() {
        let mut story = Story::normal();
        assert_eq!(story.window(20, 100_000), None);
        let mut story = Story::normal();
        assert_eq!(story.window(3, 12), None);
        assert_eq!(story.window(0, 0), None);
        assert_eq!(story.window(0, 9), None, "too few to judge");
    }

    #[test]
    fn a_lasting_change_becomes_normal_and_idle_domains_are_removed() {
        let mut story = Story::normal();
        let changes: Vec<bool> = (0..600).filter_map(|_| story.window(0, 100)).collect();
        assert_eq!(changes, [true, false]);
        for _ in 0..IDLE_WINDOWS_MAX {
            story.window(0, 0);
        }
        assert!(story.monitor.shard("acme.test").is_empty());
    }

    #[test]
    fn only_domains_with_accepted_mail_use_memory() {
        let monitor = RejectionMonitor::new(WINDOW, Instant::now());
        (0..1000).for_each(|n| monitor.count(&format!("d{n}.test"), false));
        assert!(monitor.shards.iter().all(|shard| shard.lock().is_empty()));
    }

    #[test]
    fn nothing_is_compared_before_the_end_of_a_window() {
        let mut story = Story::normal();
        story.monitor.count("acme.test", true);
        assert!(story.monitor.compare(story.now + WINDOW / 2).is_empty());
        assert_eq!(story.monitor.shard("acme.test")["acme.test"].accepted, 1);
        assert_eq!(story.window(0, 100), Some(true));
    }
}
