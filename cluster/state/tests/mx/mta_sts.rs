//! Hosted MTA-STS policies, and the senders that cache them.

use std::time::Duration;

use mxfleet_util::duration::DAY;

use super::*;
use crate::tests::{
    CustomerCommand, CustomerStatus, Domain, DomainChange, DomainCommand, MtaStsCommand,
    MtaStsMode, MtaStsPolicy, MtaStsWait, NameCommand, SettingCommand,
};

const DOMAIN: &str = "c1.test";
const TTL_S: u32 = 60;
const TTL: Duration = Duration::from_mins(1);

fn setting(name: &str, value: &str) -> Command {
    SettingCommand::Set { name: name.to_owned(), value: Some(value.to_owned()) }.into()
}

fn mode(domain: &str, mode: MtaStsMode) -> Command {
    DomainCommand::Set {
        name: domain.to_owned(),
        change: DomainChange::option("mta_sts", &mode.to_string()),
    }
    .into()
}

fn observed(hosts: &[&str]) -> Command {
    let hosts = hosts.iter().map(ToString::to_string).collect();
    MtaStsCommand::Observed { domains: vec![(DOMAIN.to_owned(), hosts)] }.into()
}

fn status(status: CustomerStatus) -> Command {
    CustomerCommand::SetStatus { id: "c1".to_owned(), status }.into()
}

impl Bench {
    /// Two names and two customers. The first has a policy with a lifetime of a week.
    fn hosting() -> Self {
        let mut bench = Self::new(2, 2);
        for n in 1..=2 {
            let domain = Domain::new(&format!("c{n}.test"), &format!("c{n}"), Route::Mx);
            bench.must(DomainCommand::Add(domain).into());
        }
        assert!(bench.state.is_table_empty("mta_sts"));
        bench.must(mode(DOMAIN, MtaStsMode::Enforce));
        bench.publish_id();
        bench.now += 30 * DAY;
        bench
    }

    fn id(&self) -> u64 {
        self.state.mta_sts().id().unwrap()
    }

    fn publish_id(&mut self) {
        self.must(MtaStsCommand::Published { id: self.id(), ttl_s: TTL_S }.into());
    }

    fn policy(&self) -> Option<MtaStsPolicy> {
        self.state.mta_sts().policy(DOMAIN, self.now)
    }

    fn policy_wait(&self, n: usize) -> Option<MtaStsWait> {
        self.state.mta_sts().wait_reason(DOMAIN, &name(n), self.now)
    }

    fn caches_for(&self, duration: Duration) -> Option<MtaStsWait> {
        Some(MtaStsWait::Caches { until: self.now + TTL + duration })
    }
}

#[test]
fn a_new_name_waits_for_the_id_and_then_for_cached_policies() {
    let mut bench = Bench::hosting();
    bench.must(plan(&[1], &[(3, 3)], bench.now + 30 * DAY));
    assert_eq!(bench.policy().unwrap().patterns, [1, 2, 3].map(name).into());
    bench.now += 10 * DAY;
    assert_eq!((bench.policy_wait(1), bench.policy_wait(3)), (None, Some(MtaStsWait::Record)));
    bench.publish_id();
    assert_eq!(bench.policy_wait(3), bench.caches_for(7 * DAY));
    bench.must(mode("c2.test", MtaStsMode::Enforce));
    let later = bench.state.mta_sts().wait_reason("c2.test", &name(3), bench.now);
    assert_eq!(later, None, "all of its policies have the name");
    bench.now += 7 * DAY + TTL;
    assert_eq!(bench.policy_wait(3), None);
}

#[test]
fn the_wait_follows_the_lifetime_of_the_policies_that_senders_have() {
    let mut bench = Bench::hosting();
    bench.must(setting("mta_sts.max_age", "1d"));
    bench.publish_id();
    bench.now += DAY;
    bench.must(add(3, 3));
    bench.publish_id();
    assert_eq!(
        bench.policy_wait(3),
        bench.caches_for(6 * DAY),
        "lowering it does not help at once"
    );
    bench.now += 7 * DAY;
    bench.must(add(4, 4));
    bench.publish_id();
    bench.must(setting("mta_sts.max_age", "30d"));
    bench.publish_id();
    assert_eq!(bench.policy_wait(4), bench.caches_for(DAY), "the longer policies have the name");
}

#[test]
fn a_name_below_a_wildcard_that_all_senders_have_does_not_wait() {
    let mut bench = Bench::hosting();
    bench.must(setting("mta_sts.wildcard", "on"));
    bench.publish_id();
    bench.must(add(3, 3));
    assert_eq!(bench.policy_wait(3), bench.caches_for(7 * DAY));
    bench.now += 8 * DAY;
    bench.must(add(4, 4));
    bench.must(setting("mta_sts.wildcard", "off"));
    assert_eq!([1, 3, 4].map(|n| bench.policy_wait(n)), [None; 3]);
}

