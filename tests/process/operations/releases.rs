//! The export of a development build can be applied.

use std::path::Path;

use crate::support::node::Node;

fn file(release: &Path, name: &str) -> String {
    release.join(name).display().to_string()
}

/// What a development build has stored and exported.
fn development(name: &str) -> String {
    file(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/development"), name)
}

#[test]
fn the_export_of_a_development_build_is_applied() {
    let node = Node::start();
    node.admin(&["apply", "--yes", &development("export.toml")]);
    node.admin(&["apply", "--dry-run", "--prune", &development("export.toml")]);
}
