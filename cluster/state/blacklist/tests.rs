//! The rules of the blacklist.

use std::time::Duration;

use mxfleet_util::duration::{DAY, HOUR, MILLISECOND};
use mxfleet_util::testing::{EPOCH, at_ms};

use super::events::TRUSTED_MAX;
use super::table::Capacity;
use super::*;
use crate::CommandResult;
use crate::domains::{Domain, Domains};
use crate::settings::Settings;

mod crowd;
mod directory;

const NAME: &str = "nobody@acme.test";

#[derive(Default)]
struct Bench {
    table: Blacklist,
    settings: Settings,
    domains: Domains,
    sequence: u64,
}

impl Bench {
    fn reject(&mut self, address: &str, at: UnixTime) -> u64 {
        let event = RecipientEvent::Rejected {
            address: address.to_owned(),
            at,
            reply: String::new(),
            message: MessageKey { node: 1, accepted_us: at.us() + self.sequence % 1000 },
            owner: Default::default(),
        };
        self.event(event, at)
    }

    fn event(&mut self, event: RecipientEvent, now: UnixTime) -> u64 {
        self.sequence += 1;
        let id = (1, self.sequence.into());
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        self.table.report(policies, now, id, &[event]).unwrap()
    }

    fn policies(&self) -> Policies<'_> {
        Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains }
    }

    fn view(&self) -> BlacklistView<'_> {
        BlacklistView { table: &self.table, policies: self.policies() }
    }

    fn has_rejections(&self, address: &str) -> bool {
        self.view().has_rejections(address)
    }

    fn listed(&self, now: UnixTime) -> bool {
        self.table.is_listed(self.policies(), NAME, now)
    }

    fn entry(&self, now: UnixTime) -> BlacklistEntry {
        self.view().entry(NAME, now).unwrap()
    }

    fn is_listed(&self, address: &str, now: UnixTime) -> bool {
        self.table.is_listed(self.policies(), address, now)
    }

    /// The server accepts mail, and a node reports that if it matters.
    fn take(&mut self, address: &str, now: UnixTime) {
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        if self.has_rejections(address) {
            self.event(
                RecipientEvent::Accepted { address: address.to_owned(), owner: Default::default() },
                now,
            );
        } else if self.table.should_record_accepted(policies, address, now) {
            self.table.record_accepted(policies, address, now, now);
        }
    }

    fn freeze(&mut self, frozen: bool, now: UnixTime) -> CommandResult {
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        self.table.set_frozen(policies, "acme.test", frozen, now)
    }

    fn is_frozen(&self, now: UnixTime) -> bool {
        self.view().frozen(now).next().is_some()
    }

    fn sweep(&mut self, now: UnixTime) {
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        self.table.sweep(policies, now);
    }

    /// Set the policy of the domain of `NAME`.
    fn domain(&mut self, options: &[(&str, &str)]) {
        let mut domain = Domain::new("acme.test", "acme", crate::Route::Mx);
        options.iter().for_each(|(name, text)| domain.options.set(name, text).unwrap());
        self.domains.store(1, domain);
    }

    fn list(&mut self, start: UnixTime) -> UnixTime {
        (0..10).for_each(|n| {
            self.reject(NAME, start + n * HOUR);
        });
        start + 9 * HOUR
    }
}

#[test]
fn the_tenth_rejection_within_the_window_lists_a_recipient() {
    let mut bench = Bench::default();
    for n in 0..9 {
        bench.reject(NAME, EPOCH + n * HOUR);
        assert!(!bench.listed(EPOCH + n * HOUR));
    }
    bench.reject(NAME, EPOCH + 9 * HOUR);
    assert!(bench.listed(EPOCH + 9 * HOUR));
    let listed: Vec<_> = bench.view().listed(EPOCH + 9 * HOUR).collect();
    assert_eq!(listed, [(NAME, EPOCH + 9 * HOUR + 5 * DAY)]);
}

#[test]
fn ten_rejections_a_window_apart_do_not_list() {
    let mut bench = Bench::default();
    bench.reject(NAME, EPOCH);
    for n in 0..9 {
        bench.reject(NAME, EPOCH + 5 * DAY + Duration::from_millis(n));
    }
    assert!(
        !bench.listed(EPOCH + 5 * DAY + 9 * MILLISECOND),
        "the oldest is exactly a window old, or more"
    );
    bench.reject(NAME, EPOCH + 5 * DAY + 10 * MILLISECOND);
    assert!(bench.listed(EPOCH + 5 * DAY + 10 * MILLISECOND));
}

#[test]
fn rejections_while_listed_do_not_count() {
    let mut bench = Bench::default();
    let listed = bench.list(EPOCH);
    assert_eq!(bench.reject(NAME, listed + DAY), 0);
    assert!(bench.listed(listed + 5 * DAY - MILLISECOND));
    assert!(!bench.listed(listed + 5 * DAY));
}

