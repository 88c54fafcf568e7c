//! The time that the fleet agrees on, so that a host with a wrong clock does not expire mail early.
//!
//! Hosts compare their clocks when they ask the leader for the end of its log (`node/position.rs`).
//! The agreed time is the median, and advances with the monotonic clock. A host without others can
//! only compare its clock with the time when it last ran. If the clock is far ahead of that, it is
//! trusted after an hour: the host may have been down that long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::clocks::AgreedTime;
use crate::state::HostId;

/// A wall clock: milliseconds since 1970, UTC.
pub type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// Clocks that differ by less are considered equal. With NTP they differ by milliseconds.
const SKEW_MS_MAX: u64 = 300_000;
/// How far a majority of clocks that agree can set the agreed time back. Hosts without a battery
/// that boot together agree, too, but are further behind.
const SET_BACK_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// How long a host without others distrusts a clock that is ahead. NTP corrects a wrong clock
/// within minutes of the start, and mail may expire an hour late.
const DISTRUSTED_FOR: Duration = Duration::from_hours(1);
/// The clock of another host counts for this long after its last report.
const REPORT_LIFETIME: Duration = Duration::from_secs(10);

/// The agreed time of one node.
#[derive(Debug)]
pub(crate) struct FleetTime {
    started: Instant,
    /// Milliseconds since 1970, UTC, at `started`. Atomic, because each RCPT reads the time.
    started_ms: AtomicU64,
    clocks: Mutex<Clocks>,
}

/// The clocks of this host and others.
#[derive(Debug, Default)]
struct Clocks {
    /// There is a time to compare the local clock with.
    is_known: bool,
    /// Other hosts confirmed the agreed time.
    is_confirmed: bool,
    /// On the leader: the time that each host reported, and when. It advances with the monotonic
    /// clock, so that it does not follow a jump of the leader's wall clock.
    others: BTreeMap<HostId, (u64, Instant)>,
    /// Since when the clock of a host without others is ahead.
    ahead_since: Option<Instant>,
    /// The operator was warned that the local clock is wrong.
    is_warned: bool,
}

impl Default for FleetTime {
    fn default() -> Self {
        let (started_ms, clocks) = (AtomicU64::new(0), Mutex::default());
        Self { started: Instant::now(), started_ms, clocks }
    }
}

impl FleetTime {
    /// Start with a time that has certainly passed; 0 if none is known.
    pub(crate) fn start(&self, ms: u64) {
        self.clocks.lock().is_known = ms > 0;
        self.set(ms);
    }

    /// Milliseconds since 1970, UTC. Until clocks are compared, this may be late but not early.
    fn now_ms(&self) -> u64 {
        self.started_ms.load(Ordering::Relaxed).saturating_add(ms_since(self.started))
    }

    pub(crate) fn now(&self) -> AgreedTime {
        AgreedTime::from_ms(self.now_ms())
    }

    /// The local clock, unless other hosts agree that it is wrong.
    pub(crate) fn correct(&self, local_ms: u64) -> u64 {
        let is_wrong = self.clocks.lock().is_confirmed && self.differs_from(local_ms);
        if is_wrong { self.now_ms() } else { local_ms }
    }

    /// Whether a leader of `voters` voters knows the time. One that has just started has only its
    /// own clock, until the others have reported theirs.
    pub(crate) fn is_agreed(&self, voters: usize) -> bool {
        voters <= 1 || self.clocks.lock().is_confirmed
    }

    /// Use the time that the leader reports.
    pub(crate) fn update_from_leader(&self, leader_ms: u64, local_ms: u64) {
        self.set(leader_ms);
        let mut clocks = self.clocks.lock();
        (clocks.is_known, clocks.is_confirmed) = (true, true);
        self.compare(&mut clocks, local_ms);
    }

    /// On the leader: record the clock of another host.
    pub(crate) fn report(&self, node: HostId, theirs_ms: u64) {
        self.clocks.lock().others.insert(node, (theirs_ms, Instant::now()));
    }

