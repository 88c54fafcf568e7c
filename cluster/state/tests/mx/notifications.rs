//! Notifications to customers about a migration: who was notified, and who is notified next.

use mxfleet_util::duration::DAY;

use super::*;
use crate::tests::{
    CustomerCommand, CustomerStatus, Fleet, MigrationCommand, MigrationStep, Notified, Survey,
};

const REMIND: Command = Command::Migration(MigrationCommand::Remind);

/// The notifications of a round of migration 1 to these customers are queued.
pub(super) fn notified(round: u32, customers: &[&str]) -> Command {
    let customers = customers.iter().map(ToString::to_string).collect();
    let without_contact = Vec::new();
    let command = MigrationCommand::Notified { migration: 1, round, customers, without_contact };
    Command::Migration(command)
}

/// These customers have no contact to write to.
fn without_contact(round: u32, customers: &[&str]) -> Command {
    let without_contact = customers.iter().map(ToString::to_string).collect();
    let customers = Vec::new();
    let command = MigrationCommand::Notified { migration: 1, round, customers, without_contact };
    Command::Migration(command)
}

impl Bench {
    /// Every customer is sent the newest notification.
    pub(super) fn notify_all(&mut self) {
        let round = self.state.migrations().newest().unwrap().rounds;
        let customers: Vec<String> =
            self.state.migrations().steps().map(|(customer, _)| customer.to_owned()).collect();
        let customers: Vec<&str> = customers.iter().map(String::as_str).collect();
        self.must(notified(round, &customers));
    }

    /// The date has come but customers block the migration: its notice is updated once.
    pub(super) fn report_overdue(&mut self) {
        let overdue = Command::Migration(MigrationCommand::Overdue);
        for command in self.state.due_commands(self.now) {
            assert_eq!(command, overdue);
            self.must(command);
        }
        assert!(self.state.due_commands(self.now).is_empty());
        assert!(self.ask(overdue).is_err());
        let notice = self.state.notices().iter().next().unwrap();
        assert!(notice.updates.last().unwrap().text.contains("still use the old names"));
        assert!(self.state.migrations().overdue_customers(self.now) > 0);
    }

    fn step(&self, customer: &str) -> &MigrationStep {
        self.state.migrations().step(customer).unwrap()
    }
}

#[test]
fn reminders_wait_until_every_active_customer_was_notified() {
    let mut bench = Bench::announced();
    let why = bench.why(REMIND);
    assert!(why.contains("has not been sent to 6 customers yet: c1, c2"), "{why}");
    for n in 1..=5 {
        bench.must(notified(1, &[&format!("c{n}")]));
    }
    assert!(bench.why(REMIND).contains("has not been sent to 1 customer yet: c6"));
    let status = CustomerStatus::Suspended;
    bench.must(Command::Customer(CustomerCommand::SetStatus { id: "c6".to_owned(), status }));
    let late = bench.must(REMIND);
    let why = bench.why(REMIND);
    assert!(why.contains(&format!("the last email has not been sent to {late} customer")), "{why}");
}

#[test]
fn a_customer_without_a_contact_is_notified_once_it_has_one() {
    let mut bench = Bench::announced();
    bench.must(without_contact(1, &["c1"]));
    assert_eq!(bench.step("c1").notified, Notified::NoContact);
    bench.must(notified(1, &["c1"]));
    assert!(bench.step("c1").is_notified());
    bench.must(without_contact(1, &["c1"]));
    assert!(bench.step("c1").is_notified(), "it lost its contact after the notification");
}

#[test]
fn a_late_record_of_an_older_round_or_another_migration_changes_nothing() {
    let mut bench = Bench::announced();
    bench.notify_all();
    bench.must(REMIND);
    bench.must(notified(2, &["c1"]));
    assert_eq!(bench.must(notified(1, &["c1"])), 0);
    assert_eq!(bench.must(notified(3, &["c1"])), 0, "there is no third round yet");
    assert_eq!(bench.step("c1").round, 2);
}

