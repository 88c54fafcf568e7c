//! Measures for how long messages have been queued, even if the wall clock is wrong.
//!
//! The ID of a message contains the time at which it was accepted. A host may start with a clock
//! that is days ahead or behind, and correct it later. By the wall clock, new messages would then
//! seem expired, or would never expire. So this clock advances with the monotonic clock and never
//! goes back. When the wall clock is ahead, it jumps forward, and remembers what it skipped: that
//! time counts for no message. The same applies to time when the host was down.
//!
//! Once the wall clock has been ahead, the times in queue IDs stay ahead of the real date
//! permanently. IDs only order messages and measure their age; the date of a message is in its
//! envelope.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mxfleet_state::StateView;
use mxfleet_util::duration::days;
use mxfleet_util::{AgreedTime, UnixTime};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::clock::{self, micros, wall_us};
use super::private;

/// The largest difference at which the queue clock follows the wall clock without recording a jump.
/// A short restart therefore counts toward the age of messages.
pub const DRIFT_MAX: Duration = Duration::from_mins(1);
/// How far the wall clock may lag behind the queue clock, beyond what all jumps explain. A wall
/// clock that lags further is assumed not to have been set.
const BEHIND_MAX: Duration = days(30);
/// How far another host's queue clock must be ahead before this host adopts its time. A few minutes
/// are negligible in the lifetime of a message.
const PEER_SKEW_MAX: Duration = Duration::from_mins(10);
/// The number of clock jumps that are remembered. Beyond this number, the oldest two are merged.
const JUMPS_MAX: usize = 100;

/// A time on the [`QueueClock`], such as that in a queue ID. Only a [`Timeline`] knows how long
/// ago it was.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueTime {
    /// Microseconds since 1970, UTC.
    pub us: u64,
}

/// The state of the queue clock: its current time, and the forward jumps that do not count toward
/// the age of messages.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// The queue time in microseconds since 1970. It may be ahead of the wall clock, but not
    /// behind.
    now_us: u64,
    /// The beginning and end of each jump, in order.
    jumps: Vec<(u64, u64)>,
}

impl Timeline {
    fn advance(&mut self, elapsed: Duration, wall_us: u64) {
        let next_us = self.now_us.saturating_add(micros(elapsed));
        if next_us.abs_diff(wall_us) <= micros(DRIFT_MAX) {
            self.now_us = self.now_us.max(wall_us);
        } else {
            self.now_us = next_us;
            self.skip_to(wall_us);
        }
    }

    /// Moves the timeline forward to `later_us`, never backward. A large step is recorded as a
    /// jump.
    fn skip_to(&mut self, later_us: u64) {
        if self.now_us > 0 && later_us > self.now_us.saturating_add(micros(DRIFT_MAX)) {
            self.jumps.push((self.now_us, later_us));
            if self.jumps.len() > JUMPS_MAX {
                let (begin, _) = self.jumps.remove(0);
                self.jumps[0].0 = begin;
            }
        }
        self.now_us = self.now_us.max(later_us);
    }

    /// Returns how far this timeline is ahead of the wall clock, in whole seconds. The result is
    /// zero if the difference is at most a minute, or implausibly large.
    fn offset_from_wall_clock(&self, wall_us: u64) -> Duration {
        let skipped: u64 = self.jumps.iter().map(|(begin, end)| end - begin).sum();
        let lead = Duration::from_micros(self.now_us.saturating_sub(wall_us));
        let is_plausible = lead <= Duration::from_micros(skipped) + BEHIND_MAX;
        match lead > DRIFT_MAX && is_plausible {
            true => Duration::from_secs(lead.as_secs()),
            false => Duration::ZERO,
        }
    }

    /// Returns the age of a message that was accepted at the given time, not counting clock jumps.
    pub fn age(&self, QueueTime { us: accepted_us }: QueueTime) -> Duration {
        let later = self.jumps.iter().filter(|(_, end)| *end > accepted_us);
        let skipped: u64 = later.map(|(begin, end)| end - begin.max(&accepted_us)).sum();
        Duration::from_micros(self.now_us.saturating_sub(accepted_us).saturating_sub(skipped))
    }

