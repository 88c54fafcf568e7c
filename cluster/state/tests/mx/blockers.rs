//! When a name can be removed, and which customers block that.

use mxfleet_util::duration::{DAY, MILLISECOND};

use super::*;
use crate::tests::{
    CustomerCommand, CustomerStatus, MigrationCommand, MigrationStep, MxName, NameCommand,
    NameStatus, Survey, TrafficCount,
};

fn remove(n: usize) -> Command {
    Command::Name(NameCommand::Remove { name: name(n), force: false })
}

fn status(bench: &Bench, n: usize) -> Option<NameStatus> {
    bench.state.names().get(&name(n)).map(MxName::status)
}

#[test]
fn removing_a_name_twice_is_harmless() {
    let mut bench = Bench::new(4, 0);
    bench.must(plan(&[1], &[(5, 1)], bench.now + DAY));
    bench.must(announce());
    bench.settle();
    bench.must(Command::Migration(MigrationCommand::Finish { force: true }));
    bench.must(retire(2, bench.now + MILLISECOND));
    bench.now += MILLISECOND;
    bench.must(remove(2));
    bench.must(plan(&[], &[(6, 2)], bench.now + DAY));
    bench.must(announce());
    bench.must(CANCEL);
    for n in [1, 2, 6] {
        assert_ne!(status(&bench, n), Some(NameStatus::Removed), "DNS has {}", name(n));
        assert_eq!(bench.must(remove(n)), 0, "{}", name(n));
        bench.publish_one(n);
    }
    assert_eq!([1, 2].map(|n| status(&bench, n)), [Some(NameStatus::Removed); 2]);
    assert_eq!(status(&bench, 6), None, "its introduction was cancelled");
    assert!(bench.why(remove(1)).contains("was removed already"));
}

impl Bench {
    /// Every DNS server answers what it should for this name.
    fn publish_one(&mut self, n: usize) {
        let wanted = self
            .state
            .names()
            .get(&name(n))
            .unwrap()
            .desired_record(self.now, self.state.names().ttl());
        let (host, ttl_s) = (wanted.map(|(host, _)| host), wanted.map_or(0, |(_, ttl)| ttl));
        self.must(published(&name(n), host, ttl_s));
    }
}

/// A customer that has none of the retired names, before and after the migration.
fn apart(bench: &Bench, retired: usize) -> String {
    let apart = |(_, step): &(&str, &MigrationStep)| {
        step.before == step.after && !step.before.contains(&name(retired))
    };
    bench.state.migrations().steps().find(apart).unwrap().0.to_owned()
}

fn broken(bench: &Bench) -> Vec<String> {
    bench
        .state
        .migrations()
        .blocking_customers()
        .into_iter()
        .map(|(customer, _)| customer)
        .collect()
}

#[test]
fn a_name_kept_by_a_cancelled_migration_is_removed_only_when_unused() {
    let mut bench = Bench::announced();
    let moved = bench.state.names().assignments().find(|(_, names)| names.contains(&name(5)));
    let moved = moved.unwrap().0.to_owned();
    bench.must(surveyed_with(&moved, Survey::Moved { at: UnixTime::from_ms(1) }, &[5]));
    bench.must(CANCEL);
    let ends_at = bench.now + 30 * DAY;
    bench.must(plan(&[5], &[], ends_at));
    bench.must(announce());
    assert!(!bench.state.migrations().step(&moved).unwrap().before.contains(&name(5)));
    bench.must(surveyed_for(2, &moved, Survey::Old { at: ends_at }, &[]));
    bench.now = ends_at;
    assert_eq!(broken(&bench), [moved.as_str()]);
    assert!(!bench.state.due_commands(bench.now).contains(&FINISH), "it would lose mail");
    assert!(bench.why(FINISH).contains(&moved));
    bench.must(surveyed_for(2, &moved, Survey::Moved { at: ends_at }, &[]));
    assert!(bench.state.due_commands(bench.now).contains(&FINISH));
}

