//! Customers are assigned the names that their MX records have.

use mxfleet_util::duration::DAY;

use super::*;
use crate::migrations::MxChangeNeed;
use crate::names::UsedNames;
use crate::tests::{
    CustomerCommand, DomainMx, MigrationCommand, MxStatus, NameCommand, SettingCommand, Survey,
};

/// Four names and two customers, with this cluster version.
fn bench() -> Bench {
    Bench::new(4, 2)
}

fn found(customer: &str, names: &[usize], is_incomplete: bool) -> Command {
    let (customer, names) = (customer.to_owned(), names.iter().map(|n| name(*n)).collect());
    Command::UsedNames(vec![UsedNames { customer, names, is_incomplete }])
}

fn choose(names: &[usize]) -> Command {
    let names = names.iter().map(|n| name(*n)).collect();
    Command::Customer(CustomerCommand::AssignNames { id: "c1".to_owned(), names })
}

#[track_caller]
fn assert_assigned(bench: &Bench, names: &[usize]) {
    let names: Vec<String> = names.iter().map(|n| name(*n)).collect();
    assert_eq!(bench.state.names().of_customer("c1"), names);
    bench.check().unwrap();
}

#[test]
fn a_customer_keeps_the_names_in_its_records_even_if_a_lookup_fails() {
    let mut bench = bench();
    assert_eq!(bench.must(found("c1", &[4, 9], false)), 1);
    assert_assigned(&bench, &[4, 1]); // one name is too few
    bench.must(found("c1", &[3], true));
    assert_assigned(&bench, &[4, 3]);
    bench.must(found("c1", &[3], false));
    assert_assigned(&bench, &[3, 4]);
    bench.must(found("c1", &[], false));
    assert_assigned(&bench, &[3, 4]);
}

#[test]
fn the_choice_of_an_operator_stands_until_the_customer_has_followed_it() {
    let mut bench = bench();
    bench.must(choose(&[2, 3]));
    bench.must(found("c1", &[4], false));
    assert_assigned(&bench, &[2, 3]);
    assert!(
        bench.state.names().customers_using(&name(4)).contains(&"c1"),
        "the name is still needed"
    );
    bench.must(found("c1", &[2, 3], false));
    bench.must(found("c1", &[1], false));
    assert_assigned(&bench, &[1, 2]);
}

#[test]
fn a_migration_concerns_those_with_an_old_name_and_those_without_an_answer() {
    let mut bench = bench();
    bench.must(found("c1", &[1], false));
    bench.must(found("c2", &[2, 3], true));
    bench.must(plan(&[1], &[(5, 1)], bench.now + DAY));
    bench.must(announce());
    bench.settle();
    let assigned = bench.state.names().of_customer("c1").to_vec();
    bench.must(found("c1", &[1], false));
    assert!(bench.state.names().of_customer("c1") == assigned && assigned != [name(1)]);
    bench.must(surveyed("c1", Survey::Old { at: UnixTime::from_ms(1) }));
    let needs = |bench: &Bench| ["c1", "c2"].map(|id| bench.state.migrations().mx_change_need(id));
    assert_eq!(needs(&bench), [MxChangeNeed::Change, MxChangeNeed::Unknown]);
    assert_eq!(bench.state.migrations().blocking_customers().len(), 2);
    bench.must(surveyed("c2", Survey::Moved { at: UnixTime::from_ms(1) }));
    assert_eq!(needs(&bench), [MxChangeNeed::Change, MxChangeNeed::Nothing]);
    let (customers, without_contact) = (vec!["c1".to_owned()], Vec::new());
    let sent = MigrationCommand::Notified { migration: 1, round: 1, customers, without_contact };
    bench.must(Command::Migration(sent));
    assert_eq!(
        bench.must(Command::Migration(MigrationCommand::Remind)),
        1,
        "c2 needs no notification"
    );
}

/// Name 1 has reached its date, by a migration or alone, and no customer has it.
fn due_removals() -> [(Bench, Command); 2] {
    let mut alone = Bench::new(4, 1);
    alone.must(found("c1", &[2, 3], false));
    let mut migrating = alone.clone();
    alone.must(retire(1, alone.now + DAY));
    migrating.must(plan(&[1], &[], migrating.now + DAY));
    migrating.must(announce());
    migrating.must(surveyed("c1", Survey::Moved { at: migrating.now }));
    let remove = NameCommand::Remove { name: name(1), force: false }.into();
    [(alone, remove), (migrating, FINISH)].map(|(mut bench, removal)| {
        bench.now += DAY;
        assert!(bench.state.due_commands(bench.now).contains(&removal));
        (bench, removal)
    })
}

#[test]
fn a_domain_of_the_service_keeps_a_name_however_it_is_removed() {
    let own = |status, names: &[usize]| {
        let found = DomainMx { status, names: names.iter().map(|n| name(*n)).collect() };
        Command::Name(NameCommand::Surveyed { domains: vec![("own.test".to_owned(), found)] })
    };
    for setting in ["service.domain", "service.test_domain"] {
        for (mut bench, removal) in due_removals() {
            let value = Some("own.test".to_owned());
            bench.must(SettingCommand::Set { name: setting.to_owned(), value }.into());
            for (command, reason) in [
                (Command::Tick, "own.test are not known"),
                (own(MxStatus::Unknown, &[]), "own.test are not known"),
                (own(MxStatus::Correct, &[1, 2]), "own.test have mx-1.relay.test"),
            ] {
                bench.must(command);
                assert!(bench.why(removal.clone()).contains(reason), "{reason}");
                assert_eq!(bench.state.names().overdue(bench.now).count(), 1, "for the alert");
            }
            bench.must(own(MxStatus::Correct, &[2]));
            assert!(bench.why(removal.clone()).contains("cached"));
            bench.now += 3 * DAY;
            bench.must(removal);
            bench.check().unwrap();
        }
    }
}

#[test]
fn a_name_outlasts_failed_lookups_and_the_cached_records_of_customers() {
    for (mut bench, removal) in due_removals() {
        bench.must(found("c1", &[], true));
        assert!(bench.why(removal.clone()).contains("would lose mail: c1"));
        bench.must(found("c1", &[1], false));
        bench.must(found("c1", &[2], false));
        assert!(bench.why(removal.clone()).contains("cached"));
        bench.now += 3 * DAY;
        bench.must(removal);
    }
}
