//! The configurations and the health check that come with the program.

use std::path::{Path, PathBuf};

use crate::support::node::{Node, PROGRAM, Setup};
use crate::support::process::{attempt, output, stderr};

fn root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

#[test]
fn the_reference_configurations_have_no_problem() {
    let mut files = vec![root("ops/mxfleet.toml")];
    files.extend(["mx1", "mx2", "mx3"].map(|name| root(&format!("ops/compose/{name}.toml"))));
    for file in files {
        output(PROGRAM, &["check-config", file.to_str().unwrap()]);
    }
}

#[test]
fn the_container_health_check_works() {
    let mut node = Node::with(&Setup::default());
    let config = node.config();
    let health = |more: &[&str]| {
        let words = [&["health", "--config", config.to_str().unwrap()], more].concat();
        attempt(PROGRAM, &words)
    };
    let well = health(&[]);
    assert!(
        well.status.success() && stderr(&well).contains("the process runs"),
        "{}",
        stderr(&well)
    );
    assert!(health(&["--ready"]).status.success());
    node.kill();
    let gone = health(&[]);
    assert_eq!(gone.status.code(), Some(1));
    assert!(stderr(&gone).contains("the node does not listen on"), "{}", stderr(&gone));
}
