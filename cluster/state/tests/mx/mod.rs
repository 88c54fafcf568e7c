//! MX names, hosts and migrations together.

mod assignments;
mod blockers;
mod certificates;
mod draining;
mod failover;
mod loads;
mod losses;
mod mta_sts;
mod notifications;
mod random;
mod schedule;
mod usage;

use mxfleet_util::CLUSTER_VERSION;
use mxfleet_util::duration::{DAY, HOUR, SECOND};
use mxfleet_util::testing::{EPOCH, at_ms};
use proptest::prelude::*;

use super::super::*;
use crate::HostId;
use crate::customers::Customer;
use crate::tests::{
    ClusterCommand, CustomerCommand, CustomerStatus, Fleet, HostCommand, MigrationCommand, MxName,
    NameCommand, NameStatus, NewHost, NoticeStatus, SettingCommand, Survey, SurveyRow,
    TrafficCount,
};

/// A fleet with four hosts, a zone, and a clock that the test moves.
#[derive(Clone)]
struct Bench {
    state: State,
    index: u64,
    now: UnixTime,
}

fn name(n: usize) -> String {
    format!("mx-{n}.relay.test")
}

fn host(n: usize) -> String {
    format!("mx{n}")
}

impl Bench {
    fn new(names: usize, customers: usize) -> Self {
        let mut bench = Self { state: State::default(), index: 0, now: EPOCH + DAY };
        let new = |n: usize| NewHost {
            name: host(n),
            address: format!("192.0.2.{n}:7946"),
            version: "0.1.0".to_owned(),
            key: [u8::try_from(n).unwrap(); 32],
            protocol_version: CLUSTER_VERSION,
        };
        bench.must(Command::Cluster(ClusterCommand::Bootstrap { host: new(1), seed: 1 }));
        for n in 2..=4 {
            let (hash, expires_at) = ([u8::try_from(n).unwrap(); 32], bench.now + SECOND);
            bench.must(Command::Cluster(ClusterCommand::IssueToken {
                hash,
                name: host(n),
                expires_at,
            }));
            bench.must(Command::Cluster(ClusterCommand::Join { token: hash, host: new(n) }));
        }
        for n in 1..=4 {
            let addresses = vec![format!("192.0.2.{n}").parse().unwrap()];
            bench.must(Command::Host(HostCommand::Set { name: host(n), addresses }));
        }
        let (setting, zone) = ("mx.zone".to_owned(), Some("relay.test".to_owned()));
        bench.must(Command::Setting(SettingCommand::Set { name: setting, value: zone }));
        for n in 1..=names {
            bench.must(add(n, (n - 1) % 4 + 1));
        }
        bench.settle();
        for n in 1..=customers {
            bench.must(Command::Customer(CustomerCommand::Add(Customer {
                id: format!("c{n}"),
                name: format!("c{n}"),
                contacts: vec![format!("ops@c{n}.test")],
                status: CustomerStatus::Active,
            })));
        }
        bench
    }

    /// An announced migration of six customers; no notification is sent yet.
    fn announced() -> Self {
        let mut bench = Self::new(4, 6);
        bench.must(plan(&[1], &[(5, 1)], bench.now + 30 * DAY));
        bench.must(announce());
        bench.settle();
        bench
    }

    fn ask(&mut self, command: Command) -> CommandResult {
        self.index += 1;
        let request = Request::new(self.index.into(), "ops", self.now, command);
        self.state.apply(self.index, &request)
    }

    fn must(&mut self, command: Command) -> u64 {
        let asked = format!("{command:?}");
        self.ask(command).unwrap_or_else(|why| panic!("{asked}: {why}"))
    }

    fn why(&mut self, command: Command) -> String {
        self.ask(command).unwrap_err().to_string()
    }

    /// Every DNS server answers what it should.
    fn publish(&mut self) {
        let names: Vec<MxName> = self.state.names().iter().cloned().collect();
        for row in names {
            let wanted = row.desired_record(self.now, self.state.names().ttl());
            let (host, ttl_s) = (wanted.map(|(host, _)| host), wanted.map_or(0, |(_, ttl)| ttl));
            if row.pending.is_some() || wanted.is_some_and(|(_, ttl)| ttl != row.ttl_s) {
                // A change whose date has not come is not in DNS, and so not reported.
                let _ = self.ask(published(&row.name, host, ttl_s));
            }
        }
    }

