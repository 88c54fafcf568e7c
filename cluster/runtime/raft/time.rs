//! The time that the fleet agrees on, so that a host with a wrong clock does not expire mail early.
//!
//! Hosts compare their clocks when they ask the leader for the end of its log (`node/position.rs`).
//! The agreed time is the median, and advances with the monotonic clock. A host without others can
//! only compare its clock with the time when it last ran. If the clock is far ahead of that, it is
//! trusted after an hour: the host may have been down that long.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use mxfleet_state::HostId;
use mxfleet_util::duration::days;
use mxfleet_util::{AgreedTime, UnixTime};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The maximum difference at which two clocks still count as equal. With NTP they differ by
/// milliseconds.
const SKEW_MAX: Duration = Duration::from_mins(5);
/// How far a majority of agreeing clocks may set the agreed time back. Hosts that boot together
/// without a clock battery also agree, but are further behind.
const SET_BACK_MAX: Duration = days(30);
/// How long a clock that has jumped ahead is distrusted, on a lone host or in a whole fleet. NTP
/// corrects a wrong clock within minutes, and nothing is harmed by expiring an hour late.
const DISTRUSTED_FOR: Duration = Duration::from_hours(1);
/// The clock of another host counts for this long after its last report.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);

/// One node's view of the time that the fleet agrees on.
#[derive(Debug)]
pub(crate) struct FleetTime {
    started: Instant,
    /// The agreed time at `started`, in milliseconds since 1970. It is atomic because each RCPT
    /// reads the time.
    started_ms: AtomicU64,
    clocks: Mutex<Clocks>,
}

/// What this host has learned from comparing its clock with other clocks.
#[derive(Debug, Default)]
struct Clocks {
    /// Whether there is a reference time to compare the local clock with.
    is_known: bool,
    /// Whether other hosts have confirmed the agreed time.
    is_confirmed: bool,
    /// The time that each host has reported to this leader, and when. Reports advance with the
    /// monotonic clock, so that they do not follow a jump of the leader's wall clock.
    others: BTreeMap<HostId, (UnixTime, Instant)>,
    /// When a lone host first saw that its clock is ahead of the reference time.
    ahead_since: Option<Instant>,
    /// How far the agreed time has jumped ahead of the monotonic clock lately, and when it last
    /// did.
    jump: Option<(Duration, Instant)>,
    /// Whether the log already has a warning that the local clock is wrong.
    is_warned: bool,
}

impl Clocks {
    fn recent_jump(&self) -> Duration {
        let recent = self.jump.filter(|(_, at)| at.elapsed() < DISTRUSTED_FOR);
        recent.map_or(Duration::ZERO, |(ahead, _)| ahead)
    }
}

impl Default for FleetTime {
    fn default() -> Self {
        let (started_ms, clocks) = (AtomicU64::new(0), Mutex::default());
        Self { started: Instant::now(), started_ms, clocks }
    }
}

impl FleetTime {
    /// Initializes the agreed time with a time that has certainly passed, or with the epoch if none
    /// is known.
    pub(crate) fn start(&self, time: UnixTime) {
        self.clocks.lock().is_known = time > UnixTime::EPOCH;
        self.set(time);
    }

    /// Returns the agreed time. Until clocks are compared, it may be behind the true time, but not
    /// ahead.
    fn time(&self) -> UnixTime {
        UnixTime::from_ms(self.started_ms.load(Ordering::Relaxed)) + self.started.elapsed()
    }

    pub(crate) fn now(&self) -> AgreedTime {
        AgreedTime::new(self.time())
    }

    /// Returns the agreed time minus any recent jump ahead. All hosts may follow one time server
    /// that is wrong for a while, and data that is deleted meanwhile does not come back.
    pub(crate) fn settled(&self) -> UnixTime {
        self.time() - self.clocks.lock().recent_jump()
    }

    /// Returns `local`, or the agreed time if other hosts agree that the local clock is wrong.
    pub(crate) fn correct(&self, local: UnixTime) -> UnixTime {
        let is_wrong = self.clocks.lock().is_confirmed && self.differs_from(local);
        if is_wrong { self.time() } else { local }
    }

    /// Returns whether the leader of `voters` voters can trust the time. A leader that has just
    /// started has only its own clock, until other hosts have reported theirs.
    pub(crate) fn is_agreed(&self, voters: usize) -> bool {
        voters <= 1 || self.clocks.lock().is_confirmed
    }

    /// Adopts the time that the leader reports as the agreed time.
    pub(crate) fn update_from_leader(&self, leader: UnixTime, local: UnixTime) {
        let mut clocks = self.clocks.lock();
        self.agree(&mut clocks, leader);
        (clocks.is_known, clocks.is_confirmed) = (true, true);
        self.log_skew(&mut clocks, local);
    }

