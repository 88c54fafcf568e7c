//! The data of 1.0.0-rc.2 moves with the steps in CHANGELOG.md.
//!
//! The program of that version (commit b13deda0) has written `tests/data/rc2`. `host` is what it froze
//! as a release. `fleet` has three hosts with two customers' mail, and in `answers.json` the output of
//! commands just before the backup.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::support::fleet::{assert_fails, assert_succeeds, join, on_loopback, token};
use crate::support::node::{Node, Setup};
use crate::support::process::{output, stderr, with_clock_shifted_by, with_fault};
use crate::support::sink::Sink;
use crate::support::{SOON, eventually};

/// The fields of answers that have an age, a host, or what hosts report. Every restore replaces the
/// hosts.
const VARYING: [&str; 8] =
    ["age_seconds", "host", "node", "home", "points_at", "moves_to", "waits_for", "incident"];

fn frozen(name: &str) -> String {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/data/rc2");
    folder.join(name).display().to_string()
}

fn read(name: &str) -> String {
    std::fs::read_to_string(frozen(name)).unwrap()
}

fn data_dir(node: &Node) -> PathBuf {
    node.folder().join("data")
}

/// A stopped node with the folder `member` of the data `set`, and a clock that continues from then.
fn unpacked(set: &str, name: &str, member: &str) -> Node {
    let at = Duration::from_secs(read(&format!("{set}/time.txt")).trim().parse().unwrap());
    let age = (UNIX_EPOCH + at).elapsed().unwrap().as_secs();
    let wrapper = with_clock_shifted_by(&format!("-{age}"));
    let node = Node::stopped(&Setup { wrapper, ..on_loopback(name) });
    let strip = format!("--strip-components={}", member.matches('/').count());
    let archive = frozen(&format!("{set}/data.tar.xz"));
    output("tar", &["-xf", &archive, "-C", node.folder().to_str().unwrap(), &strip, member]);
    node
}

fn move_cluster_away(node: &Node) {
    std::fs::rename(data_dir(node).join("cluster"), node.folder().join("cluster.rc2")).unwrap();
}

fn moved_fleet() -> Vec<Node> {
    let mut nodes = Vec::from(
        ["mx1", "mx2", "mx3"].map(|name| unpacked("fleet", name, &format!("{name}/data"))),
    );
    nodes.iter().for_each(move_cluster_away);
    let (first, others) = nodes.split_first_mut().unwrap();
    let restored = first.offline(&["cluster", "restore", &frozen("fleet/backup")], "");
    assert_succeeds("restore", &restored);
    first.begin();
    for node in others {
        assert_succeeds("join", &join(node, first.cluster(), &token(first, node.name())));
        node.begin();
    }
    // Hosts probe each other's addresses, and a test must stay on this machine.
    for line in String::from_utf8(restored.stdout).unwrap().replace("192.0.2.", "127.0.0.").lines()
    {
        let words: Vec<&str> = line.split(' ').skip(1).collect();
        eventually(line, SOON, || first.try_admin(&words).status.success());
    }
    first.activate();
    nodes.iter_mut().for_each(Node::await_ready);
    eventually("the hosts have taken over their former queues", SOON, || {
        nodes[0].json(&["queue", "summary"])["messages"] == 9
    });
    nodes
}

/// Whether `now` has all that `then` had. Fields and rows may have been added.
fn includes(now: &Value, then: &Value) -> bool {
    match (now, then) {
        (Value::Object(_), Value::Object(fields)) => fields
            .iter()
            .all(|(name, then)| VARYING.contains(&name.as_str()) || includes(&now[name], then)),
        (Value::Array(now), Value::Array(then)) => {
            let mut rest = now.iter();
            then.iter().all(|then| rest.any(|now| includes(now, then)))
        }
        // That version wrote the zeros at the end of a fraction of a second.
        (Value::String(now), Value::String(then)) if let Ok(then) = then.parse::<Timestamp>() => {
            now.parse().ok() == Some(then)
        }
        _ => now == then,
    }
}

fn assert_arrives(sink: &Sink, messages: &[(&str, u32)]) {
    let received = sink.await_count(messages.len(), SOON);
    for (to, lines) in messages {
        let message = received.iter().find(|one| one.to() == [*to]);
        let body: String = (1..=*lines).map(|number| format!("{number}\r\n")).collect();
        assert!(String::from_utf8_lossy(&message.expect(to).text).contains(&body), "{to}");
    }
}