#[test]
fn other_hosts_are_added_at_once_and_removed_late() {
    let mut bench = Bench::hosting();
    assert!(!bench.policy().unwrap().is_complete);
    bench.must(observed(&["old.c1.test", "a\r\nmode: none", "*.c1.test", &name(1)]));
    let id = bench.id();
    assert_eq!(bench.must(observed(&["old.c1.test", &name(2)])), 0);
    bench.must(observed(&["new.c1.test"]));
    let others = |bench: &Bench| {
        let patterns = bench.policy().unwrap().patterns.into_iter();
        patterns.filter(|name| !name.ends_with(".relay.test")).collect::<Vec<_>>()
    };
    assert_eq!(others(&bench), ["new.c1.test", "old.c1.test"]);
    assert!(bench.id() > id);
    bench.now += 7 * DAY;
    bench.must(observed(&["new.c1.test"]));
    assert_eq!(others(&bench), ["new.c1.test"]);
}

#[test]
fn a_policy_ends_with_the_mode_none_until_earlier_ones_have_expired() {
    let remove = DomainCommand::Remove { name: DOMAIN.to_owned() }.into();
    for end in [mode(DOMAIN, MtaStsMode::Off), remove] {
        let mut bench = Bench::hosting();
        bench.must(end);
        bench.now += 30 * DAY;
        bench.publish_id();
        bench.now += 7 * DAY;
        assert_eq!(bench.must(MtaStsCommand::Expire.into()), 0);
        assert_eq!(bench.policy().unwrap().mode, MtaStsMode::Off);
        bench.now += TTL;
        assert!(bench.policy().is_none() && bench.state.mta_sts().has_expired(bench.now));
        assert_eq!(bench.must(MtaStsCommand::Expire.into()), 1);
        assert!(!bench.state.mta_sts().has_expired(bench.now));
    }
}

/// A sender that fetches the policy when the ID changes, and renews its copy while it does not.
struct Sender {
    id: u64,
    policy: MtaStsPolicy,
    at: UnixTime,
}

proptest! {
    #[test]
    fn no_cached_policy_excludes_a_name_that_does_not_wait(
        steps in prop::collection::vec((0..12_usize, 0..4_usize), 1..80),
    ) {
        let mut bench = Bench::hosting();
        let (mut senders, mut id_in_dns) = (Vec::<Sender>::new(), bench.id());
        for (step, n) in steps {
            let before = (bench.id(), bench.policy());
            let modes = [MtaStsMode::Off, MtaStsMode::Testing, MtaStsMode::Enforce];
            let command = match step {
                0 | 1 => add(3 + n, 1 + n),
                2 => NameCommand::Remove { name: name(3 + n), force: true }.into(),
                3 => setting("mta_sts.max_age", ["1s", "1d", "3d", "9d"][n]),
                4 => setting("mta_sts.wildcard", ["on", "off"][n % 2]),
                5 => mode(DOMAIN, modes[n.min(2)]),
                6 => status([CustomerStatus::Suspended, CustomerStatus::Active][n.min(1)]),
                7 => observed(&["a.c1.test", "b.c1.test"][..n.min(2)]),
                8 | 9 => {
                    id_in_dns = bench.id();
                    MtaStsCommand::Published { id: id_in_dns, ttl_s: 0 }.into()
                }
                _ => MtaStsCommand::Expire.into(),
            };
            let _refused_or_not = bench.ask(command);
            prop_assert!(bench.policy() == before.1 || bench.id() > before.0);
            bench.now += [Duration::ZERO, SECOND, DAY, 2 * DAY][n];
            let now = bench.now;
            senders.retain(|sender| now < sender.at + Duration::from_secs(sender.policy.max_age_s));
            senders.iter_mut().filter(|s| s.id == id_in_dns).for_each(|s| s.at = now);
            let fetched = bench.policy().filter(|policy| policy.mode != MtaStsMode::Off);
            senders.extend(fetched.map(|policy| Sender { id: id_in_dns, policy, at: now }));
            let is_advised = |n: &usize| {
                let row = bench.state.names().get(&name(*n));
                row.is_some_and(|row| !row.is_removed()) && bench.policy_wait(*n).is_none()
            };
            for n in (1..=6).filter(is_advised) {
                let allows = |pattern: &String| *pattern == name(n) || pattern == "*.relay.test";
                prop_assert!(senders.iter().all(|s| s.policy.patterns.iter().any(allows)), "{n}");
            }
        }
        let restored = bench.state.restored().mta_sts().policy(DOMAIN, bench.now);
        prop_assert_eq!(restored, bench.policy());
    }
}
