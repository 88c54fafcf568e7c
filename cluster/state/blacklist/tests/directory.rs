//! Broken directories of customers, and events that only look like one.

use std::time::Duration;

use mxfleet_util::duration::{DAY, HOUR, MILLISECOND, MINUTE, SECOND};
use mxfleet_util::testing::{EPOCH, at_ms};
use proptest::prelude::*;

use super::*;

fn user(n: impl std::fmt::Display) -> String {
    format!("user{n}@acme.test")
}

/// This many users accepted mail just before `now`.
fn with_users(count: u64, now: UnixTime) -> Bench {
    let mut bench = Bench::default();
    for n in 0..count {
        bench.take(&user(n), now);
    }
    bench
}

#[test]
fn an_address_that_accepted_mail_is_not_listed_for_a_window() {
    let mut bench = with_users(100, EPOCH);
    let to = user(7);
    for n in 1..=30 {
        assert_eq!(bench.reject(&to, EPOCH + n * HOUR), 1, "it counts");
        assert!(!bench.is_listed(&to, EPOCH + n * HOUR));
    }
    assert_eq!(bench.table.counts().withheld, 21);
    assert!(!bench.is_frozen(EPOCH + 30 * HOUR), "one removed mailbox is no broken directory");
    assert!(!bench.is_listed(&to, EPOCH + 5 * DAY), "the end of trust alone does not list it");
    for n in 0..10 {
        bench.reject(&to, EPOCH + 5 * DAY + Duration::from_millis(n));
    }
    assert!(bench.is_listed(&to, EPOCH + 5 * DAY + 10 * MILLISECOND));
}

#[test]
fn an_address_with_rejections_does_not_become_trusted() {
    let mut bench = Bench::default();
    for round in 0..2 {
        let start = EPOCH + round * HOUR;
        for n in 0..9 {
            bench.reject(NAME, start + Duration::from_millis(n));
        }
        assert!(!bench.listed(start + 9 * MILLISECOND));
        bench.take(NAME, start + 10 * MILLISECOND);
    }
    for n in 0..10 {
        assert!(!bench.listed(EPOCH + 2 * HOUR + Duration::from_millis(n)));
        bench.reject(NAME, EPOCH + 2 * HOUR + Duration::from_millis(n));
    }
    assert!(bench.listed(EPOCH + 2 * HOUR + 10 * MILLISECOND));
}

#[test]
fn a_broken_directory_lists_no_new_recipients() {
    let mut bench = with_users(50, EPOCH);
    let old = bench.list(EPOCH + MINUTE);
    let start = old + MINUTE;
    // One user after the other is the worst order.
    for n in 0..50 {
        for time in 0..12 {
            bench.reject(&user(n), start + Duration::from_millis(n * 100 + time));
        }
    }
    assert!(bench.is_frozen(start + 5 * SECOND));
    let frozen: Vec<_> = bench.view().frozen(start + 5 * SECOND).collect();
    assert_eq!(frozen[0].since, start + 200 * MILLISECOND, "the third of them froze it");
    assert_eq!(bench.table.counts().freezes, 1);
    for n in 0..12 {
        bench.reject("seldom@acme.test", start + 5 * SECOND + Duration::from_millis(n));
        bench.reject("seldom@other.test", start + 5 * SECOND + Duration::from_millis(n));
    }
    let now = start + 6 * SECOND;
    assert!(!bench.is_listed("seldom@acme.test", now), "nothing is counted");
    assert!(bench.is_listed("seldom@other.test", now), "other domains are not affected");
    assert!((0..50).all(|n| !bench.is_listed(&user(n), now)));
    assert!(bench.listed(now), "older listings stay");
    // After the repair users accept mail again. Rejections count after a quiet hour.
    for n in 0..50 {
        bench.take(&user(n), now);
    }
    let thawed = now + HOUR;
    assert!(!bench.is_frozen(thawed));
    assert!((0..50).all(|n| !bench.is_listed(&user(n), thawed)));
    for n in 0..10 {
        bench.reject("seldom@acme.test", thawed + Duration::from_millis(n));
    }
    assert!(bench.is_listed("seldom@acme.test", thawed + 10 * MILLISECOND));
}