    /// All changes are done, and caches have expired.
    fn settle(&mut self) {
        for _ in 0..3 {
            self.publish();
            self.now += 2 * HOUR;
        }
        self.ask(Command::Tick).unwrap();
    }

    /// What a cancelled change must restore.
    fn shape(&self) -> String {
        let names = self.state.names().iter().filter(|row| !row.is_removed());
        let names = names.map(|n| (&n.name, n.home, &n.pending, n.observed_host, n.stage));
        let hosts = self.state.hosts().iter().map(|host| (&host.name, &host.state));
        let (names, hosts): (Vec<_>, Vec<_>) = (names.collect(), hosts.collect());
        let assigned: Vec<_> = self.state.names().assignments().collect();
        format!("{names:?}\n{hosts:?}\n{assigned:?}")
    }

    /// What a refused command must not change.
    fn tables(&self) -> Vec<(&'static str, Vec<Vec<u8>>)> {
        let mut tables = self.state.pieces(Purpose::Snapshot);
        tables.retain(|name, _| !["clock", "applied_index", "audit", "requests"].contains(name));
        tables.into_iter().collect()
    }

    fn drain(&self, n: usize) -> Command {
        let plan = Fleet::for_drain(&self.state, &host(n), self.now).drain(&host(n));
        let moves = plan.map(|plan| plan.moves).unwrap_or_default();
        let moves = moves.into_iter().map(|step| (step.name, step.to)).collect();
        Command::Host(HostCommand::Drain { name: host(n), deadline: None, moves })
    }

    fn check(&self) -> Result<(), TestCaseError> {
        let stranded: Vec<_> = self.state.names().stranded(self.now).collect();
        prop_assert!(stranded.is_empty(), "names of hosts out of service: {stranded:?}");
        for (customer, names) in self.state.names().assignments() {
            for name in names {
                let row = self.state.names().get(name);
                let good = row.is_some_and(|row| row.desired_host().is_some());
                prop_assert!(good, "{customer} has {name}: {row:?}");
            }
        }
        let copy = self.state.restored();
        prop_assert!(copy.parts() == self.state.parts());
        Ok(())
    }
}

fn add(n: usize, on: usize) -> Command {
    Command::Name(NameCommand::Add { name: name(n), host: host(on), starts_at: None })
}

fn point(n: usize, to: usize, starts_at: Option<UnixTime>, rehome: bool) -> Command {
    Command::Name(NameCommand::Point { moves: vec![(name(n), host(to))], starts_at, rehome })
}

fn remove_host(n: usize, force: bool) -> Command {
    Command::Cluster(ClusterCommand::Remove { name: host(n), force })
}

fn published(name: &str, host: Option<HostId>, ttl_s: u32) -> Command {
    let addresses = host.map(|n| std::net::IpAddr::from([192, 0, 2, u8::try_from(n).unwrap()]));
    let (name, addresses) = (name.to_owned(), addresses.into_iter().collect());
    Command::Name(NameCommand::Observed { name, host, ttl_s, addresses })
}

fn retire(n: usize, at: UnixTime) -> Command {
    Command::Name(NameCommand::Retire { name: name(n), at })
}

fn plan(retire: &[usize], introduce: &[(usize, usize)], ends_at: UnixTime) -> Command {
    Command::Migration(MigrationCommand::Plan {
        retire: retire.iter().map(|n| name(*n)).collect(),
        introduce: introduce.iter().map(|(n, on)| (name(*n), host(*on))).collect(),
        ends_at,
        text: "mx1 goes away.".to_owned(),
    })
}

fn announce() -> Command {
    let (title, text) = ("Names change".to_owned(), "See your mail.".to_owned());
    Command::Migration(MigrationCommand::Announce { title, text })
}

const CANCEL: Command = Command::Migration(MigrationCommand::Cancel);
const FINISH: Command = Command::Migration(MigrationCommand::Finish { force: false });

/// The MX records of a customer, checked for the first migration.
fn surveyed(customer: &str, survey: Survey) -> Command {
    surveyed_with(customer, survey, &[])
}

fn surveyed_with(customer: &str, survey: Survey, adopted: &[usize]) -> Command {
    surveyed_for(1, customer, survey, adopted)
}

