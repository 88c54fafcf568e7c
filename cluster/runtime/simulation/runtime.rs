//! Seeded random numbers for openraft's timeouts and all simulated faults.

use std::cell::Cell;
use std::convert::Infallible;
use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use mxfleet_state::mix;
use rand::TryRng;

thread_local! {
    static STATE: Cell<u64> = Cell::new(RandomState::new().hash_one(0));
    static DISKS_FILL: Cell<bool> = const { Cell::new(false) };
}

/// Start the sequence of a seed in this thread.
#[cfg(test)]
pub(super) fn seed(seed: u64) {
    STATE.set(mix(seed.wrapping_add(1)));
    DISKS_FILL.set(seed.is_multiple_of(2));
}

/// Whether disks can be full in this run: with even seeds only. While openraft waits for space, its
/// queues fill, and it reads them in an order that does not depend on the seed. So only runs with
/// odd seeds repeat exactly.
pub(super) fn disks_fill() -> bool {
    DISKS_FILL.get()
}

/// The next number of the sequence.
pub(super) fn next() -> u64 {
    let state = STATE.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
    STATE.set(state);
    mix(state)
}

/// A number below `end`.
pub(super) fn below(end: u64) -> u64 {
    next() % end.max(1)
}

/// True with this probability.
pub(super) fn chance(percent: u64) -> bool {
    below(100) < percent
}

/// A random duration between two.
pub(super) fn between(least_us: u64, most_us: u64) -> Duration {
    Duration::from_micros(least_us + below(most_us - least_us + 1))
}

/// openraft's random number generator.
#[derive(Debug, Default)]
pub(crate) struct SeededRng;

impl TryRng for SeededRng {
    type Error = Infallible;

    #[expect(clippy::cast_possible_truncation, reason = "only half of the bits are needed")]
    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok(next() as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(next())
    }

    fn try_fill_bytes(&mut self, dest: &mut [u8]) -> Result<(), Infallible> {
        dest.fill_with(|| next().to_le_bytes()[0]);
        Ok(())
    }
}