#[test]
fn rejections_by_a_broken_directory_list_nobody_later() {
    let mut bench = with_users(20, EPOCH);
    let start = EPOCH + 4 * DAY + 12 * HOUR;
    for round in 0..12 {
        (0..20).for_each(|n| {
            _ = bench.reject(&user(n), start + round * MINUTE + Duration::from_millis(n))
        });
    }
    assert!(bench.is_frozen(start + 12 * MINUTE));
    // They got no mail while it worked. It breaks again after their trust has ended.
    let again = EPOCH + 5 * DAY + HOUR;
    assert!(!bench.is_frozen(again));
    for n in 0..20 {
        bench.reject(&user(n), again + Duration::from_millis(n));
        assert!(
            !bench.is_listed(&user(n), again + Duration::from_millis(n)),
            "one rejection lists nobody"
        );
    }
}

#[test]
fn a_domain_is_not_frozen_for_years_after_a_clock_was_ahead() {
    let ahead = EPOCH + 3650 * DAY;
    let mut bench = with_users(20, ahead);
    (0..20).for_each(|n| _ = bench.reject(&user(n), ahead + Duration::from_millis(n)));
    assert!(bench.is_frozen(ahead + 20 * MILLISECOND) && !bench.is_frozen(EPOCH + DAY));
    bench.list(EPOCH + DAY);
    assert!(bench.listed(EPOCH + 2 * DAY));
}

#[test]
fn a_dictionary_attack_freezes_nothing() {
    let mut bench = with_users(3, EPOCH);
    for round in 1..=10 {
        for n in 0..300 {
            bench.reject(
                &format!("guess{n}@acme.test"),
                EPOCH + round * MINUTE + Duration::from_millis(n),
            );
        }
        (0..3).for_each(|n| bench.take(&user(n), EPOCH + round * MINUTE));
    }
    let now = EPOCH + 11 * MINUTE;
    assert_eq!(bench.view().listed(now).count(), 300);
    assert!(!bench.is_frozen(now) && bench.table.counts().freezes == 0);
}

#[test]
fn several_removed_mailboxes_freeze_a_domain_only_once() {
    let mut bench = with_users(20, EPOCH);
    for minute in 1..200 {
        for gone in 0..3 {
            bench.reject(&user(gone), EPOCH + minute * MINUTE);
        }
        bench.take(&user(5), EPOCH + minute * MINUTE + MILLISECOND);
        assert_eq!(
            bench.is_frozen(EPOCH + minute * MINUTE + 2 * MILLISECOND),
            minute <= 60,
            "minute {minute}"
        );
    }
    assert_eq!(bench.table.counts().freezes, 1);
}

#[test]
fn a_domain_that_accepts_no_mail_stays_frozen() {
    let mut bench = with_users(20, EPOCH);
    for minute in 1..200 {
        bench.reject(&user(minute % 3), EPOCH + minute * MINUTE);
        assert_eq!(bench.is_frozen(EPOCH + minute * MINUTE), minute >= 3, "minute {minute}");
    }
    assert!(
        bench.is_frozen(EPOCH + 259 * MINUTE - MILLISECOND)
            && bench.is_frozen(EPOCH + 258 * MINUTE)
    );
    assert!(!bench.is_frozen(EPOCH + 259 * MINUTE + MILLISECOND));
}

#[test]
fn a_single_mailbox_can_freeze_its_domain() {
    let mut bench = with_users(1, EPOCH);
    bench.reject(&user(0), EPOCH + MINUTE);
    assert!(bench.is_frozen(EPOCH + MINUTE));
}