#[test]
fn after_a_listing_the_count_starts_again() {
    let mut bench = Bench::default();
    let free = bench.list(EPOCH) + 5 * DAY;
    for n in 0..9 {
        bench.reject(NAME, free + Duration::from_millis(n));
        assert!(!bench.listed(free + Duration::from_millis(n)), "{n}");
    }
    bench.reject(NAME, free + 9 * MILLISECOND);
    assert!(bench.listed(free + 9 * MILLISECOND));
}

#[test]
fn a_rejection_that_another_node_repeats_counts_once() {
    let mut bench = Bench::default();
    let mut report_at = |at, node, message| {
        bench.sequence += 1;
        let (address, reply) = (NAME.to_owned(), String::new());
        let event =
            [RecipientEvent::Rejected { address, at, reply, message, owner: Default::default() }];
        let domains = Domains::default();
        let policies = Policies { default: DefaultPolicy::default(), domains: &domains };
        bench.table.report(policies, at_ms(10), (node, bench.sequence.into()), &event).unwrap()
    };
    let message = |accepted_us| MessageKey { node: 1, accepted_us };
    assert_eq!(report_at(at_ms(7), 2, message(9)), 1);
    assert_eq!(
        report_at(at_ms(6), 1, message(9)),
        0,
        "node 1 was lost before it reported the rejection"
    );
    let mut report = |node, message| report_at(at_ms(8), node, message);
    assert_eq!(report(2, message(1)), 1);
    assert_eq!(report(1, message(2)), 1);
    assert_eq!(report(2, message(2)), 0, "node 1 was lost after that");
    assert_eq!(report(3, message(2)), 0);
    assert_eq!(report(2, message(3)), 1);
    assert_eq!(bench.entry(at_ms(10)).rejections.len(), 4);
}

#[test]
fn a_repeated_report_and_a_repeated_rejection_of_a_message_count_once() {
    let mut bench = Bench::default();
    let domains = Domains::default();
    let policies = Policies { default: DefaultPolicy::default(), domains: &domains };
    let mut report = |id: (u16, u128), accepted_us: u64, ms: u64| {
        let (address, reply) = (NAME.to_owned(), String::new());
        let message = MessageKey { node: 1, accepted_us };
        let event = [RecipientEvent::Rejected {
            address,
            at: at_ms(ms),
            reply,
            message,
            owner: Default::default(),
        }];
        bench.table.report(policies, at_ms(10), id, &event).unwrap()
    };
    let arrived_us = at_ms(5).us() + 500;
    assert_eq!(report((1, 7), arrived_us, 5), 1);
    assert_eq!(report((1, 7), arrived_us + 1, 5), 0, "the same report");
    assert_eq!(report((1, 3), arrived_us, 6), 0, "the same message, after a crash");
    assert_eq!(report((2, 3), arrived_us, 7), 0, "the same message, after a takeover");
    assert_eq!(report((1, 4), arrived_us + 1, 8), 1, "another message");
    assert_eq!(bench.entry(at_ms(10)).rejections.len(), 2);
}

#[test]
fn accepted_mail_or_an_operator_clears_the_rejections() {
    let mut bench = Bench::default();
    let at = bench.list(EPOCH);
    bench.event(
        RecipientEvent::Accepted { address: NAME.to_owned(), owner: Default::default() },
        at,
    );
    assert!(!bench.listed(at) && bench.table.counts().tracked == 0);
    let at = bench.list(at);
    assert_eq!(bench.table.remove(NAME), Ok(1));
    assert!(!bench.listed(at));
}

#[test]
fn postmaster_and_allowed_addresses_are_never_listed() {
    let mut bench = Bench::default();
    for n in 0..20 {
        bench.reject("postmaster@acme.test", at_ms(n));
    }
    assert_eq!(bench.table.counts().tracked, 0);
    let exemption = Exemption { reason: "the boss".to_owned(), until: Some(EPOCH + DAY) };
    bench.table.set_exemption(NAME, Some(&exemption), EPOCH).unwrap();
    let at = bench.list(EPOCH);
    assert_eq!(bench.entry(at).exemption, Some(exemption));
    assert!(!bench.listed(at));
    for n in 0..9 {
        bench.reject(NAME, EPOCH + DAY + Duration::from_millis(n));
        assert!(
            !bench.listed(EPOCH + DAY + Duration::from_millis(n)),
            "rejections during the exemption do not count"
        );
    }
    bench.reject(NAME, EPOCH + DAY + 9 * MILLISECOND);
    assert!(bench.listed(EPOCH + DAY + 9 * MILLISECOND), "the exemption is over");
}

#[test]
fn late_reports_from_the_time_of_an_exemption_do_not_count() {
    let mut bench = Bench::default();
    let exemption = Exemption { reason: String::new(), until: None };
    bench.table.set_exemption(NAME, Some(&exemption), EPOCH).unwrap();
    assert_eq!(bench.table.set_exemption(NAME, None, EPOCH + HOUR), Ok(1));
    assert_eq!(bench.table.set_exemption(NAME, None, EPOCH + HOUR), Ok(0), "it is over already");
    let late = |at| {
        let (address, reply) = (NAME.to_owned(), String::new());
        RecipientEvent::Rejected {
            address,
            at,
            reply,
            message: MessageKey { node: 1, accepted_us: at.ms() },
            owner: Default::default(),
        }
    };
    assert_eq!(bench.event(late(EPOCH + HOUR - MILLISECOND), EPOCH + HOUR + MILLISECOND), 0);
    assert_eq!(bench.event(late(EPOCH + HOUR), EPOCH + HOUR + MILLISECOND), 1);
    assert_eq!(bench.table.rules.exemptions(EPOCH + HOUR).count(), 0);
    bench.sweep(EPOCH + 7 * DAY);
    assert_eq!(bench.table.rules.exemptions(EPOCH).count(), 0, "and deleted later");
}

