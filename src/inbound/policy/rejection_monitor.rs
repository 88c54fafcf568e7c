//! Detects domains whose valid recipients are suddenly rejected.
//!
//! Most mail to customers is for recipients that do not exist, so only recipients that have
//! received mail are counted. A domain is abnormal if both the number and the share of its accepted
//! recipients collapse. A flood of rejections lowers only the share, and a quiet night only the
//! number. Memory is bounded: only domains with accepted recipients are tracked, and idle domains
//! are removed.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

/// The number of separately locked shards, so that sessions rarely wait for each other.
const SHARDS: usize = 16;
/// The maximum number of domains that one shard tracks.
const DOMAINS_MAX: usize = 8192;
/// The number of time windows without traffic after which a domain is forgotten: a day with the
/// default window.
const IDLE_WINDOWS_MAX: u16 = 288;
/// The number of time windows with traffic that a domain needs before its averages are reliable.
const WARMUP_WINDOWS: u32 = 3;
/// The average number of accepted recipients per window below which a domain is too small to judge.
const ACCEPTED_AVERAGE_MIN: f64 = 5.0;
/// The minimum number of rejections for a window to count as abnormal.
const REJECTED_MIN: u32 = 10;
/// The fraction of its average below which the number or share of accepted recipients counts as
/// collapsed.
const COLLAPSE_RATIO: f64 = 0.25;
/// The weight of a normal window in the moving averages.
const WEIGHT: f64 = 0.2;
/// The weight of an abnormal window in the moving averages. It is small, so that a lasting change
/// takes a day to become normal.
const WEIGHT_ABNORMAL: f64 = 0.005;

/// Counts accepted and rejected recipients by domain, to detect sudden changes.
#[derive(Debug)]
pub struct RejectionMonitor {
    shards: [Mutex<HashMap<Box<str>, DomainRates>>; SHARDS],
    window: Duration,
    window_began: Mutex<Instant>,
}

/// A domain whose rejections have become abnormal, or normal again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateChange {
    pub domain: String,
    /// Whether the domain has become abnormal (`true`) or normal again (`false`).
    pub is_abnormal: bool,
    /// Recipients accepted in the last window.
    pub accepted: u32,
    /// Recipients rejected in the last window.
    pub rejected: u32,
}

#[derive(Debug, Default)]
struct DomainRates {
    accepted: u32,
    rejected: u32,
    idle_windows: u16,
    active_windows: u32,
    accepted_average: f64,
    share_average: f64,
    is_abnormal: bool,
}

impl RejectionMonitor {
    /// Creates a monitor that counts in periods of length `window`, starting at `now`.
    pub fn new(window: Duration, now: Instant) -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self { shards, window, window_began: Mutex::new(now) }
    }

    /// Counts an accepted or rejected recipient of `domain`.
    pub fn count(&self, domain: &str, accepted: bool) {
        let mut shard = self.shard(domain);
        if let Some(known) = shard.get_mut(domain) {
            let counter = if accepted { &mut known.accepted } else { &mut known.rejected };
            *counter = counter.saturating_add(1);
        } else if accepted && shard.len() < DOMAINS_MAX {
            shard.insert(domain.into(), DomainRates { accepted: 1, ..DomainRates::default() });
        }
    }

    /// If the current window has ended, compares it with the averages and returns the domains that
    /// became abnormal or normal.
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

    /// Returns the number of domains with abnormal rejections.
    pub fn abnormal_count(&self) -> usize {
        let count = |shard: &Mutex<HashMap<_, DomainRates>>| {
            let shard = shard.lock();
            shard.values().filter(|domain| domain.is_abnormal).count()
        };
        self.shards.iter().map(count).sum()
    }

    fn shard(&self, domain: &str) -> MutexGuard<'_, HashMap<Box<str>, DomainRates>> {
        // Hash all bytes, since many domain names have the same suffix.
        let sum = domain.bytes().fold(0_usize, |sum, b| sum.wrapping_mul(31) ^ usize::from(b));
        self.shards[sum % SHARDS].lock()
    }
}

impl DomainRates {
    /// Ends the current window and updates the averages. Returns whether `is_abnormal` has changed.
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
            && f64::from(accepted) < COLLAPSE_RATIO * self.accepted_average
            && share < COLLAPSE_RATIO * self.share_average;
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
        assert_eq!(story.monitor.abnormal_count(), 1);
        assert_eq!(story.window(0, 100), None, "reported once");
        assert_eq!(story.window(20, 80), Some(false));
        assert_eq!(story.monitor.abnormal_count(), 0);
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
