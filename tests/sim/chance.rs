//! The random choices of a run.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use mxfleet_spool::sim_fs::Random;
use parking_lot::Mutex;

static RANDOM: Mutex<Random> = Mutex::new(Random(0));

pub(crate) static PROFILE: LazyLock<Profile> = LazyLock::new(|| {
    one_of(&[
        Profile::Mixed,
        Profile::Mixed,
        Profile::Maintenance,
        Profile::Crashes,
        Profile::Outages,
        Profile::Outages,
        Profile::Damage,
    ])
});

/// What a run concentrates on. Faults that need several coincidences are too rare in an even mix
/// (Groce et al., "Swarm Testing", 2012).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Profile {
    /// All faults.
    Mixed,
    /// No host fails, and mail moves between hosts all the time.
    Maintenance,
    /// Processes end in quick succession, and servers greet late, so that attempts are under way.
    Crashes,
    /// One host is gone or cannot write for long enough that the others must do its work.
    Outages,
    /// Disks cannot be read, and only one host restarts.
    Damage,
}

pub(crate) fn seed(seed: u64) {
    *RANDOM.lock() = Random(seed);
}

pub(crate) fn number(range: Range<u64>) -> u64 {
    range.start + RANDOM.lock().next_u64() % (range.end - range.start)
}

/// True with this probability.
pub(crate) fn percent(percent: u64) -> bool {
    number(0..100) < percent
}

pub(crate) fn one_of<T: Clone>(choices: &[T]) -> T {
    choices[RANDOM.lock().below(choices.len())].clone()
}

/// Wait for a random number of milliseconds.
pub(crate) async fn wait(range_ms: Range<u64>) {
    match number(range_ms) {
        0 => tokio::task::yield_now().await,
        ms => tokio::time::sleep(Duration::from_millis(ms)).await,
    }
}