    /// On the leader of `voters` voters: compute the agreed time.
    pub(crate) fn update_as_leader(&self, local_ms: u64, voters: usize) {
        let mut clocks = self.clocks.lock();
        clocks.others.retain(|_, (_, reported)| reported.elapsed() < REPORT_LIFETIME);
        if clocks.others.is_empty() {
            if voters <= 1 {
                self.update_alone(&mut clocks, local_ms);
            }
            return;
        }
        let others = clocks.others.values();
        let others = others.map(|(ms, reported)| ms.saturating_add(ms_since(*reported)));
        let mut shown: Vec<u64> = others.chain([local_ms]).collect();
        if 2 * shown.len() <= voters {
            return; // a new leader receives the other clocks within a second
        }
        shown.sort_unstable();
        // Ignore clocks that are far behind, as after a boot without a battery.
        let is_plausible = |ms: &u64| ms.saturating_add(SET_BACK_MS_MAX) >= self.now_ms();
        let majority_ms = majority_ms(&shown, voters).filter(is_plausible).unwrap_or(u64::MAX);
        let oldest_ms = self.now_ms().saturating_sub(SKEW_MS_MAX).min(majority_ms);
        if shown.iter().any(|clock| *clock >= oldest_ms) {
            shown.retain(|clock| *clock >= oldest_ms);
        }
        // Of two clocks, the earlier one: it is better to expire mail late than early.
        if let Some(median) = shown.get((shown.len() - 1) / 2) {
            self.set(*median);
            (clocks.is_known, clocks.is_confirmed) = (true, true);
        }
        self.compare(&mut clocks, local_ms);
    }

    /// A host without others uses its clock, unless that is far ahead of the known time.
    fn update_alone(&self, clocks: &mut Clocks, local_ms: u64) {
        clocks.is_confirmed = false;
        if clocks.is_known && local_ms > self.now_ms().saturating_add(SKEW_MS_MAX) {
            let since = *clocks.ahead_since.get_or_insert_with(Instant::now);
            if since.elapsed() < DISTRUSTED_FOR {
                return self.compare(clocks, local_ms);
            }
        }
        (clocks.is_known, clocks.ahead_since) = (true, None);
        self.set(local_ms);
        self.compare(clocks, local_ms);
    }