#[test]
fn an_operator_freezes_and_unfreezes_a_domain() {
    let mut bench = with_users(20, EPOCH);
    assert_eq!(bench.freeze(true, EPOCH + MINUTE), Ok(1));
    assert_eq!(bench.freeze(true, EPOCH + MINUTE), Ok(0));
    bench.list(EPOCH + HOUR);
    assert!(
        !bench.listed(EPOCH + 10 * HOUR) && bench.is_frozen(EPOCH + 99 * DAY),
        "until it is unfrozen"
    );
    let frozen: Vec<_> = bench.view().frozen(EPOCH + 10 * HOUR).collect();
    assert_eq!((frozen[0].since, frozen[0].until, frozen[0].signs), (EPOCH + MINUTE, None, 0));
    assert_eq!(bench.freeze(false, EPOCH + 10 * HOUR), Ok(1));
    assert_eq!(bench.freeze(false, EPOCH + 10 * HOUR), Ok(0));
    let at = bench.list(EPOCH + 10 * HOUR);
    assert!(bench.listed(at));
    // Old signs do not freeze it again.
    (0..3).for_each(|n| _ = bench.reject(&user(n), EPOCH + 20 * HOUR));
    assert!(bench.is_frozen(EPOCH + 20 * HOUR));
    assert_eq!(bench.freeze(false, EPOCH + 20 * HOUR), Ok(1));
    (0..3).for_each(|n| _ = bench.reject(&user(n), EPOCH + 20 * HOUR + MILLISECOND));
    assert!(!bench.is_frozen(EPOCH + 20 * HOUR + MILLISECOND));
    let domains = Domains::default();
    let policies = Policies { default: DefaultPolicy::default(), domains: &domains };
    assert!(bench.table.set_frozen(policies, "", true, at_ms(1)).is_err());
}

#[test]
fn a_server_that_accepts_any_recipient_does_not_fill_the_table() {
    let mut bench = Bench::default();
    for n in 0..TRUSTED_MAX + 100 {
        bench.take(&user(n), at_ms(n));
    }
    assert_eq!(bench.table.counts().trusted, TRUSTED_MAX);
    assert!(!bench.table.should_record_accepted(
        bench.policies(),
        "another@acme.test",
        at_ms(TRUSTED_MAX)
    ));
    bench.sweep(EPOCH + 20 * DAY);
    (0..240).for_each(|_| bench.sweep(EPOCH + 20 * DAY));
    assert_eq!(bench.table.counts().trusted, 0);
}

/// The next event.
#[derive(Debug, Clone)]
enum Step {
    Mail { to: usize },
    Guess { name: u64 },
    Break,
    Repair,
}

fn steps() -> impl Strategy<Value = Vec<(u64, Step)>> {
    let step = prop_oneof![
        8 => (0_usize..5).prop_map(|to| Step::Mail { to }),
        8 => (0_u64..6).prop_map(|name| Step::Guess { name }),
        1 => Just(Step::Break),
        1 => Just(Step::Repair),
    ];
    proptest::collection::vec((0_u64..4 * 3600, step), 1..600)
}

proptest! {
    /// A recipient that accepted mail within three quarters of a window is not listed (accepted
    /// mail is reported every quarter), unless it had rejections before.
    #[test]
    fn a_recipient_that_accepted_mail_lately_is_not_listed(steps in steps()) {
        let mut bench = Bench::default();
        bench.settings.set(1, "blacklist.threshold", Some("3")).unwrap();
        let (mut now, mut broken) = (EPOCH, false);
        let mut quiet = [None; 5];
        for (seconds, step) in steps {
            now += Duration::from_millis(seconds * 1000 + 1);
            match step {
                Step::Mail { to } if broken => _ = bench.reject(&user(to), now),
                Step::Mail { to } => {
                    if !bench.has_rejections(&user(to)) {
                        quiet[to] = Some(now);
                    }
                    bench.take(&user(to), now);
                }
                Step::Guess { name } => _ = bench.reject(&format!("guess{name}@acme.test"), now),
                Step::Break => broken = true,
                Step::Repair => broken = false,
            }
            for (n, accepted) in quiet.into_iter().enumerate() {
                let lately = accepted.is_some_and(|at| now < at + 5 * DAY / 4 * 3);
                prop_assert!(!(lately && bench.is_listed(&user(n), now)), "user {n}");
            }
        }
    }
}
