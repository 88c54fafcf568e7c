//! One party tries to use up each resource in the table of `ops/docs/design/shares.md`. Meanwhile
//! another customer's mail must be accepted and delivered, and its outage must be reported.
//!
//! `DAY_SEED` chooses sizes and mixes. `day.rs` starts the fleet and judges, and `world.rs` has the
//! name server and the other programs around it. A test's name begins with its row.

mod day;
mod delivering;
mod receiving;
mod reporting;
mod storing;
mod world;

/// The rows of the table and the tests must agree, so that a new resource gets its test.
#[test]
fn each_row_of_the_table_has_a_test() {
    let table = include_str!("../../../ops/docs/design/shares.md");
    let tests = [
        include_str!("receiving.rs"),
        include_str!("storing.rs"),
        include_str!("delivering.rs"),
        include_str!("reporting.rs"),
    ];
    let names = table.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());
    let names: Vec<&str> = names.collect();
    assert!(names.len() > 10, "{names:?}");
    for name in names {
        assert!(tests.concat().contains(&format!("#[test]\nfn {name}_")), "no test of {name}");
    }
}