fn surveyed_for(migration: u64, customer: &str, survey: Survey, adopted: &[usize]) -> Command {
    let adopted = adopted.iter().map(|n| name(*n)).collect();
    let (customer, disallowed_by) = (customer.to_owned(), Vec::new());
    let rows = vec![SurveyRow { customer, survey, adopted, disallowed_by }];
    Command::Migration(MigrationCommand::Surveyed { migration, rows })
}

#[test]
fn bad_names_hosts_and_dates_are_refused_with_the_reason() {
    let mut bench = Bench::new(4, 4);
    let add_named = |name: &str, host: &str, starts_at| {
        let (name, host) = (name.to_owned(), host.to_owned());
        Command::Name(NameCommand::Add { name, host, starts_at })
    };
    let before = bench.tables();
    let expect = [
        (add_named("mx.elsewhere.test", "mx1", None), "not below the zone of MX names"),
        (add_named("relay.test", "mx1", None), "not below the zone of MX names"),
        (add_named("xrelay.test", "mx1", None), "not below the zone of MX names"),
        (add_named("a b.relay.test", "mx1", None), "not a host name"),
        (add_named("MX.relay.test", "mx1", None), "not a host name"),
        (add(1, 2), "mx-1.relay.test exists already"),
        (add_named("x.relay.test", "mx9", None), "there is no host mx9"),
        (add_named("x.relay.test", "mx1", Some(at_ms(5))), "in the past"),
        (point(1, 2, Some(at_ms(5)), false), "in the past"),
        (point(9, 2, None, false), "there is no MX name"),
        (retire(1, at_ms(5)), "in the past"),
        (plan(&[1], &[], at_ms(5)), "in the past"),
        (plan(&[1, 1], &[], EPOCH + DAY * 9), "given twice"),
        (plan(&[], &[(1, 2)], EPOCH + DAY * 9), "exists already"),
        (plan(&[1, 2, 3, 4], &[], EPOCH + DAY * 9), "would have no name left"),
        (announce(), "there is no open migration"),
        (remove_host(1, false), "mail may still arrive at mx1 by mx-1.relay.test"),
        (remove_host(1, true), "mail may still arrive at mx1 by mx-1.relay.test"),
    ];
    for (command, reason) in expect {
        let why = bench.why(command.clone());
        assert!(why.contains(reason), "{command:?}: {why}");
    }
    assert!(bench.tables() == before, "nothing changed");
}

#[test]
fn names_cannot_point_to_a_drained_host_and_a_used_host_cannot_be_removed() {
    let mut bench = Bench::new(4, 4);
    bench.must(bench.drain(1));
    assert!(bench.why(point(2, 1, None, false)).contains("being drained"));
    let retire = |force, moves| Command::Host(HostCommand::Retire { name: host(1), force, moves });
    assert!(bench.why(retire(false, Vec::new())).contains("mail may still arrive at mx1"));
    assert!(bench.state.accepts_mail(1, bench.now), "names lead to it until DNS is changed");
    bench.settle();
    assert!(!bench.state.accepts_mail(1, bench.now));
    assert!(bench.why(retire(false, Vec::new())).contains("not counted its queue"));
    let applied = bench.state.applied_index();
    let left = |messages| Command::Host(HostCommand::QueueRemaining { id: 1, messages, applied });
    bench.must(left(7));
    assert!(bench.why(retire(false, Vec::new())).contains("still has 7 messages"));
    bench.must(left(0));
    assert!(matches!(bench.state.due_commands(bench.now).as_slice(), [Command::Host(_)]));
    bench.must(retire(false, Vec::new()));
    assert!(bench.why(point(2, 1, None, false)).contains("retired"));
    bench.must(Command::Host(HostCommand::Resume { name: host(1) }));
    bench.settle();
    assert_eq!(bench.state.names().get(&name(1)).unwrap().status(), NameStatus::Active);
}

#[test]
fn the_last_host_in_service_cannot_be_drained() {
    let mut bench = Bench::new(0, 0);
    for n in 1..=3 {
        bench.must(bench.drain(n));
    }
    assert!(bench.why(bench.drain(4)).contains("the fleet would accept no mail"));
}

