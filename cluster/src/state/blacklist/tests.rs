//! The rules of the blacklist.

use super::events::TRUSTED_MAX;
use super::table::Capacity;
use super::*;
use crate::state::{Domain, Domains, Outcome, Settings};

mod crowd;
mod directory;

const HOUR: u64 = 3_600_000;
const DAY: u64 = 24 * HOUR;
const NAME: &str = "nobody@acme.test";

#[derive(Default)]
struct Bench {
    table: Blacklist,
    settings: Settings,
    domains: Domains,
    sequence: u64,
}

impl Bench {
    fn reject(&mut self, address: &str, at_ms: u64) -> u64 {
        let event = RecipientEvent::Rejected {
            address: address.to_owned(),
            at_ms,
            reply: String::new(),
            message: MessageKey { node: 1, accepted_us: at_ms },
        };
        self.event(event, at_ms)
    }

    fn event(&mut self, event: RecipientEvent, now_ms: u64) -> u64 {
        self.sequence += 1;
        let id = (1, 1, self.sequence);
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        self.table.report(policies, now_ms, id, &[event]).unwrap()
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

    fn listed(&self, now_ms: u64) -> bool {
        self.table.is_listed(self.policies(), NAME, now_ms)
    }

    fn entry(&self, now_ms: u64) -> BlacklistEntry {
        self.view().entry(NAME, now_ms).unwrap()
    }

    fn is_listed(&self, address: &str, now_ms: u64) -> bool {
        self.table.is_listed(self.policies(), address, now_ms)
    }

    /// The server accepts mail, and a node reports that if it matters.
    fn take(&mut self, address: &str, now_ms: u64) {
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        if self.has_rejections(address) {
            self.event(RecipientEvent::Accepted { address: address.to_owned() }, now_ms);
        } else if self.table.wants_accepted(policies, address, now_ms) {
            self.table.record_accepted(policies, address, now_ms, now_ms);
        }
    }

    fn freeze(&mut self, frozen: bool, now_ms: u64) -> Outcome {
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        self.table.set_frozen(policies, "acme.test", frozen, now_ms)
    }

    fn is_frozen(&self, now_ms: u64) -> bool {
        self.view().frozen(now_ms).next().is_some()
    }

    fn sweep(&mut self, now_ms: u64) {
        let policies =
            Policies { default: DefaultPolicy::of(&self.settings), domains: &self.domains };
        self.table.sweep(policies, now_ms);
    }

    /// Set the policy of the domain of `NAME`.
    fn domain(&mut self, options: &[(&str, &str)]) {
        let mut domain = Domain::new("acme.test", "acme", crate::Route::Mx);
        options.iter().for_each(|(name, text)| domain.options.set(name, text).unwrap());
        self.domains.restore(vec![(1, domain)]);
    }

    fn list(&mut self, start: u64) -> u64 {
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
        bench.reject(NAME, n * HOUR);
        assert!(!bench.listed(n * HOUR));
    }
    bench.reject(NAME, 9 * HOUR);
    assert!(bench.listed(9 * HOUR));
    let listed: Vec<_> = bench.view().listed(9 * HOUR).collect();
    assert_eq!(listed, [(NAME, 9 * HOUR + 5 * DAY)]);
}

#[test]
fn ten_rejections_a_window_apart_do_not_list() {
    let mut bench = Bench::default();
    bench.reject(NAME, 0);
    for n in 0..9 {
        bench.reject(NAME, 5 * DAY + n);
    }
    assert!(!bench.listed(5 * DAY + 9), "the oldest is exactly a window old, or more");
    bench.reject(NAME, 5 * DAY + 10);
    assert!(bench.listed(5 * DAY + 10));
}

#[test]
fn rejections_while_listed_do_not_count() {
    let mut bench = Bench::default();
    let listed = bench.list(0);
    assert_eq!(bench.reject(NAME, listed + DAY), 0);
    assert!(bench.listed(listed + 5 * DAY - 1));
    assert!(!bench.listed(listed + 5 * DAY));
}

#[test]
fn after_a_listing_the_count_starts_again() {
    let mut bench = Bench::default();
    let free = bench.list(0) + 5 * DAY;
    for n in 0..9 {
        bench.reject(NAME, free + n);
        assert!(!bench.listed(free + n), "{n}");
    }
    bench.reject(NAME, free + 9);
    assert!(bench.listed(free + 9));
}

#[test]
fn a_rejection_that_another_node_repeats_counts_once() {
    let mut bench = Bench::default();
    let mut report_at = |at_ms, node, message| {
        bench.sequence += 1;
        let (address, reply) = (NAME.to_owned(), String::new());
        let event = [RecipientEvent::Rejected { address, at_ms, reply, message }];
        let domains = Domains::default();
        let policies = Policies { default: DefaultPolicy::default(), domains: &domains };
        bench.table.report(policies, 10, (node, 1, bench.sequence), &event).unwrap()
    };
    let message = |accepted_us| MessageKey { node: 1, accepted_us };
    assert_eq!(report_at(7, 2, message(9)), 1);
    assert_eq!(report_at(6, 1, message(9)), 0, "node 1 was lost before it reported the rejection");
    let mut report = |node, message| report_at(8, node, message);
    assert_eq!(report(2, message(1)), 1);
    assert_eq!(report(1, message(2)), 1);
    assert_eq!(report(2, message(2)), 0, "node 1 was lost after that");
    assert_eq!(report(3, message(2)), 0);
    assert_eq!(report(2, message(3)), 1);
    assert_eq!(bench.entry(10).rejections_ms.len(), 4);
}

#[test]
fn a_report_counts_once_and_an_old_incarnation_never() {
    let mut bench = Bench::default();
    let domains = Domains::default();
    let policies = Policies { default: DefaultPolicy::default(), domains: &domains };
    let mut report = |id: (u16, u64, u64)| {
        let (address, reply) = (NAME.to_owned(), String::new());
        let message = MessageKey { node: id.0, accepted_us: 0 };
        let event = [RecipientEvent::Rejected { address, at_ms: 5, reply, message }];
        bench.table.report(policies, 10, (id.0, id.1, id.2), &event).unwrap()
    };
    assert_eq!(report((1, 2, 1)), 1);
    assert_eq!(report((1, 2, 1)), 0, "the same again");
    assert_eq!(report((1, 1, 9)), 0, "before a restart");
    assert_eq!(report((1, 3, 1)), 1, "after a restart");
    assert_eq!(report((2, 1, 1)), 1, "another node");
    assert_eq!(bench.entry(10).rejections_ms.len(), 3);
}

#[test]
fn accepted_mail_or_an_operator_clears_the_rejections() {
    let mut bench = Bench::default();
    let at = bench.list(0);
    bench.event(RecipientEvent::Accepted { address: NAME.to_owned() }, at);
    assert!(!bench.listed(at) && bench.table.counts().tracked == 0);
    let at = bench.list(at);
    assert_eq!(bench.table.remove(NAME), Ok(1));
    assert!(!bench.listed(at));
}

#[test]
fn postmaster_and_allowed_addresses_are_never_listed() {
    let mut bench = Bench::default();
    for n in 0..20 {
        bench.reject("postmaster@acme.test", n);
    }
    assert_eq!(bench.table.counts().tracked, 0);
    let exemption = Exemption { reason: "the boss".to_owned(), until_ms: Some(DAY) };
    bench.table.set_exemption(NAME, Some(&exemption), 0).unwrap();
    let at = bench.list(0);
    assert_eq!(bench.entry(at).exemption, Some(exemption));
    assert!(!bench.listed(at));
    for n in 0..9 {
        bench.reject(NAME, DAY + n);
        assert!(!bench.listed(DAY + n), "rejections during the exemption do not count");
    }
    bench.reject(NAME, DAY + 9);
    assert!(bench.listed(DAY + 9), "the exemption is over");
}

#[test]
fn late_reports_from_the_time_of_an_exemption_do_not_count() {
    let mut bench = Bench::default();
    let exemption = Exemption { reason: String::new(), until_ms: None };
    bench.table.set_exemption(NAME, Some(&exemption), 0).unwrap();
    assert_eq!(bench.table.set_exemption(NAME, None, HOUR), Ok(1));
    assert_eq!(bench.table.set_exemption(NAME, None, HOUR), Ok(0), "it is over already");
    let late = |at_ms| {
        let (address, reply) = (NAME.to_owned(), String::new());
        RecipientEvent::Rejected {
            address,
            at_ms,
            reply,
            message: MessageKey { node: 1, accepted_us: at_ms },
        }
    };
    assert_eq!(bench.event(late(HOUR - 1), HOUR + 1), 0);
    assert_eq!(bench.event(late(HOUR), HOUR + 1), 1);
    assert_eq!(bench.table.rules.exemptions(HOUR).count(), 0);
    bench.sweep(7 * DAY);
    assert_eq!(bench.table.rules.exemptions(0).count(), 0, "and deleted later");
}

#[test]
fn a_changed_setting_applies_to_older_rejections() {
    let mut bench = Bench::default();
    for n in 0..5 {
        bench.reject(NAME, n);
    }
    assert!(!bench.listed(5));
    bench.settings.set(1, "blacklist.threshold", Some("3")).unwrap();
    assert!(bench.listed(5));
    bench.settings.set(2, "blacklist.hold", Some("1s")).unwrap();
    assert!(!bench.listed(5000));
}

#[test]
fn a_changed_domain_policy_applies_to_older_rejections() {
    let mut bench = Bench::default();
    for n in 0..5 {
        bench.reject(NAME, n * HOUR);
    }
    assert!(!bench.listed(5 * HOUR));
    let own = ("blacklist_threshold", "3");
    bench.domain(&[own]);
    assert!(bench.listed(5 * HOUR));
    bench.domain(&[own, ("blacklist_hold", "1h")]);
    assert!(!bench.listed(5 * HOUR));
    bench.domain(&[own, ("blacklist_window", "2h")]);
    assert!(!bench.listed(5 * HOUR), "the third newest is two hours older than the newest");
    bench.domain(&[own, ("blacklist", "off")]);
    assert!(!bench.listed(5 * HOUR));
    assert_eq!(bench.reject(NAME, 6 * HOUR), 0);
    bench.domain(&[]);
    assert_eq!(bench.entry(7 * HOUR).rejections_ms.len(), 5);
}

#[test]
fn sweeping_deletes_expired_rejections() {
    let mut bench = Bench::default();
    for n in 0..2000 {
        bench.reject(&format!("u{n}@acme.test"), n);
    }
    bench.reject(NAME, 4 * DAY);
    for _ in 0..=240 {
        bench.sweep(6 * DAY);
    }
    assert_eq!(bench.table.counts().tracked, 1);
    assert_eq!(bench.table.domain_counts("acme.test").records, 1);
}

#[test]
fn rejections_are_ordered_by_time_and_never_in_the_future() {
    let mut bench = Bench::default();
    let event = |at_ms| {
        [RecipientEvent::Rejected {
            address: NAME.to_owned(),
            at_ms,
            reply: String::new(),
            message: MessageKey { node: 1, accepted_us: at_ms },
        }]
    };
    let domains = Domains::default();
    let policies = Policies { default: DefaultPolicy::default(), domains: &domains };
    bench.table.report(policies, 100, (1, 1, 1), &event(90)).unwrap();
    bench.table.report(policies, 100, (1, 1, 2), &event(5 * DAY)).unwrap();
    bench.table.report(policies, 110, (1, 1, 3), &event(3)).unwrap();
    assert_eq!(bench.entry(110).rejections_ms, [3, 90, 100]);
}

#[test]
fn late_reports_count_for_the_time_of_the_rejection() {
    let mut bench = Bench::default();
    let late = |at_ms| {
        let (address, reply) = (NAME.to_owned(), String::new());
        RecipientEvent::Rejected {
            address,
            at_ms,
            reply,
            message: MessageKey { node: 1, accepted_us: at_ms },
        }
    };
    bench.reject(NAME, 7 * DAY);
    for n in 0..9 {
        assert_eq!(bench.event(late(DAY + n), 7 * DAY + n), 1);
    }
    assert!(!bench.listed(7 * DAY + 9), "nine of the ten are six days old");
    for n in 0..9 {
        assert!(!bench.listed(7 * DAY + HOUR + n));
        bench.event(late(7 * DAY - HOUR - n), 7 * DAY + HOUR + n);
    }
    assert!(bench.listed(7 * DAY + 2 * HOUR), "ten within a window, in any order");
    let entry = bench.entry(7 * DAY + 2 * HOUR);
    assert!(entry.rejections_ms.is_sorted());
    assert_eq!(entry.listed_until_ms, Some(12 * DAY));
}