#[test]
fn a_changed_setting_applies_to_older_rejections() {
    let mut bench = Bench::default();
    for n in 0..5 {
        bench.reject(NAME, at_ms(n));
    }
    assert!(!bench.listed(at_ms(5)));
    bench.settings.set(1, "blacklist.threshold", Some("3")).unwrap();
    assert!(bench.listed(at_ms(5)));
    bench.settings.set(2, "blacklist.hold", Some("1s")).unwrap();
    assert!(!bench.listed(at_ms(5000)));
}

#[test]
fn a_changed_domain_policy_applies_to_older_rejections() {
    let mut bench = Bench::default();
    for n in 0..5 {
        bench.reject(NAME, EPOCH + n * HOUR);
    }
    assert!(!bench.listed(EPOCH + 5 * HOUR));
    let own = ("blacklist_threshold", "3");
    bench.domain(&[own]);
    assert!(bench.listed(EPOCH + 5 * HOUR));
    bench.domain(&[own, ("blacklist_hold", "1h")]);
    assert!(!bench.listed(EPOCH + 5 * HOUR));
    bench.domain(&[own, ("blacklist_window", "2h")]);
    assert!(!bench.listed(EPOCH + 5 * HOUR), "the third newest is two hours older than the newest");
    bench.domain(&[own, ("blacklist", "off")]);
    assert!(!bench.listed(EPOCH + 5 * HOUR));
    assert_eq!(bench.reject(NAME, EPOCH + 6 * HOUR), 0);
    bench.domain(&[]);
    assert_eq!(bench.entry(EPOCH + 7 * HOUR).rejections.len(), 5);
}

#[test]
fn sweeping_deletes_expired_rejections() {
    let mut bench = Bench::default();
    for n in 0..2000 {
        bench.reject(&format!("u{n}@acme.test"), at_ms(n));
    }
    bench.reject(NAME, EPOCH + 4 * DAY);
    for _ in 0..=240 {
        bench.sweep(EPOCH + 6 * DAY);
    }
    assert_eq!(bench.table.counts().tracked, 1);
    assert_eq!(bench.table.domain_counts("acme.test").records, 1);
}

#[test]
fn rejections_are_ordered_by_time_and_never_in_the_future() {
    let mut bench = Bench::default();
    let event = |at| {
        [RecipientEvent::Rejected {
            address: NAME.to_owned(),
            at,
            reply: String::new(),
            message: MessageKey { node: 1, accepted_us: at.ms() },
            owner: Default::default(),
        }]
    };
    let domains = Domains::default();
    let policies = Policies { default: DefaultPolicy::default(), domains: &domains };
    bench.table.report(policies, at_ms(100), (1, 1), &event(at_ms(90))).unwrap();
    bench.table.report(policies, at_ms(100), (1, 2), &event(EPOCH + 5 * DAY)).unwrap();
    bench.table.report(policies, at_ms(110), (1, 3), &event(at_ms(3))).unwrap();
    assert_eq!(bench.entry(at_ms(110)).rejections, [3, 90, 100].map(at_ms));
}

#[test]
fn late_reports_count_for_the_time_of_the_rejection() {
    let mut bench = Bench::default();
    let late = |at| {
        let (address, reply) = (NAME.to_owned(), String::new());
        RecipientEvent::Rejected {
            address,
            at,
            reply,
            message: MessageKey { node: 1, accepted_us: at.ms() },
            owner: Default::default(),
        }
    };
    bench.reject(NAME, EPOCH + 7 * DAY);
    for n in 0..9 {
        assert_eq!(
            bench.event(
                late(EPOCH + DAY + Duration::from_millis(n)),
                EPOCH + 7 * DAY + Duration::from_millis(n)
            ),
            1
        );
    }
    assert!(!bench.listed(EPOCH + 7 * DAY + 9 * MILLISECOND), "nine of the ten are six days old");
    for n in 0..9 {
        assert!(!bench.listed(EPOCH + 7 * DAY + HOUR + Duration::from_millis(n)));
        bench.event(
            late(EPOCH + 7 * DAY - HOUR - Duration::from_millis(n)),
            EPOCH + 7 * DAY + HOUR + Duration::from_millis(n),
        );
    }
    assert!(bench.listed(EPOCH + 7 * DAY + 2 * HOUR), "ten within a window, in any order");
    let entry = bench.entry(EPOCH + 7 * DAY + 2 * HOUR);
    assert!(entry.rejections.is_sorted());
    assert_eq!(entry.listed_until, Some(EPOCH + 12 * DAY));
}