#[test]
fn a_used_name_is_not_removed_and_a_removed_one_can_return() {
    let mut bench = Bench::new(4, 4);
    let remove = |force| Command::Name(NameCommand::Remove { name: name(1), force });
    assert!(bench.why(remove(false)).contains("has no retirement date"));
    bench.must(retire(1, bench.now + DAY));
    bench.now += DAY;
    assert!(bench.why(remove(false)).contains("would lose mail: c1"));
    assert!(bench.state.due_commands(bench.now).is_empty(), "customers still use it");
    bench.must(remove(true));
    assert_ne!(
        bench.state.names().get(&name(1)).unwrap().status(),
        NameStatus::Removed,
        "it is still in DNS"
    );
    bench.settle();
    assert_eq!(bench.state.names().get(&name(1)).unwrap().status(), NameStatus::Removed);
    assert!(!bench.state.names().of_customer("c1").contains(&name(1)));
    for home in [2, 3] {
        bench.must(add(1, home));
        bench.settle();
        let row = bench.state.names().get(&name(1)).unwrap();
        assert_eq!(
            (row.status(), row.observed_host),
            (NameStatus::Active, Some(home.try_into().unwrap()))
        );
        bench.must(remove(true)); // the second time, it is still in DNS
    }
}

#[test]
fn a_migration_removes_names_only_when_no_customer_uses_them() {
    let mut bench = Bench::new(4, 6);
    let ends_at = bench.now + 30 * DAY;
    bench.must(plan(&[1, 2], &[(5, 3), (6, 4)], ends_at));
    let before: Vec<_> =
        bench.state.names().assignments().map(|(c, n)| (c.to_owned(), n.to_vec())).collect();
    bench.must(announce());
    bench.must(published(&name(5), Some(3), 60));
    let is_unchanged =
        |(id, names): &(String, Vec<_>)| bench.state.names().of_customer(id) == names;
    assert!(before.iter().all(is_unchanged), "one new name is not in DNS yet");
    assert_eq!(bench.state.notices().iter().count(), 0);
    assert!(bench.why(MigrationCommand::Finish { force: true }.into()).contains("has not begun"));
    bench.publish();
    for (customer, names) in bench.state.names().assignments() {
        assert!(!names.contains(&name(1)) && !names.contains(&name(2)), "{customer} {names:?}");
    }
    assert_eq!(bench.state.notices().iter().count(), 1);
    bench.settle();
    bench.notify_all();
    assert!(bench.why(FINISH).contains("date has not come"));
    bench.now = ends_at;
    let affected: Vec<_> =
        before.iter().filter(|(_, n)| n.contains(&name(1)) || n.contains(&name(2))).collect();
    let why = bench.why(FINISH);
    assert!(affected.iter().all(|(customer, _)| why.contains(customer)), "{why}");
    bench.report_overdue();
    assert_eq!(
        bench.must(Command::Migration(MigrationCommand::Remind)),
        u64::try_from(affected.len()).unwrap()
    );
    for (customer, _) in &affected {
        bench.must(surveyed(customer, Survey::Moved { at: ends_at }));
    }
    let (customer, used) = (affected[0].0.clone(), affected[0].1[0].clone());
    let old = if used == name(1) || used == name(2) { used } else { affected[0].1[1].clone() };
    let counts = vec![TrafficCount { customer, name: Some(old), messages: 3 }];
    bench.must(Command::Traffic(counts));
    assert!(bench.why(FINISH).contains(&affected[0].0), "mail still arrives by the old name");
    bench.now += 4 * DAY;
    let due = bench.state.due_commands(bench.now);
    assert_eq!(due, [FINISH]);
    bench.must(FINISH);
    bench.settle();
    assert_eq!(bench.state.names().get(&name(1)).unwrap().status(), NameStatus::Removed);
    assert_eq!(
        bench.state.notices().iter().next().unwrap().status(bench.now),
        NoticeStatus::Resolved
    );
}

#[test]
fn a_canceled_migration_keeps_the_names_that_customers_were_advised() {
    let mut bench = Bench::announced();
    bench.must(CANCEL);
    bench.settle();
    let status = |n| bench.state.names().get(&name(n)).unwrap().status();
    assert_eq!([1, 5].map(status), [NameStatus::Active; 2]);
}

#[test]
fn old_migrations_are_deleted() {
    let mut bench = Bench::new(4, 1);
    for n in 1..=1002 {
        assert_eq!(bench.must(plan(&[1], &[], bench.now + DAY)), n);
        bench.must(CANCEL);
    }
    let ids: Vec<u64> = bench.state.migrations().iter().map(|migration| migration.id).collect();
    assert_eq!((ids.len(), ids.first(), ids.last()), (1000, Some(&1002), Some(&3)));
}