#[test]
fn mail_by_an_old_name_blocks_its_removal_whatever_is_assigned() {
    let mut bench = Bench::new(4, 6);
    let ends_at = bench.now + DAY;
    bench.must(plan(&[1], &[], ends_at));
    bench.must(announce());
    let customer = apart(&bench, 1);
    let everybody: Vec<String> =
        bench.state.customers().iter().map(|known| known.id.clone()).collect();
    for known in &everybody {
        bench.must(surveyed(known, Survey::Moved { at: UnixTime::from_ms(1) }));
    }
    bench.now = ends_at;
    let counts =
        vec![TrafficCount { customer: customer.clone(), name: Some(name(1)), messages: 1 }];
    bench.must(Command::Traffic(counts));
    let why = format!("mail still arrives by {}", name(1));
    assert_eq!(bench.state.migrations().blocking_customers(), [(customer, why)]);
    bench.now += 4 * DAY;
    bench.ask(Command::Tick).unwrap();
    assert!(broken(&bench).is_empty());
}

#[test]
fn a_later_customer_with_an_old_name_blocks_its_removal_too() {
    let mut bench = Bench::new(4, 4);
    bench.must(plan(&[1], &[], bench.now + DAY));
    bench.must(announce());
    for id in ["late", "later"] {
        bench.must(Command::Customer(CustomerCommand::Add(Customer {
            id: id.to_owned(),
            name: id.to_owned(),
            contacts: vec![format!("ops@{id}.test")],
            status: CustomerStatus::Active,
        })));
    }
    bench.must(surveyed("late", Survey::Old { at: UnixTime::from_ms(1) }));
    bench.must(surveyed("later", Survey::Moved { at: UnixTime::from_ms(1) }));
    assert_eq!(bench.must(surveyed("nobody", Survey::Old { at: UnixTime::from_ms(1) })), 0);
    assert!(broken(&bench).contains(&"late".to_owned()), "{:?}", broken(&bench));
    assert!(!broken(&bench).contains(&"later".to_owned()));
    let step = bench.state.migrations().step("late").unwrap();
    assert_eq!(
        (step.round, &step.after[..]),
        (0, bench.state.names().of_customer("late")),
        "it gets a notification"
    );
    assert!(bench.state.migrations().step("later").is_none(), "it needs no notification");
}

#[test]
fn a_customer_that_moved_stays_so_for_days_if_its_dns_does_not_answer() {
    let mut bench = Bench::announced();
    let late = broken(&bench);
    let customer = late[0].clone();
    let other = late[1].clone();
    let seen_at = bench.now;
    bench.must(surveyed_with(&customer, Survey::Moved { at: seen_at }, &[5]));
    bench.must(surveyed(&other, Survey::Unknown));
    for (now, expected) in
        [(seen_at + 2 * DAY, Survey::Moved { at: seen_at }), (seen_at + 4 * DAY, Survey::Unknown)]
    {
        bench.now = now;
        bench.must(surveyed(&customer, Survey::Unknown));
        let step = bench.state.migrations().step(&customer).unwrap();
        assert_eq!((step.survey, &step.adopted[..]), (expected, &[name(5)][..]));
        assert_eq!(broken(&bench).contains(&customer), expected == Survey::Unknown);
        assert!(broken(&bench).contains(&other), "it has never moved");
    }
    bench.must(surveyed(&customer, Survey::Old { at: bench.now }));
    assert!(broken(&bench).contains(&customer), "it moved back");
}

#[test]
fn surveys_of_another_migration_are_ignored() {
    let mut bench = Bench::new(4, 6);
    let ends_at = bench.now + DAY;
    bench.must(plan(&[1], &[], ends_at));
    bench.must(announce());
    bench.must(CANCEL);
    bench.must(plan(&[2], &[], ends_at));
    bench.must(announce());
    let late = broken(&bench);
    let moved = Survey::Moved { at: ends_at };
    for customer in &late {
        assert_eq!(bench.must(surveyed_for(1, customer, moved, &[])), 0, "it came too late");
    }
    assert_eq!(broken(&bench), late);
    assert_eq!(bench.must(surveyed_for(2, &late[0], moved, &[])), 1);
    assert_eq!(broken(&bench), late[1..]);
}