#[test]
fn a_fleet_keeps_its_tables_its_audit_log_its_trace_and_its_statistics() {
    let nodes = moved_fleet();
    // 1.0.0-rc.3 has renamed this field of a gap in the trace.
    let answers = read("fleet/answers.json").replace("is_removed", "is_permanent");
    let mut answers: Value = serde_json::from_str(&answers).unwrap();
    // Nobody has set this value, so it follows its default.
    let mut settings = answers["settings list"].as_array_mut().unwrap().iter_mut();
    settings.find(|one| one["name"] == "filter.on_failure").unwrap()["value"] = "defer".into();
    for (command, then) in answers.as_object().unwrap() {
        let words: Vec<&str> = command.split(' ').collect();
        let may_grow = ["settings", "cluster"].contains(&words[0]);
        let length = |answer: &Value| answer.as_array().map(Vec::len);
        eventually(&format!("the former answer of `{command}`"), SOON, || {
            let now = nodes[0].json(&words);
            includes(&now, then) && (may_grow || length(&now) == length(then))
        });
    }
    let names = nodes[0].json(&["name", "list"]);
    let hosts = names.as_array().unwrap().iter().map(|row| row["moves_to"].as_str().unwrap());
    assert_eq!(hosts.collect::<Vec<_>>(), ["mx1", "mx2", "mx3"]);
    assert!(nodes[0].json(&["cluster", "status"])["upgrade"].is_null());
    // Only this host has not returned with its disk.
    let gaps = ["mx4 was removed without a drain, so its last mail may be missing"];
    eventually("the statistics have no other gap", SOON, || {
        nodes[0].json(&["stats", "--period", "month"])["gaps"] == json!(gaps)
    });

    // The source still has its rows, and gets back those that it has pruned.
    let file = nodes[0].folder().join("panel.toml");
    std::fs::write(&file, "customers.pruned = {}\ndomains.\"pruned.test\".customer = \"pruned\"\n")
        .unwrap();
    nodes[0].admin(&["apply", "--yes", "--prune", "--source", "panel", file.to_str().unwrap()]);
    assert_eq!(nodes[0].json(&["customer", "show", "pruned"])["name"], "Pruned");
    assert_eq!(nodes[0].admin(&["domain", "recipients", "pruned.test"]), "RECIPIENT\nann\nbob\n");
    assert_fails(&nodes[0].try_admin(&["domain", "show", "kept.test"]), "kept.test");
}

#[test]
fn a_fleet_delivers_its_queued_and_its_kept_mail_once() {
    let (nodes, sink) = (moved_fleet(), Sink::start());
    for domain in ["up.test", "down.test", "other.test"] {
        nodes[0].admin(&["domain", "set", domain, "--route", &sink.route()]);
    }
    nodes[0].admin(&["queue", "release", "--to", "held@other.test"]);
    nodes[0].admin(&["queue", "retry", "--failed", "--to", "policy@up.test"]);
    eventually("empty queues", SOON, || {
        nodes[0].admin(&["queue", "retry", "--all"]);
        nodes[0].json(&["queue", "summary"])["messages"] == 0
    });
    let small = ["1@down", "2@down", "3@down", "1@other", "2@other", "3@other"];
    let small = small.map(|middle| format!("small-{middle}.test"));
    let mut messages: Vec<(&str, u32)> = small.iter().map(|to| (to.as_str(), 3)).collect();
    messages.extend([("large@down.test", 30_000), ("held@other.test", 3), ("policy@up.test", 3)]);
    // This is the operators' copy of a message to trouble@.
    messages.push(("ops@down.test", 0));
    assert_arrives(&sink, &messages);
    assert_eq!(sink.count(), messages.len());
}

#[test]
fn a_host_is_refused_unchanged_until_its_backup_is_restored_and_then_delivers_its_mail() {
    let mut node = unpacked("host", "mx1", "data");
    let restore = ["cluster", "restore", &frozen("host/backup")];
    let files = || output("find", &[data_dir(&node).to_str().unwrap(), "-printf", "%p %s %T@\\n"]);
    let (before, started) = (files(), node.offline(&["run"], ""));
    assert_eq!(started.status.code(), Some(78), "{}", stderr(&started));
    for words in ["cluster version 11", "`mxfleet cluster restore` on only one host"] {
        assert!(stderr(&started).contains(words), "{}", stderr(&started));
    }
    assert_fails(&node.offline(&restore, ""), "move this folder away");
    assert_eq!(files(), before);

    move_cluster_away(&node);
    assert_fails(&node.offline(&["run"], ""), "`mxfleet cluster restore`");
    assert_fails(&node.offline(&["cluster", "restore", "/dev/null"], ""), "it is no backup");
    assert_succeeds("restore", &node.offline(&restore, ""));
    node.activate();
    eventually("the node has taken over its former queue", SOON, || node.queued() == 3);
    node.admin(&["apply", "--dry-run", "--prune", &frozen("host/export.toml")]);
    let found = node.admin(&["trace", "--to", "up.test", "--status", "delivered"]);
    assert!(found.contains("delivered@up.test"), "{found}");
    let sink = Sink::start();
    node.admin(&["domain", "set", "down.test", "--route", &sink.route()]);
    node.admin(&["queue", "release", "--domain", "down.test"]);
    node.deliver_all(SOON);
    let messages = [("small@down.test", 3), ("large@down.test", 30_000), ("deferred@down.test", 3)];
    assert_arrives(&sink, &messages);
}

#[test]
fn a_restore_that_is_killed_at_any_step_is_repeated_and_writes_the_templates() {
    let restore = ["cluster", "restore", &frozen("fleet/backup")];
    for calls in ["rename,renameat,renameat2", "unlinkat,rmdir"] {
        for step in 1.. {
            let mut node = unpacked("fleet", "mx1", "mx1/data");
            move_cluster_away(&node);
            let killer = with_fault(calls, &format!("signal=KILL:when={step}"));
            let clock = std::mem::replace(&mut node.wrapper, killer);
            if node.offline(&restore, "").status.success() {
                assert!(step > 1, "no step of {calls} was interrupted");
                break;
            }
            node.wrapper = clock;
            assert_succeeds(&format!("after step {step} of {calls}"), &node.offline(&restore, ""));
            let template =
                std::fs::read_to_string(data_dir(&node).join("templates/login-link.txt"));
            let text = "Subject: Ihr Zugang zu {{ service }}\n\nDieser Link öffnet Ihre Seite: {{ link }}\n";
            assert_eq!(template.unwrap(), text);
            node.activate();
            assert_eq!(node.json(&["customer", "show", "acme"])["name"], "Acme");
        }
    }
}
