//! `cargo install`, as the README shows it. This installs the last commit, not the working tree.

use std::path::Path;
use std::process::Command;

use crate::support::fleet::assert_succeeds;
use crate::support::node::{Node, PROGRAM, Setup};
use crate::support::process::Process;
use crate::support::sink::Sink;
use crate::support::{SOON, eventually, message, scratch};

#[test]
fn the_program_is_installed_from_a_url_and_relays_a_message() {
    let folder = scratch();
    let url = format!("file://{}", env!("CARGO_MANIFEST_DIR"));
    let installed = Command::new(env!("CARGO"))
        .args(["install", "--locked", "--debug", "--git", &url, "mxfleet", "--root", "."])
        // The next run need not build the dependencies again.
        .env("CARGO_TARGET_DIR", Path::new(PROGRAM).ancestors().nth(2).unwrap().join("install"))
        .env("CARGO_INCREMENTAL", "0")
        // A user has neither the settings of `.cargo/config.toml` nor those of `tests/run`.
        .env_remove("LIBSQLITE3_FLAGS")
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .current_dir(&folder)
        .output()
        .unwrap();
    assert_succeeds("cargo install", &installed);

    let (node, sink) = (Node::stopped(&Setup::default()), Sink::start());
    let [program, config] =
        [folder.path().join("bin/mxfleet"), node.config()].map(|path| path.display().to_string());
    let mut process =
        Process::start(&[program, "run".into(), "--config".into(), config], &node.log());
    eventually("the node is ready", SOON, || {
        assert!(process.is_running(), "{}", process.output());
        node.is_ready()
    });
    node.serve("acme.test", &sink.route());
    let text = message::text(1, 600);
    assert_eq!(node.client().deliver(&message::sender(1), &["jane@acme.test"], &text).code, 250);
    message::assert_same("the message", sink.await_count(1, SOON)[0].original(), &text);
}
