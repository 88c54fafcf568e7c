//! Which hosts names point to, and which customers have them.

use mxfleet_util::duration::{DAY, SECOND};

use super::*;
use crate::tests::{
    CertificateCommand, CustomerCommand, HostCommand, NameCommand, NameStatus, NoticeStatus, Survey,
};

fn drained(bench: &mut Bench, n: usize) {
    bench.must(bench.drain(n));
    bench.settle();
}

fn resumed(bench: &mut Bench, n: usize) {
    bench.must(Command::Host(HostCommand::Resume { name: host(n) }));
    bench.settle();
}

fn place(bench: &Bench, n: usize) -> (String, NameStatus) {
    let row = bench.state.names().get(&name(n)).unwrap();
    (bench.state.hosts().get(row.observed_host.unwrap()).unwrap().name.clone(), row.status())
}

#[test]
fn a_resumed_host_does_not_take_a_name_that_is_back_at_its_home() {
    let mut bench = Bench::new(1, 0);
    drained(&mut bench, 1);
    let meanwhile = place(&bench, 1).0;
    let meanwhile: usize = meanwhile.strip_prefix("mx").unwrap().parse().unwrap();
    drained(&mut bench, meanwhile);
    resumed(&mut bench, 1);
    assert_eq!(place(&bench, 1), (host(1), NameStatus::Active), "home, after two other hosts");
    resumed(&mut bench, meanwhile);
    assert_eq!(place(&bench, 1), (host(1), NameStatus::Active));
}

#[test]
fn a_name_with_a_new_home_does_not_return_to_its_old_host() {
    let mut bench = Bench::new(1, 0);
    drained(&mut bench, 1);
    bench.must(point(1, 4, None, true));
    bench.settle();
    resumed(&mut bench, 1);
    assert_eq!(place(&bench, 1), (host(4), NameStatus::Active));
}

#[test]
fn a_name_that_will_be_retired_cannot_be_assigned() {
    let mut bench = Bench::new(4, 2);
    bench.must(plan(&[1], &[(5, 2)], bench.now + 30 * DAY));
    bench.must(announce());
    bench.settle();
    let assign = |names: &[usize]| {
        let names = names.iter().map(|n| name(*n)).collect();
        Command::Customer(CustomerCommand::AssignNames { id: "c1".to_owned(), names })
    };
    let why = bench.why(assign(&[1, 3]));
    assert!(why.contains("mx-1.relay.test will be retired"), "{why}");
    bench.must(assign(&[3, 4]));
}

#[test]
fn new_customers_are_spread_evenly() {
    let bench = Bench::new(4, 40);
    for n in 1..=4 {
        let place =
            |(_, names): (&str, &[String])| names.iter().position(|known| *known == name(n));
        let places: Vec<usize> = bench.state.names().assignments().filter_map(place).collect();
        let firsts = places.iter().filter(|place| **place == 0).count();
        assert_eq!(firsts, 10, "of 40 first places for {}", name(n));
        assert!((18..=22).contains(&places.len()), "{} of 80 for {}", places.len(), name(n));
    }
}

#[test]
fn first_names_are_spread_evenly_too() {
    let mut bench = Bench::new(0, 40);
    for n in 1..=4 {
        bench.must(add(n, n));
    }
    bench.settle();
    bench.must(Command::Name(NameCommand::AssignMissing));
    let firsts = |n: usize| {
        bench
            .state
            .names()
            .assignments()
            .filter(|(_, names)| names.first() == Some(&name(n)))
            .count()
    };
    assert_eq!([1, 2, 3, 4].map(firsts), [10; 4]);
}

#[test]
fn a_customer_without_names_of_the_fleet_does_not_block_a_migration() {
    let mut bench = Bench::announced();
    let has_new = |(_, names): &(&str, &[String])| names.contains(&name(5));
    let customer = bench.state.names().assignments().find(has_new).unwrap().0.to_owned();
    bench.must(surveyed(&customer, Survey::Elsewhere { at: UnixTime::from_ms(1) }));
    assert!(bench.state.migrations().blocking_customers().iter().all(|(id, _)| *id != customer));
    bench.must(CANCEL);
    assert_eq!(
        bench.state.migrations().newest().unwrap().rounds,
        2,
        "the cancellation is the second"
    );
}

#[test]
fn removing_a_name_removes_its_certificate_fault() {
    let mut bench = Bench::new(2, 0);
    let fault = |n| {
        let text = Some("denied".to_owned());
        Command::Certificate(CertificateCommand::Fault { name: name(n), text })
    };
    assert!(bench.why(fault(3)).contains("there is no MX name"));
    bench.must(fault(1));
    assert_eq!(bench.state.certificates().fault(&name(1)).unwrap().text, "denied");
    bench.must(Command::Name(NameCommand::Remove { name: name(1), force: true }));
    bench.settle();
    bench.must(fault(2));
    assert!(bench.state.certificates().fault(&name(1)).is_none());
}

#[test]
fn dns_faults_are_recorded_by_name() {
    let mut bench = Bench::new(3, 0);
    let record = |bench: &mut Bench, all: Option<&str>, names: &[(usize, &str)]| {
        let all = all.map(str::to_owned);
        let names = names.iter().map(|(n, text)| (name(*n), (*text).to_owned())).collect();
        bench.must(Command::Name(NameCommand::DnsFaults { all, names }))
    };
    let fault = |bench: &Bench, n: usize| {
        let fault = bench.state.names().get(&name(n)).unwrap().dns_fault.clone();
        fault.map(|fault| (fault.text, fault.since))
    };
    let began_at = bench.now;
    assert_eq!(record(&mut bench, None, &[(1, "taken"), (2, "refused")]), 2);
    bench.now += SECOND;
    assert_eq!(
        record(&mut bench, None, &[(2, "refused by two")]),
        2,
        "one is solved, one has changed"
    );
    assert_eq!(fault(&bench, 1), None);
    assert_eq!(fault(&bench, 2), Some(("refused by two".to_owned(), began_at)), "it still fails");
    assert_eq!(fault(&bench, 3), None);
    assert!(bench.state.names().dns_fault().is_none());
    let known = |bench: &Bench, text: &str| {
        bench.state.names().has_dns_faults(None, &[(name(2), text.to_owned())].into())
    };
    assert!(known(&bench, "refused by two") && !known(&bench, "refused"));
    assert_eq!(record(&mut bench, Some("no key"), &[]), 2);
    assert_eq!(bench.state.names().dns_fault().unwrap().text, "no key");
    assert_eq!(fault(&bench, 2), None);
}

#[test]
fn a_migration_is_planned_work_on_the_status_page() {
    let bench = Bench::announced();
    let notice = bench.state.notices().iter().next().unwrap();
    assert_eq!(notice.status(bench.now), NoticeStatus::Open);
    assert!(notice.is_planned());
}