    /// Records the time that another host has reported to this leader.
    pub(crate) fn report(&self, node: HostId, theirs: UnixTime) {
        self.clocks.lock().others.insert(node, (theirs, Instant::now()));
    }

    /// Recomputes the agreed time as the median of the hosts' clocks, on the leader of `voters`
    /// voters.
    pub(crate) fn update_as_leader(&self, local: UnixTime, voters: usize) {
        let mut clocks = self.clocks.lock();
        clocks.others.retain(|_, (_, reported)| reported.elapsed() < REPORT_LIFETIME);
        if clocks.others.is_empty() {
            if voters <= 1 {
                self.update_alone(&mut clocks, local);
            }
            return;
        }
        let others = clocks.others.values();
        let others = others.map(|(time, reported)| *time + reported.elapsed());
        let mut shown: Vec<UnixTime> = others.chain([local]).collect();
        if 2 * shown.len() <= voters {
            return; // a new leader receives the other clocks within a second
        }
        shown.sort_unstable();
        // Clocks that are far behind, as after a boot without a clock battery, are ignored.
        let is_plausible = |time: &UnixTime| *time + SET_BACK_MAX >= self.time();
        let majority = majority_time(&shown, voters).filter(is_plausible).unwrap_or(UnixTime::MAX);
        let oldest = (self.time() - SKEW_MAX).min(majority);
        if shown.iter().any(|clock| *clock >= oldest) {
            shown.retain(|clock| *clock >= oldest);
        }
        // Of two middle clocks the earlier counts, because it is better to expire mail late than
        // early.
        if let Some(median) = shown.get((shown.len() - 1) / 2) {
            self.agree(&mut clocks, *median);
            (clocks.is_known, clocks.is_confirmed) = (true, true);
        }
        self.log_skew(&mut clocks, local);
    }

    /// Sets the agreed time of a lone host from its clock. A clock that is far ahead of the known
    /// time is adopted only after `DISTRUSTED_FOR`.
    fn update_alone(&self, clocks: &mut Clocks, local: UnixTime) {
        clocks.is_confirmed = false;
        if clocks.is_known && local > self.time() + SKEW_MAX {
            let since = *clocks.ahead_since.get_or_insert_with(Instant::now);
            if since.elapsed() < DISTRUSTED_FOR {
                return self.log_skew(clocks, local);
            }
        }
        (clocks.is_known, clocks.ahead_since) = (true, None);
        self.set(local);
        self.log_skew(clocks, local);
    }

    /// Logs once when the local clock becomes wrong, and once when it is right again.
    fn log_skew(&self, clocks: &mut Clocks, local: UnixTime) {
        let is_wrong = self.differs_from(local);
        if is_wrong == clocks.is_warned {
            return;
        }
        clocks.is_warned = is_wrong;
        let agreed = self.time();
        let seconds = agreed.abs_diff(local).as_secs();
        let direction = if local > agreed { "ahead of" } else { "behind" };
        match (is_wrong, clocks.is_confirmed) {
            (false, _) => tracing::info!("the clock of this host is correct again"),
            (true, true) => tracing::warn!(
                "the clock of this host is {seconds} s {direction} the clocks of the other hosts; \
                 theirs are used to expire mail"
            ),
            (true, false) => tracing::warn!(
                "the clock of this host is {seconds} s {direction} the time when it last ran: the \
                 host was down that long, or the clock is wrong. It is not used to expire mail \
                 for an hour"
            ),
        }
    }

    fn differs_from(&self, local: UnixTime) -> bool {
        self.time().abs_diff(local) > SKEW_MAX
    }

    /// Sets a time on which hosts agree, and remembers a large jump ahead. The first agreement
    /// counts as no jump, because its step is the time that this host was down.
    fn agree(&self, clocks: &mut Clocks, time: UnixTime) {
        if clocks.is_confirmed && self.differs_from(time) {
            let settled = self.time() - clocks.recent_jump();
            clocks.jump = (time > settled + SKEW_MAX).then(|| (time - settled, Instant::now()));
        }
        self.set(time);
    }

    fn set(&self, time: UnixTime) {
        self.started_ms.store((time - self.started.elapsed()).ms(), Ordering::Relaxed);
    }
}

