//! Decides when a failed order is repeated. This module does no I/O.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// The pause after the first failed order. ACME servers allow only a few failures per hour.
const FIRST_PAUSE: Duration = Duration::from_mins(15);
/// The pause doubles up to this length, because Let's Encrypt suspends a name after about a
/// thousand failures in a row.
const PAUSE_MAX: Duration = Duration::from_hours(6);
/// The longest pause that others can ask for. No rate limit of Let's Encrypt lasts longer.
const ASKED_MAX: Duration = Duration::from_hours(7 * 24);

/// The names whose last order has failed, each with its last pause and the end of it.
#[derive(Debug, Default)]
pub(super) struct Pauses(HashMap<String, (Duration, Instant)>);

impl Pauses {
    pub(super) fn is_paused(&self, name: &str, now: Instant) -> bool {
        self.0.get(name).is_some_and(|(_, until)| *until > now)
    }

    /// Pauses `name` for twice as long as the last time, and at least for the time that is `asked`.
    pub(super) fn fail(&mut self, name: String, asked: Duration, now: Instant) {
        let pause = self.0.get(&name).map_or(FIRST_PAUSE, |(last, _)| PAUSE_MAX.min(*last * 2));
        self.0.insert(name, (pause, now + asked.clamp(pause, ASKED_MAX)));
    }

    pub(super) fn succeed(&mut self, name: &str) {
        self.0.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_until_an_order_succeeds_and_last_as_long_as_the_server_asks() {
        let (mut pauses, now) = (Pauses::default(), Instant::now());
        let minutes_after = |pauses: &mut Pauses, asked| {
            pauses.fail("a".to_owned(), Duration::from_mins(asked), now);
            (0..).find(|n| !pauses.is_paused("a", now + Duration::from_mins(*n))).unwrap()
        };
        let found = [0, 0, 500, 0, 0, 0, 0, 99_999].map(|asked| minutes_after(&mut pauses, asked));
        assert_eq!(found, [15, 30, 500, 120, 240, 360, 360, 10_080]);
        assert!(!pauses.is_paused("b", now));
        pauses.succeed("a");
        assert_eq!(minutes_after(&mut pauses, 0), 15);
    }
}