    /// Returns the latest time at which a message can have been accepted to be at least `age` old.
    pub fn cutoff_for_age(&self, age: Duration) -> QueueTime {
        let (mut end_us, mut left_us) = (self.now_us, micros(age));
        for (begin, end) in self.jumps.iter().rev() {
            let ran_us = end_us.saturating_sub(*end);
            if ran_us >= left_us {
                break;
            }
            (end_us, left_us) = (*begin, left_us - ran_us);
        }
        QueueTime { us: end_us.saturating_sub(left_us) }
    }
}

/// The clock that measures the age of queued messages. Unlike the wall clock, it never goes back.
pub struct QueueClock {
    path: PathBuf,
    /// The source of the fleet's time, which replaces a wrong wall clock.
    view: Arc<dyn StateView>,
    state: Mutex<(Timeline, Instant)>,
}

impl QueueClock {
    /// Restores the clock from the file at `path`, if that is readable. The clock starts no earlier
    /// than `newest`, the time in the newest queue ID.
    pub fn open(path: &Path, newest: QueueTime, view: impl StateView) -> Arc<Self> {
        let saved = std::fs::read(path).ok();
        let saved = saved.and_then(|json| serde_json::from_slice::<Timeline>(&json).ok());
        let mut timeline = saved.unwrap_or_default();
        timeline.now_us = timeline.now_us.max(newest.us);
        timeline.advance(Duration::ZERO, corrected_us(&view));
        let state = Mutex::new((timeline, clock::now()));
        Arc::new(Self { path: path.to_owned(), view: Arc::new(view), state })
    }

    /// Converts a queue time to wall-clock time, in microseconds since 1970, UTC. Different queue
    /// times give different results.
    pub fn date_us(&self, time: QueueTime) -> u64 {
        let lead = self.lock_and_advance().0.offset_from_wall_clock(corrected_us(&*self.view));
        time.us.saturating_sub(micros(lead))
    }

    /// Returns the current queue time. Call this at least every few seconds, so that a change of
    /// the wall clock is noticed.
    pub fn now(&self) -> QueueTime {
        QueueTime { us: self.lock_and_advance().0.now_us }
    }

    /// Returns the age of a message, given the time in its queue ID.
    pub fn age(&self, accepted: QueueTime) -> Duration {
        self.lock_and_advance().0.age(accepted)
    }

    /// Moves the clock forward to `later`, never backward. Messages from other hosts must not be
    /// dated in the future, because they would not age.
    pub fn skip_to(&self, later: QueueTime) {
        self.lock_and_advance().0.skip_to(later.us);
    }

    /// Adopts the queue time of another host if it is far ahead. Without this, this host's messages
    /// would seem old on that host, and expire early after a transfer.
    pub fn follow(&self, other: QueueTime) {
        let timeline = &mut self.lock_and_advance().0;
        if other.us > timeline.now_us.saturating_add(micros(PEER_SKEW_MAX)) {
            timeline.skip_to(other.us);
        }
    }

    /// Moves the clock forward to the fleet's agreed time, because the wall clock may be years
    /// behind.
    pub fn catch_up(&self, agreed: AgreedTime) {
        self.skip_to(QueueTime { us: agreed.time().us() });
    }

    /// Returns a snapshot of the clock, which computes ages without locking.
    pub fn timeline(&self) -> Timeline {
        self.lock_and_advance().0.clone()
    }

    /// Writes the clock to its file. After a crash, the time since the last save may not count
    /// toward the age of messages.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be written, as on a full disk. The clock keeps running in memory.
    pub fn save(&self) -> io::Result<()> {
        private::write_json(&self.path, &self.timeline())
    }

    fn lock_and_advance(&self) -> MutexGuard<'_, (Timeline, Instant)> {
        let mut state = self.state.lock();
        let now = clock::now();
        let elapsed = now.saturating_duration_since(state.1);
        state.0.advance(elapsed, corrected_us(&*self.view));
        state.1 = now;
        state
    }
}

