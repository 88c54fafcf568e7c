//! How names and loads are distributed.

use mxfleet_util::duration::DAY;

use super::*;
use crate::tests::{Fleet, NameCommand, Survey};

fn names_of(bench: &Bench, customer: &str) -> usize {
    bench.state.names().of_customer(customer).len()
}

#[test]
fn a_customer_that_lost_a_name_gets_another() {
    let mut bench = Bench::new(4, 6);
    assert_eq!(bench.state.names().customers_with_too_few().count(), 0);
    bench.must(Command::Name(NameCommand::Remove { name: name(1), force: true }));
    bench.settle();
    let short: Vec<String> = bench.state.names().customers_with_too_few().map(Into::into).collect();
    assert!(!short.is_empty());
    let kept: Vec<String> = bench.state.names().of_customer(&short[0]).to_vec();
    let changed = bench.must(Command::Name(NameCommand::AssignMissing));
    assert_eq!(usize::try_from(changed), Ok(short.len()));
    assert!((1..=6).all(|n| names_of(&bench, &format!("c{n}")) == 2));
    assert_eq!(
        bench.state.names().of_customer(&short[0])[0],
        kept[0],
        "the other names keep their position"
    );
    assert_eq!(bench.must(Command::Name(NameCommand::AssignMissing)), 0);
}

#[test]
fn a_customer_has_at_most_one_name_per_host() {
    let mut bench = Bench::new(1, 2);
    assert_eq!(
        (names_of(&bench, "c1"), bench.state.names().customers_with_too_few().count()),
        (1, 0)
    );
    bench.must(add(2, 2));
    bench.settle();
    assert_eq!(bench.state.names().customers_with_too_few().count(), 2);
    bench.must(plan(&[], &[(5, 3)], bench.now + 30 * DAY));
    assert_eq!(
        bench.state.names().customers_with_too_few().count(),
        0,
        "the migration has planned the names"
    );
}

/// The load of each host.
fn loads(fleet: &Fleet) -> [u64; 4] {
    [0, 1, 2, 3].map(|at| {
        let here = fleet.names.iter().filter(|name| name.host == Some(at));
        here.map(|name| name.load).sum()
    })
}

#[test]
fn the_observed_load_moves_only_with_customers_and_names() {
    let mut bench = Bench::new(4, 8);
    let seen = |bench: &Bench| loads(&Fleet::observed(&bench.state, bench.now));
    let before = seen(&bench);
    bench.must(plan(&[1], &[(5, 2)], bench.now + 30 * DAY));
    bench.must(announce());
    bench.settle();
    assert_eq!(seen(&bench), before, "nobody has moved");
    assert_eq!(loads(&Fleet::planned(&bench.state, bench.now))[0], 0, "the planner looks ahead");
    for n in 1..=8 {
        let survey = Survey::Moved { at: bench.now };
        bench.must(surveyed(&format!("c{n}"), survey));
    }
    let after = seen(&bench);
    assert_eq!((after[0], after), (0, loads(&Fleet::after_migration(&bench.state, bench.now))));
    bench.must(point(3, 4, Some(bench.now + DAY), false));
    assert_eq!(seen(&bench), after, "its date has not come");
}
