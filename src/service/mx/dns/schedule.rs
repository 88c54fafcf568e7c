//! Decides when to run the DNS command, and with which record sets. This module does no I/O.
//!
//! A new change is sent at once. Everything else is a retry, and all retries share one timer,
//! because providers limit the requests of an account.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::command::RunResult;
use super::observed::ObservedRecords;
use super::sets::{RecordSet, RecordSets, SetName};

/// The shortest pause before a retry.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// The shortest pause before a retry after a successful run. Providers need some time to publish a
/// change.
const PROPAGATION_PAUSE: Duration = Duration::from_secs(15);
/// The longest pause before a retry. deSEC, the strictest of the known DNS providers, allows 300
/// changes a day.
const PAUSE_MAX: Duration = Duration::from_mins(5);
/// The most MX names in one run of the DNS command, so that the run ends within its time limit.
const NAMES_MAX: usize = 20;

/// The retry state of the DNS command: the record sets that it was given, and the results.
#[derive(Debug, Default)]
pub(super) struct Schedule {
    sent: BTreeMap<SetName, SentSet>,
    /// When the last run ended, and whether it failed.
    last: Option<(Instant, bool)>,
    /// When the first run since the last progress ended. A new or newly confirmed record set counts
    /// as progress.
    stuck_since: Option<Instant>,
}

#[derive(Debug)]
struct SentSet {
    set: RecordSet,
    run: RunResult,
    at: Instant,
    is_confirmed: bool,
}

impl Schedule {
    /// Marks the record sets that all name servers have as confirmed, and forgets the sets that are
    /// no longer managed.
    pub(super) fn observe(&mut self, desired: &RecordSets, observed: &ObservedRecords) {
        self.sent.retain(|name, _| desired.contains_key(name));
        for (name, sent) in &mut self.sent {
            if !sent.is_confirmed && observed.confirms(name, &sent.set) {
                (sent.is_confirmed, self.stuck_since) = (true, None);
            }
        }
    }

    /// Returns the record sets of `desired` that should be sent now.
    pub(super) fn due(
        &self,
        desired: &RecordSets,
        observed: &ObservedRecords,
        now: Instant,
    ) -> RecordSets {
        let needed = || desired.iter().filter(|(name, set)| self.is_needed(name, set, observed));
        let new = needed().filter(|(name, set)| self.sent_as(name, set).is_none());
        let mut names: Vec<&str> = new.map(|(name, _)| name.mx_name()).collect();
        let mut count = NAMES_MAX;
        if names.is_empty() && self.may_retry(now) {
            let mut oldest: Vec<&SetName> = needed().map(|(name, _)| name).collect();
            oldest.sort_by_key(|name| self.sent.get(name).map(|sent| sent.at));
            names = oldest.into_iter().map(SetName::mx_name).collect();
            if self.last.is_some_and(|(_, has_failed)| has_failed) {
                count = 1; // a name that the provider refuses must not hold up the others
            }
        }
        let mut chosen = BTreeSet::new();
        for name in names {
            if chosen.len() < count {
                chosen.insert(name);
            }
        }
        let due = needed().filter(|(name, _)| chosen.contains(name.mx_name()));
        due.map(|(name, set)| (name.clone(), set.clone())).collect()
    }

    /// Records that a run of the DNS command with `sets` ended at `now`.
    pub(super) fn record(&mut self, sets: RecordSets, run: &RunResult, now: Instant) {
        for (name, set) in sets {
            if self.sent_as(&name, &set).is_none() {
                self.stuck_since = None;
            }
            self.sent.insert(name, SentSet { set, run: run.clone(), at: now, is_confirmed: false });
        }
        self.stuck_since.get_or_insert(now);
        self.last = Some((now, run.failure.is_some()));
    }

    /// Returns the result of the last run with this record set, if the set must be sent again.
    pub(super) fn run_to_retry(
        &self,
        name: &SetName,
        set: &RecordSet,
        observed: &ObservedRecords,
    ) -> Option<&RunResult> {
        let sent = self.sent_as(name, set).filter(|_| self.is_needed(name, set, observed));
        sent.map(|sent| &sent.run)
    }

    fn sent_as(&self, name: &SetName, set: &RecordSet) -> Option<&SentSet> {
        self.sent.get(name).filter(|sent| sent.set == *set)
    }

    fn is_needed(&self, name: &SetName, set: &RecordSet, observed: &ObservedRecords) -> bool {
        match self.sent.get(name) {
            // A different value that was sent earlier may still be on its way to the name servers.
            Some(sent) if sent.set != *set && !sent.is_confirmed => true,
            // The provider has been given our TTL and may have chosen its own, so only the data is
            // compared.
            Some(sent) if sent.set == *set && sent.run.failure.is_none() => {
                observed.difference(name, set).is_some()
            }
            Some(_) | None => observed.differs(name, set),
        }
    }