/// Returns the wall-clock time, corrected if other hosts agree that it is wrong. A jump of the
/// queue clock to a wrong time could not be undone.
fn corrected_us(view: &dyn StateView) -> u64 {
    let wall_us = wall_us();
    let wall = UnixTime::from_us(wall_us);
    Some(view.corrected_time(wall)).filter(|time| *time != wall).map_or(wall_us, UnixTime::us)
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: Duration = Duration::from_hours(24);
    const SECOND: Duration = Duration::from_secs(1);
    /// The correct time at the start.
    const START_US: u64 = 20_000 * 24 * 3_600_000_000;

    fn at(us: u64) -> QueueTime {
        QueueTime { us }
    }

    /// A host whose clock is wrong by `wrong` for a minute, and correct for another one. A message
    /// is accepted at the beginning of each.
    fn ages(first_us: u64, wrong: impl Fn(u64) -> u64) -> [Duration; 2] {
        let mut timeline = Timeline { now_us: first_us, jumps: Vec::new() };
        let mut accepted = Vec::new();
        for second in 0..120 {
            let right_us = START_US + second * 1_000_000;
            timeline.advance(SECOND, if second < 60 { wrong(right_us) } else { right_us });
            if second % 60 == 0 {
                accepted.push(at(timeline.now_us));
            }
        }
        for (accepted, age) in accepted.iter().zip([119, 59]) {
            assert!(timeline.cutoff_for_age(SECOND * (age - 2)) >= *accepted);
            assert!(timeline.cutoff_for_age(SECOND * (age + 2)) < *accepted);
        }
        [timeline.age(accepted[0]), timeline.age(accepted[1])]
    }

    #[test]
    fn a_wrong_clock_changes_the_age_of_no_message() {
        let year_us = micros(365 * DAY);
        let clocks: [fn(u64) -> u64; 5] = [
            |right_us| right_us,
            |right_us| right_us + micros(6 * DAY),
            |right_us| right_us + micros(365 * DAY),
            |right_us| right_us - micros(30 * DAY),
            |right_us| right_us - START_US + micros(DAY), // the beginning of 1970
        ];
        for first_us in [0, START_US - micros(DAY), START_US - year_us] {
            for wrong in clocks {
                let [first, second] = ages(first_us, wrong);
                assert!(first.abs_diff(119 * SECOND) <= SECOND, "{first:?}");
                assert!(second.abs_diff(59 * SECOND) <= SECOND, "{second:?}");
            }
        }
    }

    #[test]
    fn time_when_the_host_was_down_does_not_count() {
        let mut timeline = Timeline { now_us: START_US, jumps: Vec::new() };
        timeline.advance(60 * SECOND, START_US + micros(10 * DAY));
        assert_eq!(timeline.age(at(START_US)), 60 * SECOND);
        // A message that another host accepted meanwhile.
        assert_eq!(timeline.age(at(START_US + micros(DAY))), Duration::ZERO);
    }

    #[test]
    fn a_corrected_clock_dates_messages_and_one_that_was_never_set_does_not() {
        let mut timeline = Timeline { now_us: START_US, jumps: Vec::new() };
        assert_eq!(timeline.offset_from_wall_clock(START_US - micros(30 * SECOND)), Duration::ZERO);
        timeline.advance(Duration::ZERO, START_US + micros(400 * DAY));
        timeline.advance(SECOND, START_US + micros(SECOND));
        assert_eq!(timeline.offset_from_wall_clock(START_US + micros(SECOND)), 400 * DAY);
        assert_eq!(timeline.offset_from_wall_clock(micros(DAY)), Duration::ZERO);
    }

    #[test]
    fn only_the_latest_jumps_are_remembered() {
        let mut timeline = Timeline { now_us: START_US, jumps: Vec::new() };
        for day in 1..=3 * JUMPS_MAX as u64 {
            timeline.advance(SECOND, START_US + day * micros(DAY));
        }
        assert_eq!(timeline.jumps.len(), JUMPS_MAX);
        assert!(timeline.age(at(START_US)) <= 100 * SECOND);
    }

    #[test]
    fn the_clock_continues_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("queue-clock");
        let ahead = at(wall_us() + micros(365 * DAY));
        let clock = QueueClock::open(&path, ahead, mxfleet_state::State::default());
        clock.save().unwrap();
        let clock = QueueClock::open(&path, at(0), mxfleet_state::State::default());
        assert!(clock.now() >= ahead);
        assert!(clock.timeline().age(ahead) < 10 * SECOND);
    }
}
