//! MX names leave lost hosts, and return.

use std::collections::BTreeSet;

use mxfleet_util::duration::{DAY, MINUTE};

use super::*;
use crate::tests::{FailoverWait, LossCommand, SettingCommand};

impl Bench {
    /// A fleet whose DNS is checked, so that names can move by themselves.
    fn with_failover(names: usize, customers: usize) -> Self {
        let mut bench = Self::new(names, customers);
        bench.change_setting("mx.dns_servers", "192.0.2.53:53");
        bench
    }

    fn change_setting(&mut self, name: &str, value: &str) {
        self.must(SettingCommand::Set { name: name.into(), value: Some(value.into()) }.into());
    }

    fn lose(&mut self, n: usize) {
        self.must(LossCommand::Declare { name: host(n) }.into());
    }

    fn recover(&mut self, n: usize) {
        let epoch = self.state.losses().epoch(HostId::try_from(n).unwrap()).unwrap();
        self.must(LossCommand::Return { name: host(n), epoch }.into());
    }

    /// The leader works for some minutes, while these hosts answer it.
    fn lead(&mut self, minutes: u64, up: &[HostId]) {
        let up = BTreeSet::from_iter(up.iter().copied());
        for _ in 0..minutes {
            for step in self.state.failovers().due_commands(&up, self.now) {
                self.must(step.into());
            }
            self.publish();
            self.must(Command::Tick);
            self.state = self.state.restored();
            self.now += MINUTE;
        }
    }

    /// The host of each name in DNS.
    fn hosts(&self) -> Vec<HostId> {
        self.state.names().iter().filter_map(|name| name.observed_host).collect()
    }

    fn wait(&self, n: usize) -> Option<FailoverWait> {
        self.state.failovers().next_step(self.state.names().get(&name(n))?, self.now)
    }
}

#[test]
fn names_leave_after_the_delay_and_return_after_twice_that() {
    let mut bench = Bench::with_failover(3, 9);
    bench.lose(3);
    let at = bench.now + 15 * MINUTE;
    bench.lead(15, &[1, 2, 4]);
    assert_eq!(bench.hosts(), [1, 2, 3]);
    assert_eq!(bench.wait(3), Some(FailoverWait::Leaves { host: 3, at }));
    bench.lead(1, &[1, 2, 4]);
    assert_eq!(bench.hosts(), [1, 2, 4], "no customer gets two names on one host");
    assert_eq!(bench.wait(3), Some(FailoverWait::Recovery { host: 3 }));
    bench.recover(3);
    bench.lead(29, &[1, 2, 3, 4]);
    bench.lead(1, &[1, 2, 4]);
    bench.lead(30, &[1, 2, 3, 4]);
    assert_eq!(bench.hosts(), [1, 2, 4], "a gap starts the wait again");
    bench.lead(1, &[1, 2, 3, 4]);
    assert_eq!((bench.hosts(), bench.wait(3)), (vec![1, 2, 3], None));
    bench.now += DAY;
    bench.must(Command::Tick);
    assert!(bench.state.is_table_empty("failovers"));
}

#[test]
fn a_host_that_keeps_failing_waits_longer_each_time() {
    let mut bench = Bench::with_failover(3, 0);
    for minutes in [30, 60, 120] {
        bench.lose(3);
        bench.lead(16, &[1, 2, 4]);
        bench.recover(3);
        bench.lead(minutes, &[1, 2, 3, 4]);
        assert_ne!(bench.hosts()[2], 3, "{minutes}");
        bench.lead(1, &[1, 2, 3, 4]);
        assert_eq!(bench.hosts()[2], 3, "{minutes}");
    }
}

#[test]
fn short_losses_do_not_add_up() {
    let mut bench = Bench::with_failover(3, 0);
    for _ in 0..3 {
        bench.lose(3);
        bench.lead(14, &[1, 2, 4]);
        bench.recover(3);
        bench.lead(1, &[1, 2, 3, 4]);
        assert_eq!(bench.hosts(), [1, 2, 3]);
    }
}

#[test]
fn the_last_name_does_not_join_all_others() {
    let mut bench = Bench::with_failover(2, 0);
    bench.lose(2);
    bench.lead(20, &[1]);
    assert_eq!(bench.hosts(), [1, 2]);
    bench.lead(1, &[1, 4]);
    assert_eq!(bench.hosts(), [1, 4]);
}

#[test]
fn a_name_that_left_two_hosts_ends_at_its_home() {
    for order in [[1, 2], [2, 1]] {
        let mut bench = Bench::with_failover(1, 0);
        bench.lose(1);
        bench.lead(16, &[2]);
        bench.lose(2);
        bench.lead(16, &[3]);
        assert_eq!(bench.hosts(), [3]);
        for n in order {
            bench.recover(n);
            bench.lead(32, &[1, 2, 3]);
        }
        assert_eq!(bench.hosts(), [1], "{order:?}");
    }
}

#[test]
fn decisions_of_operators_stay() {
    let mut bench = Bench::with_failover(5, 0);
    bench.must(point(5, 4, Some(bench.now + 50 * MINUTE), true));
    bench.lose(1);
    bench.lead(16, &[2, 3]);
    assert!(!bench.hosts().contains(&1));
    bench.must(point(1, 3, None, false));
    bench.lead(40, &[2, 3, 4]);
    bench.recover(1);
    bench.lead(32, &[1, 2, 3, 4]);
    assert_eq!(bench.hosts(), [3, 2, 3, 4, 4]);
}

#[test]
fn names_stay_if_failover_is_off_or_nobody_publishes_them() {
    for (setting, value) in [("mx.failover_after", "off"), ("mx.dns_servers", "")] {
        let mut bench = Bench::with_failover(3, 0);
        bench.change_setting(setting, value);
        bench.lose(3);
        bench.lead(20, &[1, 2, 4]);
        assert_eq!((bench.hosts(), bench.wait(3)), (vec![1, 2, 3], None), "{setting}");
    }
}
