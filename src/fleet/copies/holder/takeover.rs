//! After a takeover, possible duplicates are delivered last: most of them have arrived already, and
//! the other messages have not. Pure.

use mxfleet_spool::EntryId;

/// Possible duplicates wait for this number of checks at most, since some have not arrived yet.
const CHECKS_MAX: u32 = 30;

/// The messages of one takeover.
#[derive(Debug, Default)]
pub(crate) struct Postponed {
    /// Those that the lost host may have delivered.
    pub(crate) possible: Vec<EntryId>,
    /// The others, while they are queued.
    pub(crate) others: Vec<EntryId>,
    /// Calls of [`Postponed::must_wait`].
    checks: u32,
}

impl Postponed {
    /// Whether other messages are left, and some were delivered since the last call.
    pub(crate) fn must_wait(&mut self, is_queued: impl Fn(EntryId) -> bool) -> bool {
        let before = self.others.len();
        self.others.retain(|id| is_queued(*id));
        self.checks += 1;
        let makes_progress = self.checks == 1 || self.others.len() < before;
        !self.others.is_empty() && makes_progress && self.checks < CHECKS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn possible_duplicates_wait_while_the_other_messages_are_being_delivered() {
        let others: Vec<EntryId> = (1..=4).map(|micros| EntryId::new(micros, 1).unwrap()).collect();
        let waits = |delivered: [u64; 2]| {
            let mut last = Postponed { others: others.clone(), ..Postponed::default() };
            delivered.map(|count| last.must_wait(|id| id.micros() > count))
        };
        assert_eq!(waits([1, 2]), [true, true]);
        assert_eq!(waits([1, 4]), [true, false]);
        assert_eq!(waits([0, 0]), [true, false], "the others are deferred");
        let mut late = Postponed { others, checks: CHECKS_MAX, ..Postponed::default() };
        assert!(!late.must_wait(|id| id.micros() > 1));
    }
}