#[test]
fn a_suspended_customer_is_listed_but_does_not_block() {
    let mut bench = Bench::announced();
    let ends_at = bench.state.migrations().newest().unwrap().ends_at;
    let late = broken(&bench);
    let (asleep, others) = late.split_first().unwrap();
    let status =
        |status| Command::Customer(CustomerCommand::SetStatus { id: asleep.clone(), status });
    bench.must(status(CustomerStatus::Suspended));
    assert_eq!(broken(&bench), others);
    bench.must(surveyed(asleep, Survey::Old { at: UnixTime::from_ms(1) }));
    for customer in others {
        bench.must(surveyed(customer, Survey::Moved { at: UnixTime::from_ms(1) }));
    }
    let why = "its MX records still have an old name".to_owned();
    let left_out = [(asleep.clone(), why)];
    assert_eq!(bench.state.migrations().suspended_dependents(), left_out);
    bench.now = ends_at;
    bench.must(FINISH);
    assert_eq!(
        bench.state.migrations().suspended_dependents(),
        left_out,
        "it is still listed afterwards"
    );
    bench.must(status(CustomerStatus::Active));
    assert_eq!(
        bench.state.migrations().blocking_customers(),
        left_out,
        "it can get notifications now"
    );
    assert!(bench.state.migrations().suspended_dependents().is_empty());
}

#[test]
fn removed_names_do_not_count_and_the_oldest_are_deleted() {
    let mut bench = Bench::new(0, 0);
    let force = |n| Command::Name(NameCommand::Remove { name: name(n), force: true });
    for n in 1..=1000 {
        bench.must(add(n, 1));
    }
    assert!(bench.why(add(1001, 1)).contains("the fleet has 1000 names"));
    for n in 1..=1005 {
        bench.now += MILLISECOND;
        bench.publish_one(n);
        bench.must(force(n));
        bench.publish_one(n);
        bench.must(add(n + 1000, 1));
    }
    let rows = bench.state.names().iter().count();
    assert_eq!(rows, 2000, "1000 in use, and 1000 removed");
    assert_eq!([5, 6].map(|n| status(&bench, n)), [None, Some(NameStatus::Removed)]);
}

#[test]
fn customers_that_use_a_name_after_its_date_are_listed() {
    let mut bench = Bench::new(4, 4);
    bench.must(retire(1, bench.now + DAY));
    let users = |bench: &Bench| -> Vec<String> {
        let row = bench.state.names().get(&name(1)).unwrap();
        bench.state.names().overdue_users(row, bench.now).into_iter().map(str::to_owned).collect()
    };
    let overdue = |bench: &Bench| bench.state.names().overdue(bench.now).count();
    assert_eq!((users(&bench), overdue(&bench)), (Vec::new(), 0), "its date has not come");
    bench.now += DAY;
    let holders: Vec<String> = users(&bench);
    assert!(!holders.is_empty() && overdue(&bench) == 1);
    for customer in &holders {
        let names = vec![name(2), name(3)];
        bench.must(Command::Customer(CustomerCommand::AssignNames { id: customer.clone(), names }));
    }
    assert_eq!(overdue(&bench), 0);
    let used = TrafficCount { customer: "c2".to_owned(), name: Some(name(1)), messages: 1 };
    bench.must(Command::Traffic(vec![used]));
    assert_eq!(users(&bench), ["c2"], "mail arrives by it");
    bench.now += 4 * DAY;
    bench.ask(Command::Tick).unwrap();
    assert_eq!(overdue(&bench), 0);
    bench.act();
    assert_eq!(
        bench.state.names().get(&name(1)).unwrap().desired_host(),
        None,
        "it is removed automatically"
    );
}

#[test]
fn a_name_of_a_migration_is_overdue_only_with_the_migration() {
    let mut bench = Bench::announced();
    bench.now += 30 * DAY;
    assert!(bench.state.migrations().overdue_customers(bench.now) > 0);
    assert_eq!(bench.state.names().overdue(bench.now).count(), 0);
}
