//! A page reaches the replicated state, the queues and other hosts only through calls.

use super::{assert_none, is_test, root, sources, without_tests};

#[test]
fn the_pages_depend_on_no_layer_that_has_a_handle_to_the_fleet() {
    let manifest = std::fs::read_to_string(root().join("src/web/Cargo.toml")).unwrap();
    let (dependencies, _) = manifest.split_once("[dev-dependencies]").unwrap();
    for layer in ["cluster", "fleet", "spool", "inbound"] {
        assert!(!dependencies.contains(&format!("mxfleet-{layer}")), "src/web depends on {layer}");
    }
}

/// The other layers give pages only types and pure functions, unless a page has one of these
/// handles. Only the console may name the whole state, which the call `Fleet` gives to operators.
#[test]
fn no_page_names_a_handle_and_only_the_console_names_the_state() {
    const HANDLES: [&str; 8] =
        ["Admin", "QueueManager", "Trace", "Prober", "Probes", "Monitor", "Policies", "Links"];
    let mut faults = Vec::new();
    for source in sources().iter().filter(|it| it.path.starts_with("src/web/") && !is_test(it)) {
        let code = without_tests(&source.text).map(|(_, line)| line.trim());
        let code: String = code.filter(|line| !line.starts_with("//")).collect();
        let is_console = source.path.starts_with("src/web/console/");
        // Each path into another layer, as far as the end of its statement or its arguments.
        for path in code.split("mxfleet_").skip(1).filter_map(|it| it.split([';', '(']).next()) {
            for word in path.split(|c: char| !c.is_alphanumeric() && c != '*') {
                let is_state = word == "State" && path.starts_with("state") && !is_console;
                if HANDLES.contains(&word) || word == "*" || is_state {
                    faults.push(format!("{}: mxfleet_{path}", source.path));
                }
            }
        }
    }
    assert_none(&faults);
}
