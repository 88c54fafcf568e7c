//! The pause before the next attempt: exponential backoff with jitter.

use std::time::Duration;

/// Returns the pause after `failures` failed attempts. The first pause is `least`, and each further
/// failure doubles it, up to `most`. Jitter of up to 20% keeps messages that failed together
/// from being retried together. It only lengthens a pause, because greylisting often lasts `least`.
pub fn backoff(failures: u32, least: Duration, most: Duration, entropy: u64) -> Duration {
    // More than 20 doublings would exceed any sensible maximum pause.
    let doublings = failures.saturating_sub(1).min(20);
    let plain = least.saturating_mul(1 << doublings).min(most.max(least));
    #[cfg(feature = "testing")]
    if mxfleet_base::system::simulated::wall_us().is_some() {
        return plain;
    }
    let spread = splitmix64(entropy) % 201; // 0 ..= 200, in thousandths
    let thousandths = u32::try_from(1000 + spread).unwrap_or(1000);
    plain.saturating_mul(thousandths) / 1000
}

/// Mixes the bits of a counter or an ID (the finalizer of SplitMix64).
pub fn splitmix64(entropy: u64) -> u64 {
    let z = entropy.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_mins(1);

    #[test]
    fn the_pause_doubles_up_to_the_maximum() {
        for (failures, plain) in [(1, 5), (2, 10), (3, 20), (4, 40), (5, 60), (50, 60)] {
            let plain = MINUTE * plain;
            for entropy in 0..200 {
                let pause = backoff(failures, MINUTE * 5, MINUTE * 60, entropy);
                assert!(pause >= plain && pause <= plain * 12 / 10, "{failures} {pause:?}");
            }
        }
    }

    #[test]
    fn the_jitter_covers_its_whole_range() {
        let pauses: Vec<_> = (0..1000).map(|n| backoff(1, MINUTE, MINUTE, n)).collect();
        assert!(pauses.iter().any(|p| *p < MINUTE * 101 / 100));
        assert!(pauses.iter().any(|p| *p > MINUTE * 119 / 100));
        let mean = pauses.iter().sum::<Duration>() / 1000;
        assert!(mean > MINUTE * 108 / 100 && mean < MINUTE * 112 / 100, "{mean:?}");
    }

    #[test]
    fn a_maximum_below_the_minimum_is_ignored() {
        assert!(backoff(9, MINUTE, Duration::ZERO, 1) >= MINUTE);
    }

    #[test]
    fn extreme_values_do_not_overflow() {
        backoff(u32::MAX, Duration::MAX, Duration::MAX, u64::MAX);
        assert_eq!(backoff(0, Duration::ZERO, Duration::ZERO, 0), Duration::ZERO);
    }
}