    /// Log once when the local clock is wrong, and when it is right again.
    fn compare(&self, clocks: &mut Clocks, local_ms: u64) {
        let is_wrong = self.differs_from(local_ms);
        if is_wrong == clocks.is_warned {
            return;
        }
        clocks.is_warned = is_wrong;
        let agreed_ms = self.now_ms();
        let seconds = agreed_ms.abs_diff(local_ms) / 1000;
        let direction = if local_ms > agreed_ms { "ahead of" } else { "behind" };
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

    fn differs_from(&self, local_ms: u64) -> bool {
        self.now_ms().abs_diff(local_ms) > SKEW_MS_MAX
    }

    fn set(&self, ms: u64) {
        self.started_ms.store(ms.saturating_sub(ms_since(self.started)), Ordering::Relaxed);
    }
}

/// The earliest of these sorted clocks with which a majority of them, and of the voters, agrees.
fn majority_ms(clocks: &[u64], voters: usize) -> Option<u64> {
    clocks.windows(voters.max(clocks.len()) / 2 + 1).find_map(|some| match some {
        [first, .., last] if last - first <= SKEW_MS_MAX => Some(*first),
        _ => None,
    })
}

fn ms_since(instant: Instant) -> u64 {
    u64::try_from(instant.elapsed().as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE_MS: u64 = 60_000;
    const DAY_MS: u64 = 1440 * MINUTE_MS;
    /// When the node last ran.
    const THEN_MS: u64 = 20_000 * DAY_MS;

    fn started() -> FleetTime {
        let time = FleetTime::default();
        time.start(THEN_MS);
        time
    }

    #[tokio::test(start_paused = true)]
    async fn a_host_without_others_trusts_a_clock_that_is_ahead_after_an_hour() {
        let time = started();
        time.update_as_leader(THEN_MS + 4 * MINUTE_MS, 1);
        assert_eq!(time.now_ms(), THEN_MS + 4 * MINUTE_MS, "a restart");
        let time = started();
        for minute in 0..60 {
            time.update_as_leader(THEN_MS + 10 * DAY_MS + minute * MINUTE_MS, 1);
            assert_eq!(time.now_ms(), THEN_MS + minute * MINUTE_MS);
            tokio::time::advance(Duration::from_mins(1)).await;
        }
        time.update_as_leader(THEN_MS + 10 * DAY_MS, 1);
        assert_eq!(time.now_ms(), THEN_MS + 10 * DAY_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_was_corrected_is_trusted_at_once() {
        let time = started();
        time.update_as_leader(THEN_MS + 10 * DAY_MS, 1);
        tokio::time::advance(Duration::from_mins(1)).await;
        time.update_as_leader(THEN_MS + 2 * MINUTE_MS, 1);
        assert_eq!(time.now_ms(), THEN_MS + 2 * MINUTE_MS);
        time.update_as_leader(THEN_MS + 10 * DAY_MS, 1);
        assert_eq!(time.now_ms(), THEN_MS + 2 * MINUTE_MS, "the hour starts again");
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_fleet_trusts_its_clock() {
        let time = FleetTime::default();
        time.update_as_leader(THEN_MS, 1);
        assert_eq!(time.now_ms(), THEN_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_with_a_wrong_clock_uses_the_time_of_the_others() {
        for wrong_ms in [THEN_MS + 10 * DAY_MS, THEN_MS - 9000 * DAY_MS] {
            let time = started();
            time.report(2, THEN_MS);
            time.update_as_leader(wrong_ms, 5);
            assert_eq!(time.correct(wrong_ms), wrong_ms, "two of five are not a majority");
            time.report(3, THEN_MS + 1);
            time.update_as_leader(wrong_ms, 5);
            assert!(time.now_ms().abs_diff(THEN_MS) <= 1, "{wrong_ms}");
            assert!(time.correct(wrong_ms).abs_diff(THEN_MS) <= 1, "{wrong_ms}");
            assert_eq!(time.correct(THEN_MS + MINUTE_MS), THEN_MS + MINUTE_MS, "close enough");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_agreed_time_does_not_follow_a_jump_of_the_leaders_clock() {
        for jumped_ms in [THEN_MS + DAY_MS, THEN_MS - DAY_MS] {
            let time = started();
            [2, 3].into_iter().for_each(|node| time.report(node, THEN_MS));
            time.update_as_leader(THEN_MS, 3);
            tokio::time::advance(Duration::from_secs(2)).await;
            time.update_as_leader(jumped_ms, 3);
            assert_eq!(time.now_ms(), THEN_MS + 2000, "{jumped_ms}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_majority_sets_the_time_back_unless_it_is_far_behind() {
        for (theirs_ms, agreed_ms) in [(THEN_MS - DAY_MS, THEN_MS - DAY_MS), (5, THEN_MS)] {
            let time = started();
            [2, 3].into_iter().for_each(|node| time.report(node, theirs_ms));
            time.update_as_leader(THEN_MS, 3);
            assert_eq!(time.now_ms(), agreed_ms);
        }
        let time = started();
        for (node, days) in [(2, 0), (3, 1), (4, 10)] {
            time.report(node, THEN_MS - days * DAY_MS);
        }
        time.update_as_leader(THEN_MS, 3);
        assert_eq!(time.now_ms(), THEN_MS, "the clocks that are behind do not agree");
    }

    #[tokio::test(start_paused = true)]
    async fn the_earlier_of_two_clocks_counts_unless_it_is_far_behind() {
        for (one, other) in [(0, 10 * DAY_MS), (10 * DAY_MS, 0)] {
            let time = started();
            time.report(2, THEN_MS + one);
            time.update_as_leader(THEN_MS + other, 2);
            assert_eq!(time.now_ms(), THEN_MS);
        }
        let time = started();
        time.report(2, 5);
        time.update_as_leader(THEN_MS, 2);
        assert_eq!(time.now_ms(), THEN_MS);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_uses_the_time_of_the_leader() {
        let time = started();
        time.update_from_leader(THEN_MS + DAY_MS, THEN_MS + 11 * DAY_MS);
        tokio::time::advance(Duration::from_mins(1)).await;
        assert_eq!(time.now_ms(), THEN_MS + DAY_MS + MINUTE_MS);
        assert_eq!(time.correct(THEN_MS + 11 * DAY_MS), THEN_MS + DAY_MS + MINUTE_MS);
    }
}