    /// Returns whether a retry is due. Within limits, the pause is half of the time that has passed
    /// without progress.
    fn may_retry(&self, now: Instant) -> bool {
        let Some((last, has_failed)) = self.last else { return true };
        let Some(since) = self.stuck_since else { return now >= last + PAUSE_MIN };
        let shortest = if has_failed { PAUSE_MIN } else { PROPAGATION_PAUSE };
        now >= last + (last.duration_since(since) / 2).clamp(shortest, PAUSE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::rr::RecordType;

    use super::super::command::Failure;
    use super::super::sets::Data;
    use super::*;

    /// Names with the last byte of their address and their TTL.
    fn sets(rows: &[(&str, u8, u32)]) -> RecordSets {
        let set = |&(name, byte, ttl_s): &(&str, u8, u32)| {
            let data = BTreeSet::from([Data::Address([192, 0, 2, byte].into())]);
            (SetName { name: name.to_owned(), kind: RecordType::A }, RecordSet { ttl_s, data })
        };
        rows.iter().map(set).collect()
    }

    /// A provider and a clock.
    struct World {
        schedule: Schedule,
        zone: RecordSets,
        now: Instant,
    }

    impl World {
        fn new(zone: &[(&str, u8, u32)]) -> Self {
            Self { schedule: Schedule::default(), zone: sets(zone), now: Instant::now() }
        }

        /// Reconcile once a second, and count the runs. `provider` returns whether it succeeds.
        fn runs(
            &mut self,
            desired: &RecordSets,
            seconds: u32,
            provider: impl Fn(&mut RecordSets, &RecordSets) -> bool,
        ) -> usize {
            let mut runs = 0;
            for _ in 0..seconds {
                self.now += Duration::from_secs(1);
                let answers = vec![(([192, 0, 2, 53], 53).into(), self.zone.clone())];
                let observed = ObservedRecords { answers, is_complete: true };
                self.schedule.observe(desired, &observed);
                let due = self.schedule.due(desired, &observed, self.now);
                if !due.is_empty() {
                    let failure =
                        (!provider(&mut self.zone, &due)).then_some(Failure::TooMuchOutput);
                    self.schedule.record(
                        due,
                        &RunResult { failure, output: String::new() },
                        self.now,
                    );
                    runs += 1;
                }
            }
            runs
        }
    }

    fn publish(zone: &mut RecordSets, changes: &RecordSets) -> bool {
        zone.extend(changes.clone());
        true
    }

    #[test]
    fn a_command_without_effect_is_retried_less_and_less_often_but_a_new_change_goes_at_once() {
        for (succeeds, in_a_minute) in [(true, 4), (false, 7)] {
            let mut world = World::new(&[("a", 1, 60), ("b", 1, 60), ("c", 1, 60)]);
            let desired = sets(&[("a", 2, 60), ("b", 2, 60)]);
            assert_eq!(world.runs(&desired, 60, |_, _| succeeds), in_a_minute);
            world.runs(&desired, 3600, |_, _| succeeds);
            assert_eq!(world.runs(&desired, 3600, |_, _| succeeds), 12);
            let desired = sets(&[("a", 2, 60), ("b", 2, 60), ("c", 2, 60)]);
            assert_eq!(world.runs(&desired, 1, publish), 1);
            assert_eq!(world.zone, sets(&[("a", 1, 60), ("b", 1, 60), ("c", 2, 60)]));
            world.runs(&desired, 6, publish);
            assert_eq!(world.zone, desired, "the provider works again");
        }
    }

    #[test]
    fn a_ttl_that_the_provider_raises_is_sent_once() {
        let mut world = World::new(&[("a", 1, 3600)]);
        assert_eq!(world.runs(&sets(&[("a", 1, 3600)]), 3600, |_, _| true), 0);
        assert_eq!(world.runs(&sets(&[("a", 1, 60)]), 3600, |_, _| true), 1);
    }

    #[test]
    fn a_name_that_the_provider_refuses_does_not_hold_up_the_others() {
        let mut world = World::new(&[("a", 1, 60), ("b", 1, 60), ("c", 1, 60)]);
        world.runs(&sets(&[("a", 2, 60), ("b", 2, 60), ("c", 2, 60)]), 60, |zone, changes| {
            changes.keys().all(|set| set.name != "a") && publish(zone, changes)
        });
        assert_eq!(world.zone, sets(&[("a", 1, 60), ("b", 2, 60), ("c", 2, 60)]));
    }

    #[test]
    fn a_change_that_is_canceled_before_it_is_visible_is_taken_back() {
        let mut world = World::new(&[("a", 1, 60)]);
        assert_eq!(world.runs(&sets(&[("a", 2, 60)]), 1, |_, _| true), 1);
        assert_eq!(world.runs(&sets(&[("a", 1, 60)]), 3600, publish), 1);
    }
}
