//! Checks that no loop of a node is spawned past the supervisor, where nothing would watch it.

use std::collections::BTreeMap;

use super::{assert_none, is_test, sources, without_tests};

/// The command line and the simulations, which are no part of a node.
const OUTSIDE_A_NODE: [&str; 3] =
    ["src/cli/", "cluster/runtime/simulation/", "src/spool/simulated.rs"];

#[test]
fn a_node_spawns_only_workers_and_the_tasks_that_are_known_to_end() {
    let rows = include_str!("tasks.txt").lines().filter(|row| !row.starts_with('#'));
    let rows = rows.filter_map(|row| row.split_once(' '));
    let mut listed: BTreeMap<&str, usize> =
        rows.map(|(count, path)| (path, count.parse().unwrap())).collect();
    let mut faults = Vec::new();
    for source in sources() {
        let is_in = |folders: &[&str]| folders.iter().any(|it| source.path.starts_with(it));
        if is_test(&source) || !is_in(&["src/", "cluster/"]) || is_in(&OUTSIDE_A_NODE) {
            continue;
        }
        let found: usize = without_tests(&source.text).map(|(_, line)| count_spawns(line)).sum();
        let expected = listed.remove(source.path.as_str()).unwrap_or(0);
        if found != expected {
            faults.push(format!(
                "{}: {found} spawns, but tests/tidy/tasks.txt lists {expected}; start a loop that \
                 lasts as long as the node with `Supervisor::start`, and list any other task",
                source.path
            ));
        }
    }
    faults.extend(listed.keys().map(|path| format!("tests/tidy/tasks.txt: {path} does not exist")));
    assert_none(&faults);
}

/// A child process is spawned without an argument, and does not count.
fn count_spawns(line: &str) -> usize {
    let code = line.split("//").next().unwrap().replace("spawn()", "");
    ["spawn(", "spawn_on(", "spawn_local("].map(|call| code.matches(call).count()).iter().sum()
}