#[test]
fn the_next_migration_waits_until_notified_customers_got_the_cancellation() {
    let mut bench = Bench::announced();
    let moves = |(_, step): &(&str, &MigrationStep)| step.before != step.after;
    let moving: Vec<String> =
        bench.state.migrations().steps().filter(moves).map(|(id, _)| id.to_owned()).collect();
    assert!(moving.len() >= 2, "{moving:?}");
    for customer in &moving[1..] {
        bench.must(notified(1, &[customer]));
    }
    bench.must(CANCEL);
    bench.settle();
    let next = plan(&[1], &[], bench.now + 30 * DAY);
    for (at, customer) in moving.iter().enumerate().skip(1) {
        let why = bench.why(next.clone());
        let left = text::format_customer_count(moving.len() - at);
        assert!(
            why.contains(&format!("{left} must first be notified that migration 1 is")),
            "{why}"
        );
        bench.must(notified(2, &[customer]));
    }
    bench.must(next);
}

#[test]
fn the_next_migration_waits_for_cancellation_notifications_for_a_day_at_most() {
    let mut bench = Bench::announced();
    bench.notify_all();
    bench.must(CANCEL);
    let next = plan(&[1], &[], bench.now + 30 * DAY);
    assert!(bench.why(next.clone()).contains("must first be notified"));
    bench.now += DAY;
    bench.must(next);
}

#[test]
fn a_new_name_gets_its_share_of_customers_and_only_they_are_notified() {
    let mut bench = Bench::new(3, 40);
    bench.must(plan(&[], &[(5, 4)], bench.now + 30 * DAY));
    let after = Fleet::after_migration(&bench.state, bench.now);
    let load = |host: usize| -> u64 {
        after.names.iter().filter(|name| name.host == Some(host)).map(|name| name.load).sum()
    };
    let loads: Vec<u64> = (0..4).map(load).collect();
    let most = loads.iter().sum::<u64>().div_ceil(4) * 110 / 100;
    assert!(loads.iter().all(|load| (1..=most).contains(load)), "{loads:?}");
    bench.must(announce());
    bench.settle();
    let migration = bench.state.migrations().newest().unwrap();
    let (moving, others): (Vec<_>, Vec<_>) =
        bench.state.migrations().steps().partition(|(_, step)| migration.concerns(step));
    assert!(!moving.is_empty() && moving.len() < others.len(), "{} of 40", moving.len());
    assert!(moving.iter().all(|(_, step)| step.after.contains(&name(5))));
    let moving: Vec<String> = moving.into_iter().map(|(id, _)| id.to_owned()).collect();
    for customer in moving {
        assert!(bench.why(REMIND).contains("has not been sent to"));
        bench.must(notified(1, &[&customer]));
    }
    assert!(bench.why(REMIND).contains("no customer needs a reminder"), "old names do not end");
}

#[test]
fn a_migration_is_overdue_only_after_its_date_and_with_blockers() {
    let mut bench = Bench::announced();
    let overdue = Command::Migration(MigrationCommand::Overdue);
    assert!(bench.ask(overdue.clone()).is_err());
    assert_eq!(bench.state.migrations().overdue_customers(bench.now), 0);
    let customers: Vec<String> =
        bench.state.migrations().steps().map(|(customer, _)| customer.to_owned()).collect();
    for customer in customers {
        bench.must(surveyed(&customer, Survey::Moved { at: UnixTime::from_ms(1) }));
    }
    bench.now += 30 * DAY;
    assert!(bench.ask(overdue).is_err());
    assert_eq!(bench.state.due_commands(bench.now), [FINISH]);
}

#[test]
fn a_migration_whose_notice_would_be_too_long_cannot_be_planned() {
    let mut bench = Bench::new(1, 0);
    let plan = |bytes: usize| {
        let name = |n| (format!("{}{n:03}.relay.test", "x".repeat(57)), host(1));
        let (introduce, text) = ((0..100).map(name).collect(), "x".repeat(bytes));
        let ends_at = UnixTime::EPOCH + 90 * DAY;
        Command::Migration(MigrationCommand::Plan { retire: Vec::new(), introduce, ends_at, text })
    };
    assert!(bench.why(plan(4000)).contains("too long for one notice"));
    bench.must(plan(2000));
    let names: Vec<String> = bench.state.migrations().newest().unwrap().introduce.clone();
    let text = format!("{}\n{}{}", "x".repeat(2000), names.join(", "), "x".repeat(499));
    let title = "New MX names".to_owned();
    bench.must(Command::Migration(MigrationCommand::Announce { title, text }));
}
