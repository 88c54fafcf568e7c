//! The data folder and the backup that each release has frozen (`tests/upgrade/freeze`).

mod fleet;

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use crate::support::fleet::assert_fails;
use crate::support::node::{Node, Setup};
use crate::support::process::{output, stderr, with_clock_shifted_by};
use crate::support::sink::Sink;
use crate::support::{SOON, free_address};

fn releases() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/releases");
    let all: Vec<_> = folder.read_dir().unwrap().map(|one| one.unwrap().path()).collect();
    assert!(!all.is_empty());
    all
}

fn file(release: &Path, name: &str) -> String {
    release.join(name).display().to_string()
}

/// A node without data, whose clock shows the moment after the release was frozen.
fn node_after(release: &Path) -> Node {
    let frozen = std::fs::read_to_string(release.join("time.txt")).unwrap();
    let frozen = UNIX_EPOCH + Duration::from_secs(frozen.trim().parse().unwrap());
    let wrapper = with_clock_shifted_by(&format!("-{}", frozen.elapsed().unwrap().as_secs()));
    Node::stopped(&Setup { wrapper, cluster: Some(free_address()), ..Setup::default() })
}

fn start_and_compare(node: &mut Node, release: &Path) {
    node.activate(); // which changes nothing unless it was restored
    node.admin(&["apply", "--dry-run", "--prune", &file(release, "export.toml")]);
    assert!(node.admin(&["operator", "list"]).contains("jane"));
}

#[test]
fn the_data_folder_of_each_release_keeps_its_state_its_mail_and_its_trace() {
    for release in releases() {
        let mut node = node_after(&release);
        let folder = node.folder().to_str().unwrap();
        output("tar", &["-xf", &file(&release, "data.tar.xz"), "-C", folder]);
        start_and_compare(&mut node, &release);
        let found = node.admin(&["trace", "--to", "up.test", "--status", "delivered"]);
        assert!(found.contains("delivered@up.test"), "{found}");
        let summary = node.json(&["queue", "summary"]);
        assert_eq!(node.queued(), 3, "{summary}");
        assert_eq!(node.admin(&["queue", "list"]).matches("held").count(), 2, "{summary}");

        let sink = Sink::start();
        node.admin(&["domain", "set", "down.test", "--route", &sink.route()]);
        node.admin(&["queue", "release", "--domain", "down.test"]);
        node.deliver_all(SOON);
        let received = sink.await_count(3, SOON);
        for (to, lines) in [("small", 3), ("large", 30_000), ("deferred", 3)] {
            let message = received.iter().find(|one| one.to() == [format!("{to}@down.test")]);
            let body: String = (1..=lines).map(|number| format!("{number}\r\n")).collect();
            assert!(String::from_utf8_lossy(&message.unwrap().text).contains(&body), "{to}");
        }
    }
}

#[test]
fn the_backup_of_each_release_is_restored() {
    for release in releases() {
        let mut node = node_after(&release);
        let restored = node.offline(&["cluster", "restore", &file(&release, "backup")], "");
        assert!(restored.status.success(), "{}", stderr(&restored));
        start_and_compare(&mut node, &release);
    }
}

/// What a development build has stored and exported.
fn development(name: &str) -> String {
    file(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/development"), name)
}

#[test]
fn the_data_of_a_development_build_is_refused_unchanged_with_the_way_to_move() {
    let node = Node::stopped(&Setup { cluster: Some(free_address()), ..Setup::default() });
    let folder = node.folder().to_str().unwrap();
    assert_fails(
        &node.offline(&["cluster", "restore", &development("backup")], ""),
        "`mxfleet export`",
    );
    output("tar", &["-xf", &development("data.tar.xz"), "-C", folder]);
    let files = || output("find", &[&format!("{folder}/data"), "-printf", "%p %s %T@\\n"]);
    let before = files();
    let started = node.offline(&["run"], "");
    // EX_CONFIG, so that systemd does not start it again.
    assert_eq!(started.status.code(), Some(78), "{}", stderr(&started));
    for words in ["cluster version 16", "`mxfleet export`"] {
        assert!(stderr(&started).contains(words), "{}", stderr(&started));
    }
    assert_eq!(files(), before);
}