/// Returns the earliest of the sorted `clocks` with which a majority of both the clocks and the
/// voters agrees.
fn majority_time(clocks: &[UnixTime], voters: usize) -> Option<UnixTime> {
    clocks.windows(voters.max(clocks.len()) / 2 + 1).find_map(|some| match some {
        [first, .., last] if *last - *first <= SKEW_MAX => Some(*first),
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use mxfleet_util::duration::{DAY, MILLISECOND, MINUTE, SECOND};

    use super::*;

    /// When the node last ran.
    const THEN: UnixTime = UnixTime::from_ms(1_728_000_000_000);

    fn started() -> FleetTime {
        let time = FleetTime::default();
        time.start(THEN);
        time
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_without_others_trusts_a_clock_that_is_ahead_after_an_hour() {
        let time = started();
        time.update_as_leader(THEN + 4 * MINUTE, 1);
        assert_eq!(time.time(), THEN + 4 * MINUTE, "a restart");
        let time = started();
        for minute in 0..60 {
            time.update_as_leader(THEN + 10 * DAY + minute * MINUTE, 1);
            assert_eq!(time.time(), THEN + minute * MINUTE);
            tokio::time::advance(Duration::from_mins(1)).await;
        }
        time.update_as_leader(THEN + 10 * DAY, 1);
        assert_eq!(time.time(), THEN + 10 * DAY);
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_was_corrected_is_trusted_at_once() {
        let time = started();
        time.update_as_leader(THEN + 10 * DAY, 1);
        tokio::time::advance(Duration::from_mins(1)).await;
        time.update_as_leader(THEN + 2 * MINUTE, 1);
        assert_eq!(time.time(), THEN + 2 * MINUTE);
        time.update_as_leader(THEN + 10 * DAY, 1);
        assert_eq!(time.time(), THEN + 2 * MINUTE, "the hour starts again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_fleet_trusts_its_clock() {
        let time = FleetTime::default();
        time.update_as_leader(THEN, 1);
        assert_eq!(time.time(), THEN);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_with_a_wrong_clock_uses_the_time_of_the_others() {
        for wrong in [THEN + 10 * DAY, THEN - 9000 * DAY] {
            let time = started();
            time.report(2, THEN);
            time.update_as_leader(wrong, 5);
            assert_eq!(time.correct(wrong), wrong, "two of five are not a majority");
            time.report(3, THEN + MILLISECOND);
            time.update_as_leader(wrong, 5);
            assert!(time.time().abs_diff(THEN) <= MILLISECOND, "{wrong:?}");
            assert!(time.correct(wrong).abs_diff(THEN) <= MILLISECOND, "{wrong:?}");
            assert_eq!(time.correct(THEN + MINUTE), THEN + MINUTE, "close enough");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_agreed_time_does_not_follow_a_jump_of_the_leaders_clock() {
        for jumped in [THEN + DAY, THEN - DAY] {
            let time = started();
            [2, 3].into_iter().for_each(|node| time.report(node, THEN));
            time.update_as_leader(THEN, 3);
            tokio::time::advance(Duration::from_secs(2)).await;
            time.update_as_leader(jumped, 3);
            assert_eq!(time.time(), THEN + 2 * SECOND, "{jumped:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_majority_sets_the_time_back_unless_it_is_far_behind() {
        for (theirs, agreed) in [(THEN - DAY, THEN - DAY), (UnixTime::from_ms(5), THEN)] {
            let time = started();
            [2, 3].into_iter().for_each(|node| time.report(node, theirs));
            time.update_as_leader(THEN, 3);
            assert_eq!(time.time(), agreed);
        }
        let time = started();
        for (node, days) in [(2, 0), (3, 1), (4, 10)] {
            time.report(node, THEN - days * DAY);
        }
        time.update_as_leader(THEN, 3);
        assert_eq!(time.time(), THEN, "the clocks that are behind do not agree");
    }

    #[tokio::test(start_paused = true)]
    async fn the_earlier_of_two_clocks_counts_unless_it_is_far_behind() {
        for (one, other) in [(Duration::ZERO, 10 * DAY), (10 * DAY, Duration::ZERO)] {
            let time = started();
            time.report(2, THEN + one);
            time.update_as_leader(THEN + other, 2);
            assert_eq!(time.time(), THEN);
        }
        let time = started();
        time.report(2, UnixTime::from_ms(5));
        time.update_as_leader(THEN, 2);
        assert_eq!(time.time(), THEN);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_uses_the_time_of_the_leader() {
        let time = started();
        time.update_from_leader(THEN + DAY, THEN + 11 * DAY);
        tokio::time::advance(Duration::from_mins(1)).await;
        assert_eq!(time.time(), THEN + DAY + MINUTE);
        assert_eq!(time.correct(THEN + 11 * DAY), THEN + DAY + MINUTE);
    }
}
